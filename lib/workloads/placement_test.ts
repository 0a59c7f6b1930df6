import assert from "node:assert/strict";
import type { PodSpec } from "$lib/kube/mod.ts";
import { admits, edited, roomFor } from "./placement.ts";

const NODE = { name: "w1", labels: { disk: "ssd" }, taints: [] };

function requires(key: string, operator: string, ...values: string[]): PodSpec {
  const nodeSelectorTerms = [{ matchExpressions: [{ key, operator, values }] }];
  const nodeAffinity = { requiredDuringSchedulingIgnoredDuringExecution: { nodeSelectorTerms } };
  return { affinity: { nodeAffinity } };
}

const CASES: readonly [labels: string[], taints: string[], PodSpec, boolean][] = [
  [[], ["gpu=:NoSchedule"], {}, false],
  [[], ["gpu=:PreferNoSchedule"], {}, true],
  [[], ["gpu=:NoSchedule"], { nodeName: "w1" }, true],
  [[], ["gpu=:NoExecute"], { nodeName: "w1" }, false],
  [[], ["gpu=a:NoExecute"], { tolerations: [{ operator: "Exists" }] }, true],
  [[], ["gpu=a:NoExecute"], { tolerations: [{ key: "gpu", value: "b" }] }, false],
  [
    [],
    ["gpu=a:NoExecute"],
    { tolerations: [{ key: "gpu", value: "a", effect: "NoSchedule" }] },
    false,
  ],
  [["disk"], [], { nodeSelector: { disk: "ssd" } }, false],
  [["disk=hdd"], [], requires("disk", "In", "ssd"), false],
  [["disk"], [], requires("disk", "NotIn", "hdd"), true],
  [["cores=8"], [], requires("cores", "Gt", "4"), true],
];

for (const [labels, taints, spec, isAdmitted] of CASES) {
  Deno.test(`admits() is ${isAdmitted} for ${JSON.stringify(spec)} after ${labels}${taints}`, () => {
    assert.equal(admits(edited(NODE, { labels, taints }), spec), isAdmitted);
  });
}

Deno.test("roomFor() counts the zones for pods that avoid each other", () => {
  const labels = { app: "db" };
  const rule = { topologyKey: "zone", labelSelector: { matchLabels: labels } };
  const podAntiAffinity = { requiredDuringSchedulingIgnoredDuringExecution: [rule] };
  const template = { metadata: { labels }, spec: { affinity: { podAntiAffinity } } };
  const room = (...zones: string[]) =>
    roomFor(template, zones.map((zone) => edited(NODE, { labels: [zone], taints: [] })));
  assert.deepEqual([room("zone=a", "zone=b"), room("zone=a", "zone=a"), room("zone=a", "zone")], [
    2,
    1,
    Infinity,
  ]);
});
