import assert from "node:assert/strict";
import { formatPath } from "../finding.ts";
import { parseConfig } from "../parse.ts";
import { repairConfig } from "./repair.ts";
import { validateConfig } from "./validate.ts";

const HEAD =
  'version: v1alpha1\ncluster: { controlPlane: { endpoint: "https://10.0.0.1:6443" } }\n';

function repair(machine: string) {
  return repairConfig(parseConfig(`${HEAD}machine:\n${machine}`), { mode: "container" });
}

Deno.test("repairConfig() leaves out invalid list items and reports their original paths and lines", () => {
  const { config, invalid } = repair(`
  type: join
  files:
    - { op: create, path: /etc/a, permissions: 0o644, content: a }
    - { op: create, path: /var/b, permissions: 0o644, content: b }
    - { op: drop, path: /var/c, permissions: 0o644, content: c }
`);
  assert.deepEqual(config?.machine.files?.filter(({ path }) => path === "/var/b").length, 1);
  assert.deepEqual(invalid.map(({ path }) => formatPath(path)), [
    "machine.files[0].path",
    "machine.files[2].op",
  ]);
  assert.deepEqual(invalid.map(({ line }) => line), [7, 9]);
});

Deno.test("repairConfig() uses the default instead of a value that it cannot read", () => {
  const { config, invalid } = repair(`
  type: join
  network:
    interfaces:
      - { interface: eth0, dhcp: "true", mtu: "9000", bond: eth1, vip: 10.0.0.9 }
  registries: { mirrors: { docker.io: "https://mirror.example" } }
`);
  // With "dhcp: false", the machine would have no address.
  assert.deepEqual(config?.machine.network?.interfaces, [{ interface: "eth0", mtu: 0 }]);
  assert.deepEqual(config?.machine.registries?.mirrors, {});
  assert.equal(invalid.length, 5);
});

Deno.test("repairConfig() uses DHCP if all addresses of an interface are invalid", () => {
  const { config, invalid } = repair(`
  type: join
  network:
    interfaces:
      - { interface: "", dhcp: false }
      - { interface: eth0, dhcp: false, cidr: 10.0.0.5 }
      - { interface: eth1, dhcp: false, addresses: 10.1.0.5/24 }
      - { interface: eth2, dhcp: false, addresses: [10.2.0.5/24, 10.2.0.6/33] }
      - { interface: eth3, dhcp: false }
`);
  const dhcp = config?.machine.network?.interfaces?.map((
    device,
  ) => [device.interface, device.dhcp]);
  assert.deepEqual(dhcp?.slice(-4), [
    ["eth0", true],
    ["eth1", true],
    ["eth2", false],
    ["eth3", false],
  ]);
  const lines = invalid.filter(({ path }) => path.at(-1) === "dhcp").map(({ line }) => line);
  assert.deepEqual(new Set(lines), new Set([9, 10]));
});

Deno.test("repairConfig() uses DHCP on VLANs, and on interfaces with VLANs, without a valid address", () => {
  const { config, invalid } = repair(`
  type: join
  network:
    interfaces:
      - interface: eth0
        cidr: 10.0.0.5
        vlans: [{ vlanId: 5, cidr: 10.5.0.5 }, { vlanId: 6, cidr: 10.6.0.5/24 }, { vlanId: 7 }]
      - { interface: wg0, dhcp: false, wireguard: {}, cidr: 10.7.0.5 }
`);
  const [eth0, wg0] = config?.machine.network?.interfaces ?? [];
  assert.deepEqual([eth0?.dhcp, wg0?.dhcp], [true, false]);
  assert.deepEqual(eth0?.vlans?.map(({ dhcp }) => dhcp), [true, false, false]);
  assert.match(
    invalid.map(({ message }) => message).join("\n"),
    /interfaces\[0\]\.vlans\[0\]\.dhcp: falling back to DHCP/,
  );
});

Deno.test("repairConfig() uses 802.3ad for a bond whose mode is invalid", () => {
  const { config } = repair(`
  type: join
  network:
    interfaces:
      - { interface: bond0, bond: { interfaces: [eth0], mode: lacp } }
      - { interface: bond1, bond: { interfaces: [eth1], mode: Active-Backup } }
`);
  const modes = config?.machine.network?.interfaces?.map(({ bond }) => bond?.mode);
  assert.deepEqual(modes, ["802.3ad", "active-backup"]);
});

Deno.test("repairConfig() names the defaults that replace invalid values", () => {
  const parsed = parseConfig(`
version: v1alpha1
machine: { type: ControlPlane, network: { nameservers: [10.0.0.1, 10.0.0] } }
cluster:
  controlPlane: { endpoint: "https://10.0.0.1:6443" }
  network: { cni: { name: calico }, podSubnets: [10.8.0.0] }
`);
  const { invalid } = repairConfig(parsed, { mode: "container" });
  assert.deepEqual(
    invalid.map(({ path, message }) => [
      path.slice(2).join("."),
      /using the default: (.*)/.exec(message)?.[1],
    ]),
    [["cni.name", "flannel"], ["nameservers.1", undefined], [
      "podSubnets.0",
      "10.244.0.0/16",
    ]],
  );
});

Deno.test("repairConfig() returns a valid configuration unchanged", () => {
  const { config, invalid } = repair("  type: join\n  certSANs: [a.example]\n");
  assert.deepEqual(invalid, []);
  assert.deepEqual(config?.machine.certSANs, ["a.example"]);
});

Deno.test("repairConfig() returns no configuration for invalid YAML", () => {
  const { config, invalid } = repairConfig(parseConfig("a: [b"), { mode: "container" });
  assert.equal(config, undefined);
  assert.equal(invalid.length, 1);
});

Deno.test("repairConfig() leaves out a route with an invalid value instead of making it a default route", () => {
  const parsed = parseConfig(`
version: v1alpha1
machine:
  type: worker
  install: { disk: /dev/sda }
  network:
    interfaces:
      - interface: eth0
        cidr: 10.0.0.5/24
        routes: [{ network: 10.9.0.0, gateway: 10.0.0.1 }, { network: 0.0.0.0/0, gateway: router }]
cluster: { controlPlane: { endpoint: "https://10.0.0.1:6443" } }
`);
  const { config, invalid } = repairConfig(parsed, { mode: "metal" });
  assert.deepEqual(config?.machine.network?.interfaces?.[0]?.routes, []);
  assert.equal(invalid.length, 2);
});

Deno.test("validateConfig() and repairConfig() repeat no secrets that are in the wrong field", () => {
  const key = "c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0c2U=";
  const login = "https://me:s3cret/1 @a.test";
  const parsed = parseConfig(`
version: v1alpha1
debug: "${login}/"
machine:
  type: join
  ${key}: 1
  certSANs: ["${login}", "me:s3cret@a.test"]
  env: { https_proxy: "ftp://me:s3cret@a.test" }
  files: [{ op: "${login}", path: "${key}", permissions: 0o644, content: a }]
  install: { image: "me:s3cret@a.test/installer:v1", disk: "${login}" }
  kubelet: { image: "https://me:s3cret@a.test/kubelet:v1.2.3" }
  network:
    hostname: "${key}"
    nameservers: ["${login}"]
    interfaces:
      - interface: "${key}"
        cidr: "${login}"
        routes: [{ network: "${login}", gateway: "${key}" }]
        wireguard:
          privateKey: s3cret
          peers: [{ publicKey: s3cret, endpoint: "${key}", allowedIPs: ["${key}"] }]
  registries:
    mirrors: { "${login}": { endpoints: ["ftp://me:s3cret@a.test"] } }
    config: { "${login}": { auth: { password: s3cret } }, "me:s3cret@a.test": {} }
  sysctls: { "${login}": 1 }
cluster:
  controlPlane: { endpoint: "${login} :6443" }
  network: { dnsDomain: "${login}", podSubnets: ["${key}"] }
  proxy: { mode: "${login}", image: "${key}" }
  extraManifests: ["ftp://me:s3cret@a.test"]
`);
  const { errors, warnings } = validateConfig(parsed, { mode: "metal" });
  const { invalid } = repairConfig(parsed, { mode: "metal" });
  const found = [...errors, ...warnings, ...invalid];
  const texts = found.flatMap(({ path, message }) => [formatPath(path), message]);
  assert.ok(errors.length > 20, `${errors.length}`);
  const leaks = texts.filter((text) => /s3cret|c2Vj/.test(text));
  assert.deepEqual(leaks, []);
});
