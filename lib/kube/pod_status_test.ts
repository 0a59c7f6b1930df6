import assert from "node:assert/strict";
import { lastCrashMs, ownerOf, podFailure, probeSeconds, recurringFailure } from "./pod_status.ts";
import { crashed, NOW_MS, type PodFields, secondsAgo, testPod } from "$lib/workloads/testing.ts";

const waiting = (reason: string, message = "") => ({
  ready: false,
  state: { waiting: { reason, message } },
});

const FAILURES: readonly [PodFields, reason: string, isStarting: boolean][] = [
  [{ status: { reason: "Evicted", message: "no space" } }, "Evicted: no space", false],
  [{ spec: { nodeName: "" } }, "the pod has not been assigned to a node yet", false],
  [{ container: waiting("ErrImagePull", "not found") }, "ErrImagePull: not found", false],
  [{ container: waiting("ContainerCreating") }, "the pod's containers have not started", true],
  [
    { container: { ...waiting("CrashLoopBackOff"), ...crashed(5, { reason: "OOMKilled" }) } },
    "container web exits with code 1 (OOMKilled)",
    false,
  ],
  [{ container: { ready: false } }, "container web is running but not ready", true],
  [
    { container: { ready: false }, seconds: 5 },
    "container web is running but not ready",
    false,
  ],
];

for (const [fields, reason, isStarting] of FAILURES) {
  Deno.test(`podFailure() says "${reason}" of a pod that ${isStarting ? "starts" : "fails"}`, () => {
    const found = podFailure(testPod(fields));
    assert.deepEqual([found.reason, found.isStarting], [reason, isStarting]);
  });
}

Deno.test("lastCrashMs() ignores the exits that a reboot has caused", () => {
  assert.equal(lastCrashMs(testPod({ container: crashed(60) })), NOW_MS - 60_000);
  assert.equal(lastCrashMs(testPod({ container: crashed(60, { reason: "Unknown" }) })), undefined);
  const type = "PodReadyToStartContainers";
  const conditions = [{ type, status: "True", lastTransitionTime: secondsAgo(30) }];
  assert.equal(lastCrashMs(testPod({ container: crashed(60), status: { conditions } })), undefined);
});

Deno.test("ownerOf() names the Deployment of a ReplicaSet, and a pod without an owner", () => {
  assert.deepEqual(ownerOf(testPod()), { kind: "Deployment", namespace: "shop", name: "web" });
  const single = testPod({ metadata: { ownerReferences: [] } });
  assert.deepEqual(ownerOf(single), { kind: "Pod", namespace: "shop", name: "web-abc-1" });
});

Deno.test("probeSeconds() uses the defaults of Kubernetes", () => {
  assert.equal(probeSeconds({ containers: [{ name: "a" }] }), 0);
  assert.equal(probeSeconds({ containers: [{ name: "a", readinessProbe: {} }] }), 31);
});

Deno.test("recurringFailure() reports a restart loop until a run has outlasted the last one", () => {
  const reason = (restartCount: number, runningSeconds: number) => {
    const startedAt = secondsAgo(runningSeconds + 120);
    const { lastState } = crashed(runningSeconds, { startedAt, reason: "OOMKilled" });
    const state = { running: { startedAt: secondsAgo(runningSeconds) } };
    const pod = testPod({ container: { restartCount, state, ...lastState && { lastState } } });
    return recurringFailure(pod, NOW_MS)?.reason;
  };
  assert.match(reason(3, 100) ?? "", /OOMKilled/);
  assert.deepEqual([reason(1, 100), reason(3, 300)], [undefined, undefined]);
});

Deno.test("recurringFailure() doesn't count the restarts from before a reboot", () => {
  // The container ran for two minutes, crashed, and has now been running for one minute.
  const { lastState } = crashed(60, { startedAt: secondsAgo(180) });
  const state = { running: { startedAt: secondsAgo(60) } };
  const container = { restartCount: 5, state, ...lastState && { lastState } };
  const isReported = (sandboxSeconds: number) => {
    const type = "PodReadyToStartContainers";
    const conditions = [{ type, status: "True", lastTransitionTime: secondsAgo(sandboxSeconds) }];
    return recurringFailure(testPod({ container, status: { conditions } }), NOW_MS) !== undefined;
  };
  assert.equal(isReported(175), false, "the kubelet reported the sandbox after the first start");
  assert.equal(isReported(220), false, "the first start after the reboot was slow");
  assert.equal(isReported(430), true, "there was time for two earlier crashes");
});

Deno.test("recurringFailure() reports a recent eviction, unless the node was under pressure", () => {
  const reason = (message: string, seconds: number) => {
    const status = {
      phase: "Failed",
      reason: "Evicted",
      message,
      startTime: secondsAgo(seconds + 60),
    };
    return recurringFailure(testPod({ status, seconds }), NOW_MS)?.reason;
  };
  assert.equal(reason("over its limit", 10), "Evicted: over its limit");
  assert.deepEqual([reason("over its limit", 600), reason("The node was low", 10)], [
    undefined,
    undefined,
  ]);
  assert.equal(reason("Pod was rejected: The node had condition: [DiskPressure]. ", 10), undefined);
});
