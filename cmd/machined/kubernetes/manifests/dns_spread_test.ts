import assert from "node:assert/strict";
import type { KubeNode, Pod } from "$lib/kube/mod.ts";
import { type DnsFacts, planMove } from "./dns_spread.ts";

const NOW = "2026-01-02T00:00:00Z";

function pod(name: string, nodeName: string, ready = "True", metadata = {}): Pod {
  const conditions = [{ type: "Ready", status: ready }];
  return { metadata: { name, ...metadata }, spec: { nodeName }, status: { conditions } };
}

function node(
  name: string,
  { ready = "True", problem = "False", isNew = false, spec = {} } = {},
): KubeNode {
  const creationTimestamp = isNew ? NOW : "2026-01-01T00:00:00Z";
  const conditions = [{ type: "Ready", status: ready }, { type: "TalosProblem", status: problem }];
  return { metadata: { name, creationTimestamp }, spec, status: { conditions } };
}

const second = (options: Parameters<typeof node>[1]) => ({
  nodes: [node("a"), node("b", options)],
});
const TAINTS = [{ key: "gpu", effect: "NoSchedule" }];
const LOST = {
  pods: [pod("x", "a", "False"), pod("y", "a", "False")],
  nodes: [node("a", { ready: "Unknown" }), node("b")],
};
const UPDATED = { labels: { "pod-template-hash": "new" } };

const CASES: readonly [title: string, Partial<DnsFacts>, moved: string][] = [
  ["both are on one of two nodes", {}, "y"],
  ["they are listed in another order", { pods: [pod("y", "a"), pod("x", "a")] }, "y"],
  ["they are on two nodes", { pods: [pod("x", "a"), pod("y", "b")] }, ""],
  ["there is only one pod", { pods: [pod("x", "a")] }, ""],
  ["one is not ready", { pods: [pod("x", "a", "False"), pod("y", "a")] }, ""],
  [
    "a rolling update has replaced one",
    { pods: [pod("x", "a"), pod("y", "a", "True", UPDATED)] },
    "",
  ],
  ["the other node is not Ready", second({ ready: "False" }), ""],
  ["the other node is drained", second({ spec: { unschedulable: true } }), ""],
  ["the other node has a taint", second({ spec: { taints: TAINTS } }), ""],
  ["the other node has a serious problem", second({ problem: "True" }), ""],
  ["the user has tied them to their node", { template: { nodeName: "a" } }, ""],
  ["a run changes the nodes", { isLocked: true }, ""],
  ["a run has added the other node", { isLocked: true, ...second({ isNew: true }) }, "y"],
  ["their node is lost, also during a run", { ...LOST, isLocked: true }, "x,y"],
  ["no node is left", { ...LOST, nodes: LOST.nodes.slice(0, 1) }, ""],
  ["they fail on a node that is Ready", { pods: LOST.pods }, ""],
  ["only one is on a lost node", { ...LOST, pods: [pod("x", "a", "False"), pod("y", "b")] }, ""],
];

for (const [title, facts, moved] of CASES) {
  Deno.test(`planMove() moves ${moved ? `the pods ${moved}` : "no pod"} when ${title}`, () => {
    const move = planMove({
      pods: [pod("x", "a"), pod("y", "a")],
      template: {},
      nodes: [node("a"), node("b")],
      isLocked: false,
      nowMs: Date.parse(NOW),
      ...facts,
    });
    assert.equal(move?.pods.map(({ metadata }) => metadata.name).join() ?? "", moved);
  });
}
