/** The state of the nodes during a run, and what has become worse since its start. */
import { durationMs } from "@bufbuild/protobuf/wkt";
import { problemId } from "$lib/problems/mod.ts";
import type { MachineStatusSpec } from "$lib/resources/mod.ts";
import { type KubernetesNode } from "$proto/inspect/inspect_pb.ts";
import type { Client } from "../client/client.ts";
import { failureOf } from "../client/errors.ts";
import { withoutForeignAddresses } from "../nodes/claims.ts";
import { diagnose, type Diagnosis } from "../output/diagnosis.ts";
import { hasQuorum } from "../output/etcd_clusters.ts";
import { kubernetesNodeOf, type NodeReport, observations } from "../output/evidence.ts";
import { ask } from "../reports.ts";
import { readMachineStatus } from "../stop_wait.ts";

export { hasQuorum };

export interface Member {
  /** As the user calls it. */
  readonly name: string;
  readonly address: string;
  readonly isControlPlane: boolean;
  /** Each client collects its own failures. */
  client(): Client;
}

export interface NodeState extends NodeReport {
  readonly name: string;
  readonly machine?: MachineStatusSpec | undefined;
  readonly listed?: KubernetesNode | undefined;
}

export async function readStates(members: readonly Member[]): Promise<NodeState[]> {
  const failed = (error: unknown) => ({ error: failureOf("", error).reason, isOld: false });
  const states = await Promise.all(members.map(async ({ client, address: node, ...member }) => {
    const [report, status] = await Promise.all([
      ask(client(), node, { members: true }).catch(failed),
      readMachineStatus(client()).then((machine) => ({ machine }), failed),
    ]);
    client().signal.throwIfAborted();
    // An endpoint of v0.2.0 refuses the first call for all nodes, also for those that are down.
    return { ...member, ...report, ...("machine" in status || report.isOld) && status, node };
  }));
  return withoutForeignAddresses<NodeState>(states)
    .map((state) => ({ ...state, listed: kubernetesNodeOf(state, states) }));
}

export function answers({ answer, isOld = false }: NodeReport): boolean {
  return answer !== undefined || isOld;
}

/** Time since the kubelet has reached Kubernetes. NaN, which fails each comparison, if unknown. */
export function heartbeatMs({ listed }: NodeState): number {
  return listed?.heartbeatAge ? durationMs(listed.heartbeatAge) : NaN;
}

/** Returns what a node is busy with. A boot does not count, because a broken node never ends it. */
export function activity({ answer, machine }: NodeState): string | undefined {
  if (answer?.state?.trial) return `has a ${answer.state.trial} on trial`;
  const isIdle = !machine || ["running", "booting", "maintenance"].includes(machine.stage);
  return isIdle ? undefined : `is ${machine.stage}`;
}

/**
 * Returns why a control plane must wait for another one. A member without a quorum may always be
 * changed, because the cluster loses nothing by that.
 *
 * @param stops whether the change stops its etcd member
 */
export function turnFault(
  name: string,
  stops: boolean,
  states: readonly NodeState[],
): string | undefined {
  if (!states.some((one) => one.name === name && hasQuorum(one))) return undefined;
  for (const other of states.filter((one) => one.isControlPlane && one.name !== name)) {
    const fault = activity(other) ?? (stops && !other.isOld && !hasQuorum(other) && "is down");
    if (fault) return `the control plane ${other.name} ${fault}`;
  }
  return undefined;
}

const CONDITIONS: Readonly<Record<string, (state: NodeState) => unknown>> = {
  "the node to answer": answers,
  "its etcd member": (state) => !state.isControlPlane || hasQuorum(state),
  "its services and static pods": ({ machine }) => machine?.status?.ready,
  "the Node to register": ({ listed }) => listed,
  "the Node to be Ready": ({ listed }) => listed?.ready,
  "the Node to be uncordoned": ({ listed }) => listed?.cordoned === false,
};

/** Returns the first condition that a node has met `before`, or any, and does not meet now. */
export function unmet(now: NodeState, before?: NodeState): string | undefined {
  return Object.entries(CONDITIONS)
    .find(([, holds]) => (!before || holds(before)) && !holds(now))?.[0];
}

/** Returns the causes that are not minor, and that their nodes did not have `before`. */
export function newProblems(before: readonly NodeState[], now: readonly NodeState[]): Diagnosis {
  const known = before.flatMap((state) => observations(state, before));
  const wasSilent = (node: string) => !before.some((one) => one.node === node && one.answer);
  const { nodes, causes } = diagnose(
    // The code for a silent node changes with the evidence. v0.2.0 did not tell its problems.
    now.filter(({ node, answer }) =>
      answer ? !before.some((one) => one.node === node && one.isOld) : !wasSilent(node)
    ),
    Date.now(),
  );
  const added = causes.filter(({ minor }) => !minor).map((cause) => {
    const same = known.filter((one) => problemId(one) === problemId(cause));
    // A node that joins also gets the problems that the whole cluster has.
    const isNew = (node: string) => !same.some((one) => one.node === node || wasSilent(node));
    return { ...cause, nodes: cause.nodes.filter(isNew) };
  });
  return { nodes, causes: added.filter(({ nodes }) => nodes.length > 0) };
}
