/** The input of talosctl's preflight checks. */
import { type MachineConfig, type PreflightResult, refusal, warning } from "$lib/config/mod.ts";
import type { PortTarget } from "$lib/rollout/ports.ts";
import type { NodeState } from "$lib/rollout/state.ts";
import { limitedList } from "$lib/text/mod.ts";
import type { ClusterCalls } from "../rollout/cluster.ts";

/** A node that gets a configuration. Both are in the translated form that the node runs. */
export interface ChangedNode {
  readonly name: string;
  /** Undefined if the node has no configuration yet, or it cannot be read. */
  readonly before?: MachineConfig | undefined;
  readonly after: MachineConfig;
}

/** A cluster member. `after` is undefined if the change leaves it alone. */
export interface ClusterNode extends Omit<ChangedNode, "after"> {
  readonly state: NodeState;
  readonly after?: MachineConfig | undefined;
}

export interface Change {
  readonly nodes: readonly ChangedNode[];
  /** Whether the user has waived the automatic trial, which turns most refusals into warnings. */
  readonly isLenient: boolean;
  /** Returns all members. The first call can take seconds, so a check looks at `nodes` first. */
  members(): Promise<readonly ClusterNode[]>;
  /** Like `members()`, but unchanged members that respond also have `before`. */
  membersWithConfigs(): Promise<readonly ClusterNode[]>;
  readonly calls: Pick<ClusterCalls, "placement" | "ports">;
  /** Lets a member connect to the targets, and returns those that respond. */
  openPorts(from: NodeState, targets: readonly PortTarget[]): Promise<PortTarget[]>;
}

/** If a check throws, the user gets a warning and the change continues. */
export type Check = (change: Change) => PreflightResult[] | Promise<PreflightResult[]>;

/** @throws {Error} if Kubernetes has not listed its Nodes */
export async function listedMembers(change: Change): Promise<readonly ClusterNode[]> {
  const members = await change.members();
  const fault = members[0]?.state.listFault;
  if (fault !== undefined) throw new Error(fault);
  return members;
}

export function needsForce(text: string, isLenient = false): PreflightResult {
  if (isLenient) return warning(text);
  return refusal(`${text}; if that is intended, add --force`, "force", [text]);
}

/** How many nodes, workloads or networks a message names. */
export const MAX_NAMED = 5;

export function nameList(nodes: readonly { readonly name: string }[]): string {
  return limitedList(nodes.map(({ name }) => name), MAX_NAMED);
}
