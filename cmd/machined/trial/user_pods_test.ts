import assert from "node:assert/strict";
import { crashed, NOW_MS, type PodFields, secondsAgo, testPod } from "$lib/workloads/testing.ts";
import { NODE_KUBECONFIG } from "../kubernetes/manifests/kube_proxy.ts";
import { afterReboot, lostPods, type NodePods, podBaseline } from "./user_pods.ts";

function node(fields: PodFields): NodePods {
  return { pods: [testPod(fields)], running: new Set(["c1"]), resources: [], nowMs: NOW_MS };
}

const UNREADY = { container: { ready: false }, seconds: 5 };
const AGENT = { ownerReferences: [{ kind: "DaemonSet", name: "agent" }] };
const EVICTED = { status: { phase: "Failed", reason: "Evicted", message: "no space" } };
const FLANNEL = { namespace: "kube-system", labels: { "k8s-app": "flannel" } };
const OUR_VOLUMES = { volumes: [{ name: "kubeprism", hostPath: { path: NODE_KUBECONFIG } }] };

const CASES: readonly [title: string, before: PodFields, now: PodFields, reason?: RegExp][] = [
  ["is no longer ready", {}, UNREADY, /is not ready/],
  ["is evicted", {}, EVICTED, /Evicted: no space/],
  ["has just restarted", {}, { container: crashed(3) }, /has restarted/],
  ["is ready only in a stale status", {}, { container: { containerID: "x://c0" } }, /do not run/],
  ["a DaemonSet has replaced", { metadata: AGENT }, {
    ...UNREADY,
    metadata: { ...AGENT, uid: "u2" },
  }, /./],
  ["runs Talos' flannel", { metadata: FLANNEL }, UNREADY, /is not ready/],
  ["runs our flannel", { metadata: FLANNEL, spec: OUR_VOLUMES }, UNREADY],
  ["has restarted once and runs again", {}, { container: crashed(60) }],
  ["is drained", {}, { ...UNREADY, metadata: { deletionTimestamp: secondsAgo(1) } }],
  ["the user has changed", {}, { ...UNREADY, metadata: { generation: 2 } }],
  ["was ready for only a minute", { seconds: 60 }, UNREADY],
  ["had restarted shortly before", { container: crashed(300) }, UNREADY],
  ["belongs to a Job", { spec: { restartPolicy: "Never" } }, UNREADY],
];

for (const [title, before, now, reason] of CASES) {
  Deno.test(`lostPods() ${reason ? "reports" : "ignores"} a pod that ${title}`, () => {
    const lost = lostPods(podBaseline(node(before)), node(now));
    assert.match(lost.map((one) => one.reason).join(), reason ?? /^$/);
    assert.equal(lost.some(({ isFinal }) => isFinal), now === EVICTED);
  });
}

Deno.test("afterReboot() requires only the pods of DaemonSets", () => {
  assert.equal(afterReboot(podBaseline(node({}))).pods.length, 0);
  assert.equal(afterReboot(podBaseline(node({ metadata: AGENT }))).pods.length, 1);
});

Deno.test("podBaseline() waits for the probes of pods, at most 35 seconds", () => {
  const watchMs = (periodSeconds: number) =>
    podBaseline(node({ spec: { containers: [{ name: "a", readinessProbe: { periodSeconds } }] } }))
      .watchMs;
  assert.deepEqual([podBaseline(node({})).watchMs, watchMs(2), watchMs(60)], [0, 9_000, 35_000]);
});
