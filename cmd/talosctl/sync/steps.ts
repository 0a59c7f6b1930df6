/** Turns the steps of a plan into those of a rollout. Each can be interrupted at any point. */
import { MachineService } from "$proto/machine/machine_pb.ts";
import { readDrain } from "../nodes/stop_wait.ts";
import { followUpgrade, readReleaseSnapshot } from "../nodes/upgrade_wait.ts";
import { describeEdit } from "../rollout/change.ts";
import type { Step as RolloutStep, StepWork } from "../rollout/step.ts";
import { takeoverStep } from "../rollout/takeover.ts";
import { unstage } from "../rollout/undo.ts";
import { configure } from "./configure.ts";
import {
  changeSummary,
  extensionList,
  installerFor,
  readNodeExtensions,
  wantedChanges,
} from "./extensions.ts";
import { currentArgumentPlan } from "./kernel_arguments.ts";
import { add, bootstrap, evict, remove } from "./membership.ts";
import type { NodeWork, Run } from "./nodes.ts";
import type { Step } from "./plan.ts";

/** The version of Kubernetes is missing here, because it has steps of its own for each node. */
type NodeAction = Exclude<Step["action"], "upgrade-k8s" | "downgrade-k8s" | "take-over">;

const WORK: Readonly<Record<NodeAction, (work: NodeWork) => Promise<void>>> = {
  unstage: ({ nodes, node }) => unstage({ client: () => nodes.changing(node.name) }),
  upgrade: (work) => upgrade(work, work.node.wanted!.installer!),
  configure,
  "set-extensions": reinstall,
  "set-kernel-args": reinstall,
  add,
  bootstrap,
  remove,
  evict,
};

/** Returns a step of the plan with what the rollout has to know about it. */
export function rolloutStep(run: Run, { host, action, summary }: Step): RolloutStep {
  const { nodes, facts, rollout } = run;
  if (action === "take-over" && facts.takeover) return takeoverStep(rollout, facts.takeover);
  const node = facts.nodes.find(({ name }) => name === host)!;
  const step: StepWork = {
    host,
    action,
    run(say, onTrial) {
      say(summary);
      const note = (line: string) => rollout.heartbeat.note(`${host}: ${line}`);
      const { skipWorkloadCheck = false } = rollout.options;
      const wait = { ...rollout.wait, ...rollout.limit, say, warn: note, onTrial };
      return WORK[action as NodeAction]({ nodes, node, wait, note, skipWorkloadCheck });
    },
  };
  switch (action) {
    case "configure": {
      const edit = describeEdit(node.running!.text, node.wanted!.text);
      return { ...step, kind: "configure", edit, onUndo: () => void nodes.moved.delete(host) };
    }
    case "upgrade":
    case "set-extensions":
    case "set-kernel-args":
      return { ...step, kind: "drain", stopsEtcd: true, undoArguments: "rollback" };
    case "remove":
      return { ...step, kind: "drain", stopsEtcd: true };
    case "unstage":
      return { ...step, kind: "unstage" };
    default:
      // New nodes are checked by the run itself, as far as the state of the cluster allows.
      return { ...step, kind: "membership" };
  }
}

/** Upgrades a node to the release that it runs, to apply its extensions and kernel arguments. */
async function reinstall(work: NodeWork): Promise<void> {
  const { nodes, node, note } = work;
  const client = () => nodes.client(node.name);
  // After an upgrade in this run, the plan has only predicted what the node has.
  const changes = wantedChanges(node.wanted!, await readNodeExtensions(client));
  if (changes.unavailable.length > 0) {
    note(`the node's release does not include ${extensionList(changes.unavailable)}`);
  }
  const kernel = await currentArgumentPlan(client, node.wanted!.config);
  if (changeSummary(changes) === "" && !kernel.summary) return;
  const { version } = await readReleaseSnapshot(client());
  await upgrade(work, installerFor(node.wanted!, version));
}

async function upgrade(work: NodeWork, image: string): Promise<void> {
  const { nodes, node, wait, skipWorkloadCheck } = work;
  const client = () => nodes.client(node.name);
  const look = () => readReleaseSnapshot(client());
  const before = await look();
  const request = { image, preserve: true, skipWorkloadCheck };
  await nodes.changing(node.name).unary(MachineService.method.upgrade, request, {
    timeoutMs: wait.timeoutMs,
  });
  await followUpgrade(before, { ...wait, look, staged: false, drain: () => readDrain(client()) });
}
