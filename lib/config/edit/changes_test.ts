import assert from "node:assert/strict";
import type { MachineConfig } from "../schema/document.ts";
import { configDiff } from "../secrets.ts";
import { interfaceFault, trialFault, withVirtualIps } from "./changes.ts";

const CONFIG: MachineConfig = {
  version: "v1alpha1",
  debug: false,
  persist: true,
  machine: {
    type: "controlplane",
    token: "secret-token",
    ca: { crt: "public", key: "secret-ca-key" },
    certSANs: ["10.0.0.9"],
    network: {
      interfaces: [{ interface: "eth0", mtu: 0, vip: { ip: "10.0.0.5" } }],
    },
    env: { https_proxy: "http://user:secret-proxy@host" },
    registries: { config: { r: { auth: { username: "u", password: "secret-pw" } } } },
    files: [{ content: "secret-file", permissions: 0o600, path: "/var/x", op: "create" }],
  },
  cluster: {
    controlPlane: { endpoint: "https://10.0.0.1:6443" },
    aescbcEncryptionSecret: "secret-aes",
    token: "secret.bootstrap",
    serviceAccount: { key: "secret-sa" },
  },
};

Deno.test("withVirtualIps() adds the virtual IPs to both certificates once", () => {
  const config = withVirtualIps(CONFIG);
  assert.deepEqual(config.machine.certSANs, ["10.0.0.9", "10.0.0.5"]);
  assert.deepEqual(config.cluster.apiServer?.certSANs, ["10.0.0.5"]);
  assert.deepEqual(withVirtualIps(config), config);
});

Deno.test("interfaceFault() refuses configurations with which a machine would lose its address", () => {
  const withInterfaces = (...interfaces: object[]) => {
    const network = {
      interfaces: interfaces.map((one) => ({ interface: "ens18", mtu: 0, ...one })),
    };
    return { ...CONFIG, machine: { ...CONFIG.machine, network } } as MachineConfig;
  };
  const address = { cidr: "10.0.0.5/24" };
  const current = withInterfaces({ interface: "eth0", ...address });
  const faultOf = (...interfaces: object[]) =>
    interfaceFault(current, withInterfaces(...interfaces), ["lo", "eth0", "cni0", "eth1"]);
  const bond = (...names: string[]) => (
    { interface: "bond0", bond: { interfaces: names, mode: "" } }
  );
  assert.match(
    faultOf(address) ?? "",
    /cannot find ens18, .*; available interfaces are eth0, eth1$/,
  );
  assert.match(faultOf({ vlans: [{ vlanId: 5, ...address }] }) ?? "", /cannot find ens18/);
  assert.match(faultOf({ ...bond("eno1", "eno2"), ...address }) ?? "", /cannot find eno1, eno2/);
  assert.equal(faultOf({ dhcp: true }), undefined);
  assert.equal(faultOf(address, { interface: "eth1" }), undefined);
  assert.equal(faultOf({ ...bond("eth0", "eth2"), ...address }), undefined);
  assert.equal(faultOf({ ...address, dummy: true }), undefined);
  assert.equal(interfaceFault(CONFIG, withInterfaces(address), ["eth0"]), undefined);
  const first = (hasStatic: boolean) =>
    interfaceFault(hasStatic, withInterfaces(address), ["eth0"]);
  assert.match(first(true) ?? "", /cannot find ens18/);
  assert.equal(first(false), undefined);
  // Without any interface, no client could correct the configuration.
  const ignored = ["eth0", "eth1"].map((name) => ({ interface: name, ignore: true }));
  assert.match(faultOf(...ignored) ?? "", /every interface .* \(eth0, eth1\) has ignore: true/);
  assert.match(interfaceFault(false, withInterfaces(...ignored), ["eth0"]) ?? "", /ignore/);
  assert.equal(faultOf(ignored[0]!), undefined);
  for (const other of [{ interface: "wg0", wireguard: {} }, bond("eth2")]) {
    assert.match(
      faultOf(...ignored, other) ?? "",
      /every interface .* has ignore: true/,
      other.interface,
    );
  }
  assert.equal(faultOf(...ignored, bond("eth0", "eth1")), undefined);
  assert.equal(
    faultOf(...ignored, { interface: "bond0" }),
    undefined,
    "a bond of the kernel arguments",
  );
});

Deno.test("withVirtualIps() changes nothing without virtual IPs", () => {
  const config = { ...CONFIG, machine: { ...CONFIG.machine, network: {} } };
  assert.deepEqual(withVirtualIps(config), config);
});

Deno.test("trialFault() allows changes that a reboot with the previous configuration undoes", () => {
  const changed = (machine: Partial<MachineConfig["machine"]>) =>
    trialFault(CONFIG, { ...CONFIG, machine: { ...CONFIG.machine, ...machine } });
  assert.equal(
    changed({ network: { hostname: "other" }, sysctls: { "vm.swappiness": "1" } }),
    undefined,
  );
  assert.match(changed({ type: "join" }) ?? "", /^machine\.type cannot be changed on trial: /);
  assert.equal(changed({ files: [] }), undefined);
  const disks = [{ device: "/dev/sdb", partitions: [] }];
  assert.match(changed({ disks }) ?? "", /^machine\.disks cannot/);
  const state = { provider: "luks2", keys: [{ slot: 0, nodeID: {} }] };
  assert.match(
    changed({ systemDiskEncryption: { state } }) ?? "",
    /^machine\.systemDiskEncryption/,
  );
  assert.match(trialFault(CONFIG, { ...CONFIG, persist: false }) ?? "", /set persist: true$/);
});

Deno.test("configDiff() shows that a secret differs but not its value", () => {
  const machine = { ...CONFIG.machine, token: "secret-other" };
  const diff = configDiff(CONFIG, { ...CONFIG, machine });
  assert.ok(diff.includes('\n-    token: "******"\n+    token: "****** (changed)"\n'), diff);
  assert.ok(!diff.includes("secret"));
  assert.equal(configDiff(CONFIG, structuredClone(CONFIG)), "");
});

Deno.test("configDiff() does not encode the mark of a hidden key in base64", () => {
  const withKey = (key: string) => ({
    ...CONFIG,
    machine: { ...CONFIG.machine, ca: { crt: "c", key } },
  });
  const diff = configDiff(withKey("one"), withKey("two"));
  assert.match(diff, /^- +key: "\*{6}"\n\+ +key: "\*{6} \(changed\)"$/m);
});

Deno.test("configDiff() hides secrets that only one of the configurations has", () => {
  const { registries: _, ...machine } = CONFIG.machine;
  const without = { ...CONFIG, machine };
  for (const diff of [configDiff(without, CONFIG), configDiff(CONFIG, without)]) {
    assert.match(diff, /^[-+] +password: "\*{6}"$/m);
    assert.ok(!diff.includes("secret"), diff);
  }
});
