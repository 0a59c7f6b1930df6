/** The state of the nodes during a run, and what has become worse since its start. */
import {
  diagnose,
  type Diagnosis,
  hasQuorum,
  type NodeReport,
  observations,
} from "$lib/diagnosis/mod.ts";
import { problemId } from "$lib/problems/mod.ts";
import type { MachineStatusSpec } from "$lib/resources/mod.ts";
import { quoted } from "$lib/text/mod.ts";
import { type KubernetesNode } from "$proto/inspect/inspect_pb.ts";

export interface NodeState extends NodeReport {
  readonly name: string;
  readonly machine?: MachineStatusSpec | undefined;
  readonly listed?: KubernetesNode | undefined;
  /** Why it is unknown whether the node has a Node. */
  readonly listFault?: string | undefined;
}

/** Returns the name by which the user knows the machine of a Node. */
export function hostOfNode(node: string, states: readonly NodeState[]): string {
  return states.find(({ listed }) => listed?.name === node)?.name ?? node;
}

export function answers({ answer }: NodeReport): boolean {
  return answer !== undefined;
}

const NOT_READY = "the machine is not ready";
const NOT_REGISTERED = "the Node has not registered";
const MAX_REASONS_LENGTH = 200;

/** The conditions of a working node. Each key is the message for an unmet condition. */
const CONDITIONS: Readonly<Record<string, (state: NodeState) => unknown>> = {
  "the node is not responding": answers,
  "the etcd member is not healthy yet": (state) => !state.isControlPlane || hasQuorum(state),
  [NOT_READY]: ({ machine }) => machine?.status?.ready,
  [NOT_REGISTERED]: ({ listed }) => listed,
  "the Node is not Ready": ({ listed }) => listed?.ready,
  "the Node is cordoned": ({ listed }) => listed?.cordoned === false,
};

/**
 * Returns the first condition that a node met `before` and does not meet now. Without `before`, all
 * conditions are required.
 */
export function unmet(now: NodeState, before?: NodeState): string | undefined {
  const text = Object.entries(CONDITIONS)
    .find(([, holds]) => (!before || holds(before)) && !holds(now))?.[0];
  if (text === NOT_REGISTERED) return now.listFault ?? text;
  // The status is YAML from the node, so a worker can give it any shape.
  const conditions = now.machine?.status?.unmetConditions;
  if (text !== NOT_READY || !Array.isArray(conditions) || conditions.length === 0) return text;
  const reasons = conditions.map((condition) => condition?.reason)
    .filter((reason) => typeof reason === "string");
  return `${text}: ${quoted(reasons.join("; ").slice(0, MAX_REASONS_LENGTH))}`;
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
