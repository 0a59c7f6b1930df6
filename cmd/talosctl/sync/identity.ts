/**
 * Decides which machine belongs at each address, and notices when another one responds there, as
 * happens when DHCP reuses an address. It has no side effects.
 *
 * A hostile worker can claim any name. So a name only ever keeps a change away from a machine, and
 * never replaces the checks of certificates and fingerprints.
 */
import { isExpectedNode } from "$lib/access/mod.ts";
import { isNamed, isTalos, kubernetesNodeOf, listedMembers } from "$lib/diagnosis/mod.ts";
import type { NodeState } from "$lib/rollout/state.ts";

export interface Identified extends NodeState {
  /** The Node name that requests for this node carry. Undefined if nothing says what it is. */
  readonly nodeName?: string | undefined;
  /** The name of another machine that responds at its address. The node then has no `answer`. */
  readonly otherMachine?: string;
}

/** The Node name that each host's configuration sets, or undefined if it sets none. */
export type ConfiguredNames = ReadonlyMap<string, string | undefined>;

/**
 * Identifies a node of the folder, and finds its Node.
 *
 * @param cluster the states of all nodes of the folder
 * @param remove the values of `--remove`
 */
export function identifyEntry(
  state: NodeState,
  cluster: readonly NodeState[],
  names: ConfiguredNames,
  remove: readonly string[],
): Identified {
  const host = state.name;
  const configured = names.get(host);
  const ownName = configured ?? host.toLowerCase();
  const belongsElsewhere = (name: string) =>
    !isExpectedNode(name, ownName) &&
    [...names].some(([other, theirs]) => isExpectedNode(name, theirs ?? other.toLowerCase()));

  const nodes = listedMembers(cluster)?.nodes ?? [];
  const found = kubernetesNodeOf(state, cluster);
  const byAddress = found && !belongsElsewhere(found.name) ? found : undefined;
  const byName = nodes.find(({ name }) => name === ownName) ??
    nodes.find(({ name }) => isExpectedNode(name, ownName));
  const listed = byName ?? byAddress;

  const seen = reportedName(state, cluster);
  const isRemoved = remove.some((given) => [host, state.node, listed?.name].includes(given));
  const expected = isRemoved ? configured ?? listed?.name : configured;
  if (seen === undefined) return { ...state, listed, nodeName: expected };

  const isExpected = expected === undefined || isExpectedNode(seen, expected);
  // A machine with an unknown name is being renamed. That's never a reason to erase it.
  if (belongsElsewhere(seen) || isRemoved && !isExpected) {
    return { ...displaced(state, expected ?? ownName, seen), listed: byName };
  }
  if (!isExpected) return { ...state, listed: byAddress, nodeName: seen };
  const ofMachine = byAddress?.name === seen ? byAddress : listed;
  return { ...state, listed: ofMachine, nodeName: expected };
}

/** Identifies a node that only Kubernetes or etcd lists. `state.name` is its name there. */
export function identifyStray(state: NodeState, cluster: readonly NodeState[]): Identified {
  const listed = listedMembers(cluster)?.nodes.find(({ name }) => name === state.name);
  const nodeName = state.name.toLowerCase();
  const seen = reportedName(state, cluster) ?? nodeName;
  // Only an etcd member's name can lack the domain. Two Nodes with similar names are two nodes.
  const isExpected = listed ? seen === nodeName : isExpectedNode(seen, nodeName);
  if (isExpected) return { ...state, listed, nodeName };
  return { ...displaced(state, nodeName, seen), listed };
}

/** Returns the Node name of the machine that has responded, or undefined if none is known. */
function reportedName(state: NodeState, cluster: readonly NodeState[]): string | undefined {
  const { answer } = state;
  if (!answer || !isTalos(state)) return answer?.state?.nodeName || undefined;
  // Talos only tells us its hostname.
  const listed = listedMembers(cluster)?.nodes.find((node) => isNamed(node, answer));
  return listed?.name ?? (answer.hostname.toLowerCase() || undefined);
}

/** Returns the state of a node at whose address `otherMachine` has responded. */
function displaced(state: NodeState, nodeName: string, otherMachine: string): Identified {
  const { name, node, isControlPlane = false } = state;
  const error = `the machine at ${node} is ${otherMachine}, not ${nodeName}`;
  return { name, node, isControlPlane, nodeName, otherMachine, error };
}
