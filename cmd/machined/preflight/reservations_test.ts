import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { applyPatch } from "$lib/config/mod.ts";
import type { PodSpec, ResourceType } from "$lib/kube/mod.ts";
import { testPod } from "$lib/workloads/testing.ts";
import { PodSandboxState } from "$proto/runtime/runtime_pb.ts";
import type { ApplyMode } from "../config/state.ts";
import { ConfigStore } from "../config/store.ts";
import type { Machine } from "../machine.ts";
import { METAL } from "../process/platform.ts";
import { NOOP_SAVED_CONFIG, testConfig } from "../testing.ts";
import { ConfigChanges } from "../trial/changes.ts";
import { preflightChecks } from "./checks.ts";
import { standInMachine } from "./testing.ts";

const { text } = await testConfig();
const capacity = { "cpu": "2", "memory": "4Gi", "ephemeral-storage": "10Gi" };

const requesting = (requests: Record<string, string>) => ({ name: "a", resources: { requests } });
const SPEC: PodSpec = { containers: [requesting({ cpu: "100m", memory: "1Gi" })] };

interface Situation {
  /** The kubelet's section in the running configuration. */
  readonly before?: object;
  /** Default: three pods with `SPEC`. */
  readonly specs?: readonly PodSpec[];
  readonly exempt?: readonly string[];
  readonly isDown?: boolean;
  readonly mode?: ApplyMode;
  readonly skipWorkloadCheck?: boolean;
}

/** Returns the warnings and the refusal with which a node responds to new kubelet settings. */
async function respond(kubelet: object, situation: Situation = {}): Promise<string> {
  const { before = {}, specs = [SPEC, SPEC, SPEC], exempt = [], isDown, mode, ...flags } =
    situation;
  const withKubelet = (value: object) =>
    applyPatch(text, [{ op: "add", path: "/machine/kubelet", value }]);
  const lists: Record<string, object[]> = {
    pods: specs.map((spec) => testPod({ spec })),
    namespaces: exempt.map((name) => ({ metadata: { name } })),
  };
  const kube = {
    version: () => isDown ? Promise.reject(new Error("it is down")) : Promise.resolve("v1.37.3"),
    list: ({ plural }: ResourceType) =>
      Promise.resolve({ metadata: {}, items: lists[plural] ?? [] }),
    find: () => Promise.resolve({ status: { capacity } }),
    [Symbol.dispose]() {},
  };
  const config = new ConfigStore();
  config.accept(withKubelet(before), () => {});
  const standIn = standInMachine(config);
  const sandboxes = { items: [{ state: PodSandboxState.SANDBOX_READY, annotations: {} }] };
  const machine = {
    ...standIn,
    host: { ...standIn.host, platform: METAL },
    etcd: { ...standIn.etcd, access: { kube: () => Promise.resolve(kube) } },
    containers: { cri: { listPodSandbox: () => Promise.resolve(sandboxes) } },
  } as unknown as Machine;
  const changes = new ConfigChanges({
    config,
    clock: systemClock,
    savedConfig: NOOP_SAVED_CONFIG,
    checks: preflightChecks(machine),
    prepareState: () => Promise.resolve(),
    power: { request() {} },
    log() {},
  });
  const data = new TextEncoder().encode(withKubelet(kubelet));
  const { warnings, refusal } = await changes.check(data, mode ?? "auto", flags);
  return [...warnings.map((line) => `warning: ${line}`), refusal ?? []].flat().join("\n");
}

const ALL_CPUS = { extraConfig: { systemReserved: { cpu: "1" }, kubeReserved: { cpu: "1" } } };
const reserving = (list: string) => ({ extraArgs: { "system-reserved": list } });

const HARMFUL: readonly (readonly [kubelet: object, reason: string])[] = [
  [ALL_CPUS, "they request 300m of cpu but 0m would be allocatable"],
  [reserving("cpu=1701m"), "300m of cpu but 299m"],
  [{ extraArgs: { "reserved-cpus": "0-1" } }, "300m of cpu but 0m"],
  [reserving("memory=1Gi"), "3072Mi of memory but 2972Mi"],
  [{ extraConfig: { evictionHard: { "memory.available": "50%" } } }, "of memory but 2048Mi"],
  [{ extraArgs: { "eviction-hard": "memory.available<2Gi" } }, "of memory but 2048Mi"],
  [{ extraConfig: { maxPods: 2 } }, "the node has 3 pods but would allow 2"],
];

for (const [kubelet, reason] of HARMFUL) {
  Deno.test(`checkReservations() refuses ${JSON.stringify(kubelet)}`, async () => {
    const response = await respond(kubelet);
    assert.match(
      response,
      /^Cannot apply the configuration: machine\.kubelet\.extra.* would evict/,
    );
    assert.ok(response.includes(reason), response);
    assert.doesNotMatch(response, /exempt/);
  });
}

Deno.test("checkReservations() accepts settings that leave just enough", async () => {
  assert.equal(await respond(reserving("cpu=1700m,memory=924Mi")), "");
  assert.equal(await respond({ ...ALL_CPUS, ...reserving("cpu=100m") }), "");
  assert.equal(await respond({ extraArgs: { "max-pods": "3" } }), "");
});

Deno.test("checkReservations() accepts a partial repair of an overfull node", async () => {
  assert.equal(await respond(reserving("cpu=1900m"), { before: ALL_CPUS }), "");
});

Deno.test("checkReservations() counts init containers, sidecars and overhead", async () => {
  const sidecar = { ...requesting({ cpu: "20m" }), restartPolicy: "Always" };
  const specs = [
    { ...SPEC, initContainers: [requesting({ cpu: "500m" })] },
    { ...SPEC, initContainers: [sidecar], overhead: { cpu: "3m" } },
    { ...SPEC, resources: { requests: { cpu: "1" } } },
  ];
  assert.match(await respond(ALL_CPUS, { specs }), /they request 1623m of cpu/);
});

Deno.test("checkReservations() ignores the pods in exempt namespaces", async () => {
  assert.equal(await respond(ALL_CPUS, { exempt: ["shop"] }), "");
});

Deno.test("checkReservations() only warns with the flag, or before a reboot", async () => {
  for (const situation of [{ skipWorkloadCheck: true }, { mode: "onReboot" }] as const) {
    assert.match(await respond(ALL_CPUS, situation), /^warning: .* would evict running pods.*$/);
  }
});

Deno.test("checkReservations() only warns when Kubernetes is down", async () => {
  assert.match(await respond(ALL_CPUS, { isDown: true }), /^warning: cannot tell .*: it is down$/);
});

Deno.test("preflightChecks() refuses a threshold above the highest number of process IDs", async () => {
  const response = await respond({ extraArgs: { "eviction-hard": "pid.available<5M" } });
  assert.match(response, /^Cannot apply .* pid\.available<5M is already crossed: \d+ of \d+ /);
});
