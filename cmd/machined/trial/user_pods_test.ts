import assert from "node:assert/strict";
import { probeKey } from "$lib/workloads/mod.ts";
import { crashed, NOW_MS, type PodFields, secondsAgo, testPod } from "$lib/workloads/testing.ts";
import { NODE_KUBECONFIG } from "../kubernetes/manifests/kube_proxy.ts";
import { joinedPods } from "./baseline.ts";
import {
  afterReboot,
  findFailingProbe,
  lostPods,
  type NodePods,
  podBaseline,
} from "./user_pods.ts";

function node(fields: PodFields): NodePods {
  return { pods: [testPod(fields)], running: new Set(["c1"]), resources: [], nowMs: NOW_MS };
}

const UNREADY = { container: { ready: false }, seconds: 5 };
const AGENT = { ownerReferences: [{ kind: "DaemonSet", name: "agent" }] };
const EVICTED = { status: { phase: "Failed", reason: "Evicted", message: "no space" } };
const FLANNEL = { namespace: "kube-system", labels: { "k8s-app": "flannel" } };
const OUR_VOLUMES = { volumes: [{ name: "kubeprism", hostPath: { path: NODE_KUBECONFIG } }] };

const CASES: readonly [title: string, before: PodFields, now: PodFields, reason?: RegExp][] = [
  ["is no longer ready", {}, UNREADY, /is running but not ready/],
  ["is evicted", {}, EVICTED, /Evicted: no space/],
  ["has just restarted", {}, { container: crashed(3) }, /has restarted/],
  [
    "is ready only in a stale status",
    {},
    { container: { containerID: "x://c0" } },
    /are not running/,
  ],
  ["a DaemonSet has replaced", { metadata: AGENT }, {
    ...UNREADY,
    metadata: { ...AGENT, uid: "u2" },
  }, /./],
  ["runs Talos' flannel", { metadata: FLANNEL }, UNREADY, /is running but not ready/],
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

/** Returns a node whose pod has a readiness probe every 30 seconds that failed this long ago. */
function probedNode(failedSecondsAgo: number, fields: PodFields = {}): NodePods {
  const probes = { readinessProbe: { periodSeconds: 30 }, livenessProbe: { periodSeconds: 300 } };
  const key = probeKey("u1", "a", "Readiness");
  return {
    ...node({ spec: { containers: [{ name: "a", ...probes }] }, ...fields }),
    probeFailures: new Map([[key, NOW_MS - failedSecondsAgo * 1_000]]),
  };
}

const PROBE_CASES: readonly [title: string, before: NodePods, now: NodePods, isFound: boolean][] = [
  ["has failed within its period", probedNode(900), probedNode(30), true],
  ["has not failed again in its period", probedNode(900), probedNode(40), false],
  ["was already flapping", probedNode(100), probedNode(1), false],
  ["had failed only during startup", probedNode(125, { seconds: 121 }), probedNode(1), true],
];

for (const [title, before, now, isFound] of PROBE_CASES) {
  Deno.test(`findFailingProbe() ${isFound ? "reports" : "ignores"} a probe that ${title}`, () => {
    assert.equal(findFailingProbe(podBaseline(before), now) !== undefined, isFound);
  });
}

Deno.test("joinedPods() does not treat failures during the earlier trial as flapping", () => {
  const joined = joinedPods(podBaseline(probedNode(5)), podBaseline(probedNode(900)));
  assert.ok(joined && findFailingProbe(joined, probedNode(1)));
});
