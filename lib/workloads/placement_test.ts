import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import type { KubeClient, PodSpec, ResourceType } from "$lib/kube/mod.ts";
import { NodeEditSchema } from "$proto/cluster/cluster_pb.ts";
import { admits, edited, predictPlacement, roomFor } from "./placement.ts";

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

/** Returns a volume that only `host` has. */
function localVolume(claim: string, host: string, phase = "Bound"): object {
  const matchExpressions = [{ key: "host", operator: "In", values: [host] }];
  const nodeAffinity = { required: { nodeSelectorTerms: [{ matchExpressions }] } };
  const claimRef = { namespace: "shop", name: claim };
  return { metadata: { name: claim }, spec: { claimRef, nodeAffinity }, status: { phase } };
}

const TAINT = { taints: ["a=:NoSchedule"] };

/** Returns which pods of the StatefulSet `db` lose their node if `w1` changes and `w2` doesn't. */
async function strandedPods(spec: object, volumes: object[], edit: object = TAINT) {
  const volumeClaimTemplates = [{ metadata: { name: "data" } }];
  const lists: Record<string, object[]> = {
    nodes: ["w1", "w2"].map((name) => ({ metadata: { name, labels: { host: name } } })),
    statefulsets: [{
      metadata: { namespace: "shop", name: "db" },
      spec: { replicas: 1, template: {}, volumeClaimTemplates, ...spec },
    }],
    persistentvolumes: volumes,
  };
  const list = ({ plural }: ResourceType) =>
    Promise.resolve({ metadata: {}, items: lists[plural] ?? [] });
  const edits = [create(NodeEditSchema, { node: "w1", ...edit })];
  const [effect] = await predictPlacement({ list } as unknown as KubeClient, edits, {});
  if (!effect?.stranded) return "none";
  return effect.partly ? "some" : "all";
}

Deno.test("predictPlacement() strands a replica whose volume is on the changed node", async () => {
  const first = localVolume("data-db-0", "w1");
  assert.equal(await strandedPods({}, [first]), "all");
  assert.equal(await strandedPods({}, [first], { labels: ["host"] }), "all");
  assert.equal(
    await strandedPods({ replicas: 2 }, [first, localVolume("data-db-1", "w2")]),
    "some",
  );
  assert.equal(
    await strandedPods({ ordinals: { start: 5 } }, [localVolume("data-db-5", "w1")]),
    "all",
  );
});

Deno.test("predictPlacement() strands all pods that share a volume on the changed node", async () => {
  const template = { spec: { volumes: [{ persistentVolumeClaim: { claimName: "files-1" } }] } };
  assert.equal(
    await strandedPods({ replicas: 2, template }, [localVolume("files-1", "w1")]),
    "all",
  );
  assert.equal(await strandedPods({ template }, [localVolume("files-2", "w1")]), "none");
});

Deno.test("predictPlacement() ignores volumes that no pod would lose", async () => {
  const volumes = [
    localVolume("data-db-0", "w2"),
    localVolume("data-db-0", "gone"),
    localVolume("data-db-0", "w1", "Released"),
    localVolume("data-db-1", "w1"),
  ];
  for (const volume of volumes) assert.equal(await strandedPods({}, [volume]), "none");
  const template = { spec: { tolerations: [{ operator: "Exists" }] } };
  assert.equal(await strandedPods({ template }, [localVolume("data-db-0", "w1")]), "none");
});
