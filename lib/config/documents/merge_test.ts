import assert from "node:assert/strict";
import { stringify } from "yaml";
import { currentConfig } from "../compatibility.ts";
import { encodeConfig } from "../encode.ts";
import { parseConfig } from "../parse.ts";
import { repairConfig } from "../validate/repair.ts";
import { validateConfig } from "../validate/validate.ts";

const MODE = { mode: "container" } as const;

/** Returns a configuration with these documents, as kinds and their other keys. */
function file(
  documents: readonly (readonly [string, object])[],
  machine = {},
  cluster = {},
): string {
  return [
    stringify({
      version: "v1alpha1",
      machine: { type: "controlplane", token: "328hom.uqjzh6jnn2eie9oi", ...machine },
      cluster: { controlPlane: { endpoint: "https://10.0.0.1:6443" }, ...cluster },
    }),
    ...documents.map(([kind, rest]) => stringify({ apiVersion: "v1alpha1", kind, ...rest })),
  ].join("---\n");
}

const alias = (name: string, match: string) =>
  ["LinkAliasConfig", { name, selector: { match } }] as const;
const at = (address: string) => [{ address }];
const MATCH = 'link.driver != "igb" || glob("52:54:*", mac(link.permanent_addr))';
const RULE = {
  name: "api",
  portSelector: { ports: [50000, "2379-2380"], protocol: "tcp" },
  ingress: [{ subnet: "10.0.0.0/8", except: "10.0.0.1/32" }],
};
const KEY = "UkVQTEFDRS1USElTLVdJVEgtWU9VUi1PV04tS0VZISE=";

for (
  const [title, documents, machine] of [
    [
      "a card by its alias, in any order of the documents",
      [
        ["Layer2VIPConfig", { name: "10.0.0.1", link: "up" }],
        ["VLANConfig", { name: "up.30", parent: "up", vlanID: 30, addresses: at("10.30.0.2/24") }],
        ["LinkConfig", {
          name: "up",
          mtu: 9000,
          addresses: at("10.0.0.2/24"),
          routes: [{ gateway: "10.0.0.9" }],
        }],
        alias("up", MATCH),
      ],
      {
        network: {
          linkAliases: [{ name: "up", match: MATCH }],
          interfaces: [{
            interface: "up",
            dhcpByDefault: false,
            mtu: 9000,
            addresses: ["10.0.0.2/24"],
            routes: [{ network: "0.0.0.0/0", gateway: "10.0.0.9", metric: 1024 }],
            vlans: [{ vlanId: 30, addresses: ["10.30.0.2/24"] }],
            vip: { ip: "10.0.0.1" },
          }],
        },
      },
    ],
    [
      "a bond and DHCP",
      [
        ["BondConfig", {
          name: "bond0",
          links: ["eth0", "enp2s0"],
          bondMode: "802.3ad",
          miimon: 50,
        }],
        ["DHCPv6Config", { name: "bond0" }],
        ["DHCPv4Config", { name: "bond0", routeMetric: 5 }],
        ["DHCPv6Config", { name: "eth3" }],
      ],
      {
        network: {
          interfaces: [
            {
              interface: "bond0",
              dhcpByDefault: false,
              dhcp: true,
              dhcpOptions: { ipv4: true, ipv6: true, routeMetric: 5 },
              bond: {
                interfaces: ["eth0", "enp2s0"],
                mode: "802.3ad",
                miimon: 50,
              },
            },
            {
              interface: "eth3",
              dhcp: true,
              dhcpByDefault: false,
              dhcpOptions: { ipv4: false, ipv6: true },
            },
          ],
        },
      },
    ],
    [
      "a bridge on a named VLAN",
      [
        ["BridgeConfig", { name: "br0", links: ["lan"], vlan: { filtering: true } }],
        ["VLANConfig", { name: "lan", parent: "eth0", vlanID: 5, multicast: true }],
        ["DHCPv4Config", { name: "br0", ignoreHostname: true, clientIdentifier: "mac" }],
      ],
      {
        network: {
          interfaces: [
            {
              interface: "br0",
              bridge: {
                interfaces: ["lan"],
                stp: { enabled: false },
                vlan: { vlanFiltering: true },
              },
              dhcp: true,
              dhcpOptions: { ipv4: true, ignoreHostname: true },
            },
            { interface: "eth0", vlans: [{ vlanId: 5, name: "lan" }] },
          ],
        },
      },
    ],
    [
      "two shared addresses on one card",
      [["Layer2VIPConfig", { name: "10.0.0.1", link: "eth0" }], ["Layer2VIPConfig", {
        name: "fd00::1",
        link: "eth0",
      }]],
      {
        network: {
          interfaces: ["10.0.0.1", "fd00::1"].map((ip) => ({ interface: "eth0", vip: { ip } })),
        },
      },
    ],
    [
      "a firewall",
      [["NetworkRuleConfig", RULE], ["NetworkDefaultActionConfig", { ingress: "block" }]],
      { network: { firewall: { ingress: "block", rules: [RULE] } } },
    ],
    [
      "a stable name and search domains",
      [
        ["HostnameConfig", { auto: "stable" }],
        ["ResolverConfig", { searchDomains: { domains: ["a.test"], disableDefault: true } }],
      ],
      {
        features: { stableHostname: true },
        network: { searchDomains: ["a.test"], disableSearchDomain: true },
      },
    ],
    [
      "virtual interfaces",
      [["DummyLinkConfig", { name: "any" }], ["WireguardConfig", { name: "wg0", privateKey: KEY }]],
      {
        network: {
          interfaces: [
            { interface: "any", dummy: true },
            { interface: "wg0", wireguard: { privateKey: KEY } },
          ],
        },
      },
    ],
    [
      "names and time",
      [
        ["HostnameConfig", { auto: "off", hostname: "a" }],
        ["ResolverConfig", { nameservers: at("10.0.0.53") }],
        ["StaticHostConfig", { name: "10.0.0.7", hostnames: ["nas"] }],
        ["TimeSyncConfig", { ntp: { servers: ["10.0.0.53"] } }],
      ],
      {
        network: {
          hostname: "a",
          nameservers: ["10.0.0.53"],
          extraHostEntries: [{ ip: "10.0.0.7", aliases: ["nas"] }],
        },
        time: { servers: ["10.0.0.53"] },
      },
    ],
    [
      "registries",
      [
        ["RegistryMirrorConfig", {
          name: "ghcr.io",
          skipFallback: true,
          endpoints: [{ url: "https://m" }, { url: "https://m/a" }, {
            url: "https://m/b",
            overridePath: true,
          }],
        }],
        ["RegistryAuthConfig", { name: "m", username: "u", password: "p" }],
        ["RegistryTLSConfig", { name: "m", insecureSkipVerify: true }],
      ],
      {
        registries: {
          mirrors: {
            "ghcr.io": {
              endpoints: ["https://m", "https://m/a/v2", "https://m/b"],
              overridePath: true,
              skipFallback: true,
            },
          },
          config: {
            m: { auth: { username: "u", password: "p" }, tls: { insecureSkipVerify: true } },
          },
        },
      },
    ],
  ] as const
) {
  Deno.test(`parseConfig() turns documents into the same settings: ${title}`, () => {
    const parsed = parseConfig(file(documents));
    assert.deepEqual(validateConfig(parsed, MODE).errors, []);
    const expected = parseConfig(file([], machine)).config!;
    assert.deepEqual(parsed.config, expected);
    assert.equal(encodeConfig(parsed.config!), encodeConfig(expected));
  });
}

for (
  const [document, message] of [
    [["LinkConfig", {}], /LinkConfig.name: required/],
    [["LinkConfig", { name: "eth1", up: false }], /up: false is not supported/],
    [["LinkConfig", { name: "eth1", routes: [{ table: 5 }] }], /"LinkConfig.routes\[0\].table"/],
    [["LinkConfig", { name: "eth1", mtu: "big" }], /LinkConfig.mtu: expected uint32/],
    [["LinkConfig", { name: "eth0" }], /this document appears twice/],
    [["LinkConfig", { name: "eth1", apiVersion: "v2" }], /expected v1alpha1/],
    [["BondConfig", { name: "eth0", links: ["eth1"] }], /another document already uses this name/],
    [["HostnameConfig", { hostname: "b" }], /machine.network.hostname is already set/],
    [["HCloudVIPConfig", { name: "10.0.0.1" }], /not supported; use a Hetzner Cloud load balancer/],
  ] as const
) {
  Deno.test(`parseConfig() uses no document if one has ${message}`, () => {
    const machine = { network: { hostname: "a" } };
    const parsed = parseConfig(file([["LinkConfig", { name: "eth0" }], document], machine));
    const [error, ...others] = validateConfig(parsed, MODE).errors;
    assert.match(error?.message ?? "", message);
    assert.deepEqual(others, []);
    assert.deepEqual(repairConfig(parsed, MODE).config, parseConfig(file([], machine)).config);
  });
}

Deno.test("validateConfig() and repairConfig() give the line of a value in its document", () => {
  const addresses = [...at("10.0.0.2/24"), ...at("10.0.0.300/24")];
  const text = file([["HostnameConfig", { hostname: "a" }], ["LinkConfig", {
    name: "eth0",
    addresses,
  }]]);
  const parsed = parseConfig(text);
  for (
    const [finding] of [validateConfig(parsed, MODE).errors, repairConfig(parsed, MODE).invalid]
  ) {
    assert.match(text.split("\n")[finding!.line! - 1]!, /10.0.0.300/);
  }
});

Deno.test("currentConfig() translates the images and names of Talos 1.x", () => {
  const parsed = parseConfig(file([], {
    install: { disk: "/dev/sda", image: "factory.talos.dev/installer/abc:v1.12.6" },
    kubelet: { image: "ghcr.io/siderolabs/kubelet:v1.36.0" },
  }, { allowSchedulingOnControlPlanes: true, allowSchedulingOnMasters: false }));
  const { errors, warnings } = validateConfig(parsed, { mode: "metal" });
  assert.deepEqual([errors, warnings.map(({ path }) => path.join("."))], [[], [
    "machine.install.image",
    "machine.kubelet.image",
    "cluster.apiServer.admissionControl",
  ]]);
  const { machine, cluster } = currentConfig(parsed.config!).config;
  assert.match(machine.install?.image ?? "", /^talos\.invalid\/installer:/);
  assert.match(machine.kubelet?.image ?? "", /^talos\.invalid\/kubelet:v1\.36\./);
  assert.equal(cluster.allowSchedulingOnControlPlanes, true);
});

Deno.test("validateConfig() accepts DHCPv6Config for an interface with cidr", () => {
  const network = { interfaces: [{ interface: "eth0", cidr: "10.0.0.2/24" }] };
  const parsed = parseConfig(file([["DHCPv6Config", { name: "eth0" }]], { network }));
  assert.deepEqual(validateConfig(parsed, MODE).errors, []);
  assert.deepEqual(parsed.config?.machine.network?.interfaces?.[0]?.addresses, ["10.0.0.2/24"]);
});

Deno.test("validateConfig() warns of a fourth name server, and of DHCPv6 without dhcp", () => {
  const nameservers = at("10.0.0.1").concat(at("10.0.0.2"), at("10.0.0.3"), at("10.0.0.4"));
  const eth0 = { interface: "eth0", addresses: ["10.0.0.9/24"], dhcpOptions: { ipv6: true } };
  const text = file([["ResolverConfig", { nameservers }]], { network: { interfaces: [eth0] } });
  const warnings = validateConfig(parseConfig(text), MODE).warnings.map(({ message }) => message)
    .join("\n");
  assert.match(warnings, /nameservers.*: 10\.0\.0\.4 is ignored/);
  assert.match(warnings, /dhcpOptions\.ipv6: ignored unless dhcp is true/);
});

Deno.test("currentConfig() uses a login under the URL of Docker Hub for docker.io", () => {
  const auth = { username: "a", password: "b" };
  const login = ["RegistryAuthConfig", { name: "https://index.docker.io/v1/", ...auth }] as const;
  const parsed = parseConfig(file([login], { type: "worker" }));
  assert.deepEqual(validateConfig(parsed, MODE).errors, []);
  const { registries } = currentConfig(parsed.config!).config.machine;
  assert.deepEqual(registries?.config, { "docker.io": { auth } });
  const both = parseConfig(file([login], { registries })).config!;
  assert.match(currentConfig(both).notes[0]?.message ?? "", /merge this entry into docker\.io/);
});

Deno.test("parseConfig() keeps the routePriority of an address", () => {
  const addresses = [{ address: "10.0.0.2/24", routePriority: 70 }];
  const { machine } = parseConfig(file([["LinkConfig", { name: "eth0", addresses }]])).config!;
  assert.deepEqual(machine.network?.interfaces?.[0]?.routePriorities, { "10.0.0.2/24": 70 });
});

const OFFLOADS = {
  features: { "rx-gro": false },
  rings: { "rx": 4096, "tx-push": false },
  channels: { combined: 0 },
  wakeOnLan: [],
};

Deno.test("parseConfig() merges an EthernetConfig, and encodeConfig() keeps its empty values", () => {
  const parsed = parseConfig(file([["EthernetConfig", { name: "eno1", ...OFFLOADS }]]));
  assert.deepEqual([parsed.warnings, parsed.unsupported], [[], []]);
  assert.deepEqual(parsed.config?.machine.network?.ethernet, { eno1: OFFLOADS });
  assert.deepEqual(parseConfig(encodeConfig(parsed.config!)).config, parsed.config);
});
