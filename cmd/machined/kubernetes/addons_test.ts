import assert from "node:assert/strict";
import { podProblems } from "./addons.ts";
import type { ContainerStatus, Pod } from "./workloads.ts";

function pod(node: string, isReady: boolean, status: ContainerStatus = {}): Pod {
  return {
    metadata: { name: `pod-${node}` },
    spec: { nodeName: node },
    status: {
      conditions: [{ type: "Ready", status: isReady ? "True" : "False" }],
      containerStatuses: [status],
    },
  };
}

const lastState = { terminated: { exitCode: 1, message: "starting\nno such interface\n" } };
const CRASHED = { state: { waiting: { reason: "CrashLoopBackOff" } }, lastState };

function found(...pods: Pod[]): string[] {
  return podProblems("kube-flannel", pods).map(({ code, detail }) => `${code}: ${detail}`);
}

Deno.test("podProblems() names the node and the last line of a pod that keeps exiting", () => {
  assert.deepEqual(found(pod("a", true), pod("b", false, CRASHED)), [
    "addon.failing: kube-flannel on b exits with code 1: no such interface",
  ]);
});

Deno.test("podProblems() ignores an earlier exit, and a pod whose node may be off", () => {
  const running = { state: { running: { startedAt: "2026-01-01T00:00:00Z" } }, lastState };
  assert.deepEqual(found(pod("a", true, running), pod("b", false, running)), []);
});

Deno.test("podProblems() reports an add-on without a ready pod", () => {
  assert.deepEqual(found(), ["addon.notReady: kube-flannel has no pods"]);
  assert.deepEqual(found(pod("a", false)), ["addon.notReady: no pod of kube-flannel is ready"]);
});
