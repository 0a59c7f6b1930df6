/** The state of the nodes during a run, and what has become worse since its start. */
import { durationMs } from "@bufbuild/protobuf/wkt";
import { withoutForeignAddresses } from "$lib/diagnosis/claims.ts";
import { diagnose, type Diagnosis } from "$lib/diagnosis/diagnose.ts";
import { hasQuorum } from "$lib/diagnosis/etcd_clusters.ts";
import { kubernetesNodeOf, type NodeReport, observations } from "$lib/diagnosis/evidence.ts";
import { problemId } from "$lib/problems/mod.ts";
import type { MachineStatusSpec } from "$lib/resources/mod.ts";
import { type KubernetesNode } from "$proto/inspect/inspect_pb.ts";
import type { Client } from "../client/client.ts";
import { failureOf } from "../client/errors.ts";
import { ask } from "../nodes/reports.ts";
import { readMachineStatus } from "../nodes/stop_wait.ts";

export interface Member {
  /** The name by which the user knows the node. */
  readonly name: string;
  readonly address: string;
  readonly isControlPlane: boolean;
  /** Returns a new client, because each client collects its own failures. */
  client(): Client;
}

export interface NodeState extends NodeReport {
  readonly name: string;
  readonly machine?: MachineStatusSpec | undefined;
  readonly listed?: KubernetesNode | undefined;
}

/** How long to wait for a node that may be rebooting. */
export const RETURN_MS = 3 * 60_000;

/** @param probed the names of the members that first run their probes */
export async function readStates(
  members: readonly Member[],
  probed: readonly string[] = [],
): Promise<NodeState[]> {
  const failed = (error: unknown) => ({ error: failureOf("", error).reason });
  const states = await Promise.all(members.map(async ({ client, address: node, ...member }) => {
    const [report, machine] = await Promise.all([
      ask(client(), node, { members: true, probes: probed.includes(member.name) }).catch(failed),
      readMachineStatus(client()).catch(() => undefined),
    ]);
    client().signal.throwIfAborted();
    return { ...member, ...report, machine, node };
  }));
  return withoutForeignAddresses<NodeState>(states)
    .map((state) => ({ ...state, listed: kubernetesNodeOf(state, states) }));
}

/** Returns the name by which the user knows the machine of a Node. */
export function hostOfNode(node: string, states: readonly NodeState[]): string {
  return states.find(({ listed }) => listed?.name === node)?.name ?? node;
}

export function answers({ answer }: NodeReport): boolean {
  return answer !== undefined;
}

/**
 * Returns the time since the kubelet last reached Kubernetes. If that is unknown, it returns NaN,
 * for which every comparison is false.
 */
export function heartbeatMs({ listed }: NodeState): number {
  return listed?.heartbeatAge ? durationMs(listed.heartbeatAge) : NaN;
}

/**
 * Returns what a node is busy with, if anything. Booting does not count, because a broken node
 * never finishes it.
 */
export function activity({ answer, machine }: NodeState): string | undefined {
  if (answer?.state?.trial) return `has a ${answer.state.trial} on trial`;
  const isIdle = !machine || ["running", "booting", "maintenance"].includes(machine.stage);
  return isIdle ? undefined : `is ${machine.stage}`;
}

/**
 * Returns why a control plane must wait for another one before it is changed. A member without a
 * quorum may always be changed, because the cluster loses nothing by that.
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
    const fault = activity(other) ?? (stops && !hasQuorum(other) && "is down");
    if (fault) return `the control plane ${other.name} ${fault}`;
  }
  return undefined;
}

/** The conditions of a working node. Each key is the message for an unmet condition. */
const CONDITIONS: Readonly<Record<string, (state: NodeState) => unknown>> = {
  "the node does not answer": answers,
  "its etcd member does not work yet": (state) => !state.isControlPlane || hasQuorum(state),
  "its services and static pods are not ready": ({ machine }) => machine?.status?.ready,
  "the Node has not registered": ({ listed }) => listed,
  "the Node is not Ready": ({ listed }) => listed?.ready,
  "the Node is cordoned": ({ listed }) => listed?.cordoned === false,
};

/**
 * Returns the first condition that a node met `before` and does not meet now. Without `before`, all
 * conditions are required.
 */
export function unmet(now: NodeState, before?: NodeState): string | undefined {
  return Object.entries(CONDITIONS)
    .find(([, holds]) => (!before || holds(before)) && !holds(now))?.[0];
}

/**
 * Returns the root causes that are not minor, and that their nodes did not have `before`. They name
 * the nodes as the user does.
 */
export function newProblems(before: readonly NodeState[], now: readonly NodeState[]): Diagnosis {
  const known = before.flatMap((state) => observations(state, before));
  const wasSilent = (node: string) => !before.some((one) => one.node === node && one.answer);
  const { nodes, causes } = diagnose(
    // Skip nodes that were already silent, because their problem code changes with the evidence.
    now.filter(({ node, answer }) => answer || !wasSilent(node)),
    Date.now(),
  );
  const added = causes.filter(({ minor }) => !minor).map((cause) => {
    const same = known.filter((one) => problemId(one) === problemId(cause));
    // A node that has just joined shares the problems of the whole cluster, which are not new.
    const isNew = (node: string) => !same.some((one) => one.node === node || wasSilent(node));
    return { ...cause, nodes: cause.nodes.filter(isNew) };
  });
  const hostOf = (address: string) => now.find(({ node }) => node === address)?.name ?? address;
  const named = <T extends { readonly nodes: readonly string[] }>(one: T): T => (
    { ...one, nodes: one.nodes.map(hostOf) }
  );
  return {
    nodes: nodes.map((one) => ({ ...one, node: hostOf(one.node) })),
    causes: added.filter(({ nodes }) => nodes.length > 0)
      .map((cause) => ({ ...named(cause), consequences: cause.consequences.map(named) })),
  };
}
