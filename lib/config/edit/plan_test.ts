import assert from "node:assert/strict";
import { formatPath } from "../finding.ts";
import { now, object, optional, scalar, text } from "../schema/builder.ts";
import { type MachineConfig, schemaPaths } from "../schema/document.ts";
import { fieldEffects, needsReboot, planChange } from "./plan.ts";

const CONFIG: MachineConfig = {
  version: "v1alpha1",
  debug: false,
  persist: true,
  machine: { type: "controlplane", token: "t", certSANs: [], sysctls: { "vm.swappiness": "1" } },
  cluster: { controlPlane: { endpoint: "https://10.0.0.1:6443" }, aescbcEncryptionSecret: "k" },
};

function changed(
  machine: Partial<MachineConfig["machine"]>,
  cluster: Partial<MachineConfig["cluster"]> = {},
): MachineConfig {
  return {
    ...CONFIG,
    machine: { ...CONFIG.machine, ...machine },
    cluster: { ...CONFIG.cluster, ...cluster },
  };
}

Deno.test("fieldEffects() has an effect for every field of the schema", () => {
  const effects = fieldEffects();
  for (const { path, field } of schemaPaths()) {
    const outermost = path.replace(/(\[\]|\.<).*/, "");
    if (outermost !== path) assert.equal(field.effect, undefined, `${path} is in a list or map`);
    if (field.node.kind !== "object") assert.ok(effects.has(outermost), path);
  }
});

Deno.test("fieldEffects() throws for a field that neither has nor inherits an effect", () => {
  const inner = object("Inner", "", { a: optional(scalar(text), { doc: "" }) });
  const schema = (about: object) => object("", "", { s: optional(inner, { doc: "", ...about }) });
  assert.deepEqual([...fieldEffects(schema({ effect: now() }))], [["s.a", { effect: now() }]]);
  assert.throws(() => fieldEffects(schema({})), /s\.a has no "effect"/);
});

Deno.test("planChange() lists each changed value, list and map entry with its effect", () => {
  const next = changed({
    kubelet: { extraArgs: { v: "" } },
    disks: [{ device: "/dev/sdb" }],
    install: { wipe: false, disk: "/dev/sda" },
    sysctls: { "fs.file-max": "9" },
  });
  assert.deepEqual(planChange(CONFIG, next).map(({ path, ...rest }) => [formatPath(path), rest]), [
    ["machine.kubelet.extraArgs.v", { effect: now("kubelet") }],
    ["machine.disks", { effect: { when: "reboot" }, lasting: "the node formats disks" }],
    ["machine.install.disk", { effect: { when: "install" } }],
    ['machine.sysctls["vm.swappiness"]', { effect: now() }],
    ['machine.sysctls["fs.file-max"]', { effect: now() }],
  ]);
});

Deno.test("planChange() treats absent and empty values as equal", () => {
  const next = changed({ time: { disabled: false, servers: [] }, env: {}, files: [] });
  assert.deepEqual(planChange(CONFIG, next), []);
});

Deno.test("planChange() names no static pods for a worker", () => {
  const effectOn = (type: string) =>
    planChange(changed({ type }), changed({ type }, { scheduler: { image: "other" } }))[0]?.effect;
  assert.deepEqual(effectOn("controlplane"), now("kube-scheduler"));
  assert.deepEqual(effectOn("join"), now());
});

Deno.test("planChange() names only the services that use the changed part of a field", () => {
  const effectOf = (machine: Partial<MachineConfig["machine"]>) =>
    planChange(CONFIG, changed(machine))[0]?.effect;
  const file = (path: string) => ({ files: [{ op: "create", path, content: "", permissions: 0 }] });
  assert.deepEqual(effectOf(file("/var/a")), now());
  assert.deepEqual(effectOf(file("/var/cri/conf.d/a.toml")), now("cri"));
  assert.deepEqual(effectOf({ env: { https_proxy: "p" } }), now("containerd", "cri", "kubelet"));
  assert.deepEqual(effectOf({ env: { A: "" } }), now("containerd", "cri", "kubelet", "etcd"));
});

Deno.test("needsReboot() is true only if a changed field needs one", () => {
  const etcd = { ca: { crt: "c", key: "k" } };
  assert.ok(!needsReboot(CONFIG, changed({ network: { hostname: "other" } }, { etcd })));
  assert.ok(!needsReboot(CONFIG, changed({ install: { wipe: true } })));
  assert.ok(needsReboot(CONFIG, changed({}, { etcd: { ...etcd, image: "etcd:v3" } })));
  assert.ok(!needsReboot(CONFIG, changed({}, { etcd: { ...etcd, extraArgs: { a: "b" } } })));
  assert.ok(needsReboot(CONFIG, changed({ type: "join" })));
});

Deno.test("planChange() tells an empty list of search domains from an absent one", () => {
  const having = (network: object) => ({ machine: { network }, cluster: {} }) as MachineConfig;
  assert.equal(planChange(having({}), having({ searchDomains: [] })).length, 1);
});
