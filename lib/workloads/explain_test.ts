import assert from "node:assert/strict";
import type { KubeClient, Pod } from "$lib/kube/mod.ts";
import { Evidence } from "./evidence.ts";
import { explain, toUnavailable } from "./explain.ts";
import { SkippedObjects } from "./skipped.ts";
import { NOW_MS, secondsAgo, testPod, testWorkload } from "./testing.ts";
import type { WorkloadObject } from "./workload.ts";

const DAY = 86_400;

/** Explains a workload of one day without a ready pod. `message` is the warning of its pod. */
function explained(pods: Pod[], message?: string, kind: WorkloadObject["kind"] = "Deployment") {
  const warning = {
    metadata: { name: "event", creationTimestamp: secondsAgo(1) },
    involvedObject: { uid: "u1" },
    message,
  };
  const lists: Record<string, unknown[]> = { pods, events: message ? [warning] : [] };
  const list = ({ plural }: { plural: string }) =>
    Promise.resolve({ items: lists[plural], metadata: {} });
  const evidence = new Evidence({ list } as unknown as KubeClient, {}, new SkippedObjects());
  const metadata = { name: "web", namespace: "shop", creationTimestamp: secondsAgo(DAY) };
  const workload = toUnavailable({ kind, metadata, spec: { template: {} } });
  return explain(workload, testWorkload({ kind, ready: 0 }), evidence, NOW_MS);
}

function unreadyFor(seconds: number, age = DAY): Pod {
  return testPod({
    metadata: { creationTimestamp: secondsAgo(age) },
    status: { startTime: secondsAgo(age) },
    container: { ready: false },
    seconds,
  });
}

Deno.test("explain() counts an outage from the last ready pod, and none without one", async () => {
  const downSeconds = async (...pods: Pod[]) => (await explained(pods)).downSeconds;
  const replaced = testPod({ metadata: { deletionTimestamp: secondsAgo(1) } });
  assert.equal(await downSeconds(unreadyFor(500), unreadyFor(70)), 70);
  assert.equal(await downSeconds(unreadyFor(500), replaced), 0);
  assert.equal(await downSeconds(unreadyFor(DAY)), 0);
});

Deno.test("explain() counts the outage of a crash loop from its first crash", async () => {
  const terminated = {
    exitCode: 3,
    message: "a",
    startedAt: secondsAgo(8),
    finishedAt: secondsAgo(7),
  };
  const pod = testPod({
    metadata: { creationTimestamp: secondsAgo(DAY) },
    status: { startTime: secondsAgo(DAY) },
    container: { ready: false, restartCount: 4, state: {}, lastState: { terminated } },
    seconds: 7,
  });
  const { downSeconds, failingSeconds } = await explained([pod]);
  assert.ok(downSeconds > 60);
  assert.equal(failingSeconds, downSeconds);
});

Deno.test("explain() names the finalizer that keeps a StatefulSet from replacing a pod", async () => {
  const ownerReferences = [{ kind: "StatefulSet", name: "web" }];
  const reasons = async (deletedSeconds: number) => {
    const deletionTimestamp = secondsAgo(deletedSeconds);
    const pod = testPod({ metadata: { ownerReferences, deletionTimestamp, finalizers: ["a/b"] } });
    return (await explained([pod], undefined, "StatefulSet")).failing.map(({ reason }) => reason);
  };
  assert.deepEqual(await reasons(5), [
    "deletion is blocked until these finalizers are removed: a/b",
  ]);
  assert.deepEqual(await reasons(-5), ["a pod is missing, and Kubernetes gives no reason"]);
});

Deno.test("explain() marks a reason as vague unless it quotes an error", async () => {
  const isVague = async (message?: string) =>
    (await explained([unreadyFor(70)], message)).failing[0]?.vague;
  assert.equal(await isVague(), true);
  assert.equal(await isVague("Readiness probe failed: "), true);
  assert.equal(await isVague("Readiness probe failed: status 500"), false);
});
