import assert from "node:assert/strict";
import type { MachineConfig } from "$lib/config/mod.ts";
import { problemRemedy } from "$lib/problems/mod.ts";
import { lateHarm } from "./late_harm.ts";

const OLD = "https://old:6443";
const NEW = "https://new:6443";

function config(cluster: object = {}, machine: object = {}): MachineConfig {
  return {
    machine: { type: "controlplane", ...machine },
    cluster: { controlPlane: { endpoint: OLD }, ...cluster },
  } as MachineConfig;
}

function flags(program: string, extraArgs: object): object {
  return { [program]: { extraArgs } };
}

Deno.test("lateHarm() accepts a new endpoint only with the old issuer and audience", () => {
  const moved = { controlPlane: { endpoint: NEW } };
  const [problem] = lateHarm(config(), config(moved));
  assert.equal(problem?.code, "config.harmsCluster");
  assert.ok(
    problemRemedy(problem).includes(`"service-account-issuer: ${OLD}" and "api-audiences: ${OLD}"`),
  );
  const kept = flags("apiServer", { "service-account-issuer": OLD, "api-audiences": OLD });
  assert.deepEqual(lateHarm(config(), config({ ...moved, ...kept })), []);
  assert.deepEqual(lateHarm(config({}, { type: "join" }), config(moved, { type: "join" })), []);
});

Deno.test("lateHarm() lets the issuer change in steps, but not at once", () => {
  const steps = [OLD, `${OLD},${NEW}`, `${NEW},${OLD}`, NEW]
    .map((list) => config(flags("apiServer", { "service-account-issuer": list })));
  assert.deepEqual(steps.slice(1).flatMap((next, i) => lateHarm(steps[i]!, next)), []);
  assert.ok(problemRemedy(lateHarm(steps[0]!, steps[3]!)[0]!).includes(`${OLD},${NEW}`));
});

Deno.test("lateHarm() refuses a harmful flag, unless the node has it already", () => {
  for (
    const [program, flag, harmful, harmless] of [
      ["controllerManager", "node-monitor-grace-period", "2s", "16s"],
      ["controllerManager", "controllers", "*,-garbage-collector-controller", "*,-ttl,job"],
      ["controllerManager", "controllers", "*,-daemonset", "*,-node-ipam-controller"],
      ["controllerManager", "controllers", "tokencleaner", "*,job,-job"],
      ["etcd", "quota-backend-bytes", "8192", "0"],
    ] as const
  ) {
    const set = (value: string) => config(flags(program, { [flag]: value }));
    const subjects = lateHarm(config(), set(harmful)).map(({ subject }) => subject);
    assert.deepEqual(subjects, [`cluster.${program}.extraArgs.${flag}`]);
    assert.deepEqual(lateHarm(config(), set(harmless)), []);
    assert.deepEqual(lateHarm(set(harmful), set(harmful)), []);
  }
});

Deno.test("lateHarm() refuses to turn off a second controller that workloads need", () => {
  const set = (controllers: string) => config(flags("controllerManager", { controllers }));
  const [problem] = lateHarm(set("*,-job"), set("*,-job,-statefulset"));
  assert.match(problem?.detail ?? "", /turns off statefulset-controller, which/);
});

Deno.test("lateHarm() refuses limits of the kernel that only an idle node stays below", () => {
  const details = (sysctls: object) =>
    lateHarm(config(), config({}, { sysctls })).map(({ detail }) => detail).join();
  assert.match(details({ "net.ipv4.ip_local_port_range": "60000\t60001" }), /only 2 local ports/);
  assert.match(details({ "kernel/pid_max": "400" }), /kernel.pid_max: "400"/);
  assert.equal(details({ "net.ipv4.ip_local_port_range": "500 65000" }), "");
  assert.equal(details({ "net.netfilter.nf_conntrack_max": "0" }), "");
});
