import assert from "node:assert/strict";
import type { Pod } from "$lib/kube/mod.ts";
import { isRolledOut, workloadFault } from "./workloads.ts";

const wanted = { name: "kube-proxy", image: "proxy:2", command: ["kube-proxy", "--v=1"] };
const NOW_MS = Date.parse("2026-01-01T00:01:00Z");
const RUNNING = { state: { running: { startedAt: "2026-01-01T00:00:00Z" } } };
const STARTED = { state: { running: { startedAt: "2026-01-01T00:00:59Z" } } };
const EXITED = {
  state: { waiting: { reason: "CrashLoopBackOff" } },
  lastState: { terminated: { exitCode: 1, containerID: "a", message: "starting\nno iptables\n" } },
};
const NO_IMAGE = { state: { waiting: { reason: "ImagePullBackOff", message: "not found" } } };
const NO_CONFIG = {
  state: { waiting: { reason: "CreateContainerConfigError", message: 'configmap "x" not found' } },
};
const PLACE = "kube-proxy on worker";

function pod(status: { state: object }, container = {}): Pod {
  const conditions = [{ type: "Ready", status: "running" in status.state ? "True" : "False" }];
  return {
    metadata: { name: "a" },
    spec: { nodeName: "worker", containers: [{ ...wanted, ...container }] },
    status: { conditions, containerStatuses: [{ name: "kube-proxy", ...status }] },
  };
}

const OLD = pod(RUNNING, { command: ["kube-proxy"] });

for (
  const [what, pods, text] of [
    ["accepts one new pod among old ones", [OLD, pod(RUNNING)], undefined],
    ["does not accept a pod with the previous flags", [OLD], "kube-proxy is starting"],
    ["waits until a pod has run for some seconds", [pod(STARTED)], "kube-proxy is starting"],
    [
      "quotes an exit",
      [OLD, pod(EXITED)],
      `${PLACE}: container kube-proxy exits with code 1: starting; no iptables`,
    ],
    ["reports a failed pull", [pod(NO_IMAGE)], `${PLACE}: ImagePullBackOff: not found`],
    [
      "quotes why a container cannot be created",
      [pod(NO_CONFIG)],
      `${PLACE}: CreateContainerConfigError: configmap "x" not found`,
    ],
  ] as const
) {
  Deno.test(`workloadFault() ${what}`, () => {
    assert.equal(workloadFault({ wanted, pods }, NOW_MS)?.text, text);
  });
}

Deno.test("workloadFault() marks only a pull and an exit as what can end a trial early", () => {
  const marks = (...states: { state: object }[]) => {
    const fault = workloadFault({ wanted, pods: states.map((state) => pod(state)) }, NOW_MS);
    return [fault?.isPulling, fault?.exit];
  };
  assert.deepEqual(marks(NO_CONFIG), [undefined, undefined]);
  assert.deepEqual(marks(NO_CONFIG, NO_IMAGE), [true, undefined]);
  assert.deepEqual(marks(NO_CONFIG, EXITED), [undefined, "a"]);
  assert.deepEqual(marks({ ...EXITED, ...STARTED }), [undefined, "a"]);
});

Deno.test("isRolledOut() requires ready pods, and one that follows the manifest", () => {
  const cases = [[pod(RUNNING), OLD], [pod(RUNNING), pod(EXITED)], [OLD]];
  assert.deepEqual(cases.map((pods) => isRolledOut({ wanted, pods })), [true, false, false]);
});

Deno.test("workloadFault() waits for the pod of its own node only in a small cluster", () => {
  const others = (length: number) => Array.from({ length }, () => pod(RUNNING));
  const text = (pods: Pod[]) => workloadFault({ wanted, pods }, NOW_MS, "worker")?.text;
  assert.equal(text([OLD, ...others(2)]), "kube-proxy is starting");
  assert.equal(text([OLD, ...others(10)]), undefined);
  assert.equal(text(others(3)), undefined);
});

Deno.test("isRolledOut() ignores a pod that has ended, which Kubernetes keeps after an eviction", () => {
  const evicted = { ...pod(EXITED), status: { phase: "Failed" } };
  assert.ok(isRolledOut({ wanted, pods: [pod(RUNNING), evicted] }));
  assert.ok(!isRolledOut({ wanted, pods: [OLD, evicted] }));
});

Deno.test("workloadFault() does not wait for the replacement of a pod that has ended", () => {
  const pods = [pod(RUNNING), { ...OLD, status: { phase: "Succeeded" } }];
  assert.equal(workloadFault({ wanted, pods }, NOW_MS, "worker"), undefined);
});
