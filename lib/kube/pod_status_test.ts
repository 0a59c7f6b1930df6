import assert from "node:assert/strict";
import { lastCrashMs, ownerOf, podFailure, probeSeconds } from "./pod_status.ts";
import { crashed, NOW_MS, type PodFields, secondsAgo, testPod } from "$lib/workloads/testing.ts";

const waiting = (reason: string, message = "") => ({
  ready: false,
  state: { waiting: { reason, message } },
});

const FAILURES: readonly [PodFields, reason: string, isStarting: boolean][] = [
  [{ status: { reason: "Evicted", message: "no space" } }, "Evicted: no space", false],
  [{ spec: { nodeName: "" } }, "no scheduler has looked at it", false],
  [{ container: waiting("ErrImagePull", "not found") }, "ErrImagePull: not found", false],
  [{ container: waiting("ContainerCreating") }, "its containers have not started", true],
  [
    { container: { ...waiting("CrashLoopBackOff"), ...crashed(5, { reason: "OOMKilled" }) } },
    "container web exits with code 1 (OOMKilled)",
    false,
  ],
  [{ container: { ready: false } }, "container web runs, but is not ready", true],
  [{ container: { ready: false }, seconds: 5 }, "container web runs, but is not ready", false],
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
  assert.equal(ownerOf(testPod()), "Deployment shop/web");
  assert.equal(ownerOf(testPod({ metadata: { ownerReferences: [] } })), "Pod shop/web-abc-1");
});

Deno.test("probeSeconds() uses the defaults of Kubernetes", () => {
  assert.equal(probeSeconds({ containers: [{ name: "a" }] }), 0);
  assert.equal(probeSeconds({ containers: [{ name: "a", readinessProbe: {} }] }), 31);
});
