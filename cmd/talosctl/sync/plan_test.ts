import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { newProblems } from "$lib/rollout/state.ts";
import { EtcdState, KubernetesNodeSchema, NodeProblemsSchema } from "$proto/inspect/inspect_pb.ts";
import type { FolderNode, Rendered } from "../folder/mod.ts";
import { type Facts, makePlan, type NodeFacts, planLines } from "./plan.ts";
import { batches } from "./run.ts";
import { turnFault } from "../rollout/state.ts";

function answer(etcd: EtcdState, trial = "", ...codes: string[]) {
  const problems = codes.map((code) => ({ code, confirmed: true }));
  return { answer: create(NodeProblemsSchema, { state: { etcd, trial }, problems }) };
}

const listed = (seconds: bigint) => (
  { listed: create(KubernetesNodeSchema, { ready: true, heartbeatAge: { seconds } }) }
);

/** Returns a node that does not answer. It is a control plane if its name begins with "c". */
function silent(name: string, more: Partial<NodeFacts> = {}): NodeFacts {
  const entry = { host: name } as FolderNode;
  return { name, node: name, entry, isControlPlane: name.startsWith("c"), ...more };
}

function node(name: string, more: Partial<NodeFacts> = {}): NodeFacts {
  const etcd = name.startsWith("c") ? EtcdState.QUORUM : EtcdState.UNSPECIFIED;
  const running = { config: { machine: {} } } as NonNullable<NodeFacts["running"]>;
  return silent(name, { ...answer(etcd), ...listed(1n), running, ...more });
}

const DOWN = { error: "no route", ...listed(100n) };
const BLANK = { fingerprint: "key" };
const change = {
  diff: "+a",
  effects: [],
  warnings: [],
  reboots: false,
  refusal: "",
  isInvalid: false,
};
const OUTDATED = {
  release: { version: "v0.3.0", slot: "A", state: "permanent", message: "", bootId: "" },
  wanted: { installer: "example.com/installer:v0.4.0", config: { machine: {} } } as Rendered,
} as const;

function plan(
  nodes: NodeFacts[],
  more: Partial<Facts> & { remove?: string[]; fresh?: string[] } = {},
) {
  const { remove = [], fresh = nodes.filter((one) => one.fingerprint).map(({ name }) => name) } =
    more;
  const made = makePlan({ nodes, runsEtcd: true, kubernetesVersion: "1.36.2", ...more }, {
    selected: nodes.flatMap(({ entry }) => entry?.host ?? []),
    fresh: new Map(fresh.map((name) => [name, ""])),
    remove,
  });
  const order = made.steps.map(({ action, host }) => `${action} ${host}`).join(", ");
  return { ...made, order, refusal: made.refusals.join(), text: planLines(made).join("\n") };
}

Deno.test("makePlan() orders releases, configurations, new machines, Kubernetes and removals", () => {
  const nodes = ["c1", "w1", "w2"].map((name) =>
    node(name, { change, ...OUTDATED, kubernetes: ["1.36.0"] })
  );
  const { order, text } = plan([...nodes, node("c2"), silent("c3", BLANK)], { remove: ["c2"] });
  assert.equal(
    order,
    "upgrade w1, upgrade c1, upgrade w2, configure w1, configure c1, configure w2, add c3, " +
      "upgrade-k8s Kubernetes, remove c2",
  );
  assert.equal(text.match(/same changes as on w1/g)?.length, 2);
});

Deno.test("makePlan() refuses a control plane that is down, unless it is removed or repaired first", () => {
  const others = [node("c1", { change }), node("w1", { change })];
  const nodes = [...others, silent("c2", DOWN)];
  assert.match(plan(nodes).refusal, /^c2: the control plane node is down: no route/);
  const removal = plan(nodes, { remove: ["c2"] });
  assert.deepEqual([removal.refusal, removal.order], ["", "evict c2, configure w1, configure c1"]);
  const repair = plan([...others, node("c2", { change, ...answer(EtcdState.NO_QUORUM) })]);
  assert.deepEqual([repair.refusal, repair.steps[0]?.host], ["", "c2"]);
  assert.deepEqual(plan([...others, silent("w2", DOWN)]).skipped, ["w2: no route"]);
});

Deno.test("makePlan() bootstraps only if nothing points to an earlier cluster", () => {
  const first = silent("c1", BLANK);
  const runsEtcd = false;
  assert.equal(
    plan([silent("w1", BLANK), first], { runsEtcd }).order,
    "add c1, bootstrap c1, add w1",
  );
  const withheld = [
    plan([first], { runsEtcd, backup: "b" }),
    plan([first, node("w1", { wasInCluster: true })], { runsEtcd }),
    plan([first, silent("w1", DOWN)], { runsEtcd }),
    plan([first, silent("c2", DOWN)], { runsEtcd }),
  ];
  for (const { order } of withheld) assert.equal(order, "add c1");
  assert.match(withheld[0]!.text, /backup restore/);
});

Deno.test("makePlan() replaces an erased machine once, and never one whose kubelet runs", () => {
  const both = { remove: ["c2"], fresh: ["c2"] };
  const erased = [node("c1"), silent("c2", { ...DOWN, ...BLANK })];
  assert.match(plan(erased).refusal, /add --remove c2/);
  assert.equal(plan(erased, both).order, "evict c2, add c2");
  assert.equal(plan([node("c1"), node("c2")], both).order, "");
  const impostor = silent("c2", { ...BLANK, ...listed(3n) });
  assert.match(plan([node("c1"), impostor], both).refusal, /kubelet is still running/);
  assert.match(plan([node("c1")], { remove: ["c1"] }).refusal, /no other control plane/);
});

Deno.test("makePlan() blames the folder in one line only if no node has its certificate", () => {
  const foreign = (name: string) => silent(name, { error: "invalid peer certificate" });
  const { refusals } = plan(["c1", "c2", "w1"].map(foreign), { runsEtcd: false });
  assert.equal(refusals.length, 1);
  assert.match(refusals.join(), /^The cluster folder or its secrets are wrong/);
  assert.match(plan([node("c1"), foreign("w1"), foreign("w2")]).refusal, /^w1: .*--new w1=/);
  const outdated = ["c1", "c2"].map((name) => node(name, { otherSecrets: ["etcdCa"] }));
  assert.match(
    plan(outdated).refusal,
    /^c1, c2: the deployed secrets differ from those in the cluster folder \(etcdCa\);/,
  );
});

Deno.test("makePlan() refuses old secrets, and what the wanted release refuses", () => {
  assert.match(plan([node("c1", { otherSecrets: ["etcdCa"] })]).refusal, /etcdCa.*rotate-ca/);
  const invalid = { change: { ...change, isInvalid: true, refusal: "unknown key" } };
  assert.equal(plan([node("c1", invalid)]).refusal, "c1: unknown key");
  const later = plan([node("c1", { ...invalid, ...OUTDATED })]);
  assert.equal(later.refusal, "");
  assert.match(later.text, /validated after the upgrade/);
});

Deno.test("makePlan() only reports a trial, and a node that the folder lacks", () => {
  const { order, text } = plan([
    node("c1", answer(EtcdState.QUORUM, "release")),
    node("w1", { entry: undefined }),
  ]);
  assert.equal(order, "");
  assert.match(text, /^c1 has a release on trial.*\nw1 .* is not in the cluster folder/);
});

Deno.test("batches() joins only workers, and not the first one", () => {
  const workers = ["w1", "w2", "w3", "w4"];
  const { steps } = plan(["c1", "c2", ...workers].map((name) => node(name, { change })));
  const hosts = batches(steps, workers, 2).map((batch) => batch.map(({ host }) => host).join());
  assert.deepEqual(hosts, ["w1", "c1", "c2", "w2,w3", "w4"]);
});

Deno.test("turnFault() lets no control plane stop while another one is down or on trial", () => {
  const states = [node("c1"), silent("c2", DOWN)];
  assert.equal(turnFault("c1", true, states), "control plane node c2 is down");
  assert.equal(turnFault("c1", false, states), undefined);
  const onTrial = node("c2", answer(EtcdState.QUORUM, "configuration"));
  assert.match(turnFault("c1", false, [node("c1"), onTrial])!, /on trial/);
});

Deno.test("newProblems() returns those of any node that it did not have before", () => {
  const sick = (name: string) => node(name, answer(0, "", "node.pressure"));
  const before = [sick("w1"), node("w2"), node("w3"), silent("w4", DOWN)];
  const { causes } = newProblems(before, [sick("w1"), sick("w2"), silent("w3", DOWN), before[3]!]);
  const found = causes.map(({ code, nodes }) => `${code} ${nodes}`).sort();
  assert.deepEqual(found, ["node.pressure w2", "node.unreachable w3"]);
});

function inCluster(name: string, etcdCluster: object): NodeFacts {
  const state = { etcd: EtcdState.QUORUM, etcdCluster };
  return node(name, { answer: create(NodeProblemsSchema, { state }) });
}

Deno.test("makePlan() refuses control planes that are in different etcd clusters", () => {
  const old = inCluster("c2", { id: "1" });
  const restored = inCluster("c1", { id: "2", restoreRevision: 9n, replaced: ["1"] });
  assert.equal(plan([inCluster("c1", { id: "1" }), old]).refusal, "");
  assert.match(plan([restored, old]).refusal, /^c2: etcd was restored .*-n c2 etcd rejoin"$/);
  assert.match(
    plan([inCluster("c1", { id: "3" }), old]).refusal,
    /2 cluster IDs: c1 in cluster 3; c2 in cluster 1/,
  );
});

Deno.test("makePlan() names the recovery only when the quorum is lost", () => {
  const survivor = node("c1", answer(EtcdState.NO_QUORUM));
  assert.match(plan([survivor, silent("c2", DOWN)]).refusal, /permanently lost.*etcd recover"$/);
  assert.doesNotMatch(plan([node("c1"), silent("c2", DOWN)]).refusal, /recover/);
});

Deno.test("newProblems() reports a control plane that has entered another etcd cluster", () => {
  const before = [inCluster("c1", { id: "1" }), inCluster("c2", { id: "1" })];
  const { causes } = newProblems(before, [before[0]!, inCluster("c2", { id: "2" })]);
  assert.deepEqual(causes.map(({ code }) => code), ["etcd.split"]);
});

Deno.test("makePlan() shows the extensions and kernel arguments of a new machine", () => {
  const install = { extensions: [{ image: "i915" }], extraKernelArgs: ["quiet"] };
  const wanted = { config: { machine: { install }, cluster: {} } } as unknown as Rendered;
  const { text } = plan([node("c1"), silent("w1", { ...BLANK, wanted })]);
  assert.match(text, /^1\. w1: .*\n +extensions: i915\n +kernel arguments: quiet\n.*reboot$/);
});

Deno.test("makePlan() takes over Talos' add-ons before it changes a configuration", () => {
  const changes = ["coredns: changes the image from a to b"];
  const takeover = { names: ["kube-proxy", "coredns"], interrupted: false, changes };
  const nodes = [node("c1", { change }), node("w1")];
  const { order, text } = plan(nodes, { takeover });
  assert.equal(order, "take-over add-ons, configure c1");
  assert.match(text, /^1\. add-ons: take over kube-proxy, coredns from Talos\n/);
  assert.match(text, /\n +coredns: changes the image from a to b\n/);
  const facts = { nodes, runsEtcd: true, kubernetesVersion: "1.36.2", takeover };
  const filtered = makePlan(facts, { selected: ["w1"], fresh: new Map(), remove: [] });
  assert.deepEqual(filtered.steps, []);
  assert.match(filtered.pending.join(), /without --nodes-filter will take over/);
});

Deno.test("makePlan() advises removing a member before powering it off if quorum needs it", () => {
  const deaf = silent("c2", { error: "no route", ...listed(1n), memberId: 2n });
  const first = node("c1", { memberId: 1n });
  const third = node("c3", { memberId: 3n });
  const refusals = (nodes: NodeFacts[]) =>
    makePlan({ nodes, runsEtcd: true, kubernetesVersion: "1.36.2" }, {
      selected: [],
      fresh: new Map(),
      remove: ["c2"],
    }).refusals.join();
  assert.match(
    refusals([first, deaf]),
    /remove-member NAME", and only if that succeeds, power off/,
  );
  assert.match(refusals([first, deaf, third]), /still running; power off the machine$/);
});

Deno.test("makePlan() doesn't count a node as up to date if it cannot be upgraded", () => {
  const { pending } = plan([node("c1", { wanted: OUTDATED.wanted })]);
  assert.match(pending.join(), /c1 will stay at .*not running a release installed on disk/);
});
