import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { kubernetesImages, type MachineConfig } from "$lib/config/mod.ts";
import { EtcdState, NodeProblemsSchema } from "$proto/inspect/inspect_pb.ts";
import type { FolderNode } from "../folder/mod.ts";
import { makePlan, type NodeFacts, type Request } from "./plan.ts";

function configOf(name: string, version: string): MachineConfig {
  const machine = {
    type: name === "cp" ? "controlplane" : "join",
    kubelet: { image: kubernetesImages(version).kubelet },
  };
  return { machine, cluster: { controlPlane: { endpoint: "https://a:6443" } } } as MachineConfig;
}

function node(name: string, more: Partial<NodeFacts> = {}): NodeFacts {
  return {
    name,
    node: name,
    entry: { host: name } as FolderNode,
    isControlPlane: name === "cp",
    answer: create(NodeProblemsSchema, { state: { etcd: EtcdState.QUORUM } }),
    running: { text: "", config: configOf(name, "1.36.8") },
    ...more,
  };
}

function plan(nodes: NodeFacts[], more: Partial<Request> = {}, kubernetesVersion = "1.36.8") {
  const request = { selected: ["cp", "worker"], fresh: new Map(), remove: [], ...more };
  const { steps, refusals } = makePlan({ nodes, kubernetesVersion, runsEtcd: true }, request);
  return { steps: steps.map(({ summary }) => summary), refusal: refusals.join("\n") };
}

const NEWER = { kubernetes: ["1.37.3"] };
const DOWNGRADE = { downgrade: true };

Deno.test("makePlan() lowers Kubernetes before the configurations, and only with its flag", () => {
  const effects = { diff: "+a", effects: [], warnings: [], reboots: false };
  const change = { ...effects, refusal: "", isInvalid: false };
  const nodes = [node("cp", { ...NEWER, change }), node("worker", { kubernetes: ["1.36.1"] })];
  assert.match(plan(nodes).refusal, /the cluster runs 1\.37\.3; .* add --downgrade/);
  assert.deepEqual(plan(nodes, DOWNGRADE), {
    steps: [
      "downgrade from 1.37.3 to 1.36.8",
      "change the configuration",
      "upgrade from 1.36.1 to 1.36.8",
    ],
    refusal: "",
  });
});

Deno.test("makePlan() refuses a downgrade that is too far, partial, or refused by a node", () => {
  const nodes = [node("cp", NEWER), node("worker", NEWER)];
  assert.match(plan(nodes, DOWNGRADE, "1.35.4").refusal, /can only downgrade as far as 1\.36/);
  assert.match(plan(nodes, { ...DOWNGRADE, selected: ["cp"] }).refusal, /all nodes to be selected/);
  const refusing = [node("cp", { ...NEWER, downgradeRefusal: "too old" })];
  assert.match(plan(refusing, DOWNGRADE).refusal, /cp: too old/);
});
