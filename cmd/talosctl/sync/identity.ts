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
import type { KubernetesNode } from "$proto/inspect/inspect_pb.ts";

export interface Identified extends NodeState {
  /** The Node name that requests for this node carry. Undefined if nothing says what it is. */
  readonly nodeName?: string | undefined;
  /** The name of another machine that responds at its address. The node then has no `answer`. */
  readonly otherMachine?: string;
  /** Another Node than `listed` that the entry's host could also mean. */
  readonly rivalNode?: string | undefined;
  /** Whether only an address links the entry to a machine, so that a mix-up goes unnoticed. */
  readonly isAnonymous?: boolean;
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
  const entry = describeEntry(state.name, names, cluster);
  const { namedNode, isAnonymous } = entry;
  const seen = reportedName(state, cluster);
  const isRemoved = remove.some((given) =>
    [entry.host, state.node, namedNode?.name].includes(given)
  );
  if (seen !== undefined && isOtherMachine(seen, entry, isRemoved)) {
    return { ...displaced(state, namedNode?.name ?? entry.ownName, seen), listed: namedNode };
  }

  const listed = findNode(entry, state, seen, cluster);
  const isNodeRemoved = listed !== undefined && (isRemoved || remove.includes(listed.name));
  const removedNode = isNodeRemoved ? listed.name : undefined;
  const { configured } = entry;
  const nodeName = configured === undefined ? removedNode : nameBeforeRename(configured, seen);
  const rivalNode = findRival(entry, state.node, listed)?.name;
  return { ...state, listed, nodeName, rivalNode, isAnonymous };
}

/** The names and Nodes of a folder entry. They don't depend on which machine responds. */
interface Entry {
  readonly host: string;
  /** The Node name that its configuration sets. */
  readonly configured: string | undefined;
  /** The configured name, or else the host in lowercase. */
  readonly ownName: string;
  /** The hosts and the configured names of all other entries. */
  readonly otherNames: readonly string[];
  /** The Nodes that aren't named after another entry. */
  readonly candidates: readonly KubernetesNode[];
  /** The Node that is named after this entry. */
  readonly namedNode: KubernetesNode | undefined;
  readonly isAnonymous: boolean;
}

function describeEntry(host: string, names: ConfiguredNames, cluster: readonly NodeState[]): Entry {
  const configured = names.get(host);
  const ownName = configured ?? host.toLowerCase();
  const otherNames = namesOfOthers(host, names);
  const candidates = (listedMembers(cluster)?.nodes ?? [])
    .filter(({ name }) => !belongsElsewhere(name, { ownName, otherNames }));
  const namedNode = nodeCalled(ownName, candidates) ?? nodeCalled(host.toLowerCase(), candidates);
  const isAnonymous = configured === undefined && namedNode === undefined;
  return { host, configured, ownName, otherNames, candidates, namedNode, isAnonymous };
}

/** Returns whether a Node name belongs to another entry. An exact match takes precedence. */
function belongsElsewhere(
  name: string,
  { ownName, otherNames }: Pick<Entry, "ownName" | "otherNames">,
): boolean {
  if (name === ownName) return false;
  if (otherNames.includes(name)) return true;
  if (isExpectedNode(name, ownName)) return false;
  return otherNames.some((other) => isExpectedNode(name, other));
}

/** Returns whether the machine that reported the name `seen` is not the entry's machine. */
function isOtherMachine(seen: string, entry: Entry, isRemoved: boolean): boolean {
  if (belongsElsewhere(seen, entry)) return true;
  if (entry.isAnonymous) return false;
  const isKnown = isExpectedNode(seen, entry.ownName) || seen === entry.namedNode?.name;
  // A machine with an unknown name is being renamed. That's never a reason to erase it.
  return isRemoved && !isKnown;
}

/** Returns an entry's Node. The Node of the machine that has responded takes precedence. */
function findNode(
  { candidates, namedNode }: Entry,
  state: NodeState,
  seen: string | undefined,
  cluster: readonly NodeState[],
): KubernetesNode | undefined {
  if (seen !== undefined) {
    return candidates.find((node) => node.name === seen && isAt(node, state)) ?? namedNode;
  }
  // If no machine says who it is, the address is the last resort.
  const byAddress = kubernetesNodeOf(state, cluster);
  return namedNode ?? candidates.find((node) => node === byAddress);
}

/** Returns a Node other than `listed` that the entry's host could also mean. */
function findRival(
  { host, candidates, isAnonymous }: Entry,
  address: string,
  listed: KubernetesNode | undefined,
): KubernetesNode | undefined {
  return candidates.filter((node) => node !== listed)
    .find((node) => node.name === host || isAnonymous && node.address === address);
}

/** Returns the hosts and the configured names of all other entries. */
function namesOfOthers(host: string, names: ConfiguredNames): string[] {
  const others = [...names].filter(([other]) => other !== host);
  return others.flatMap(([other, configured]) => [other.toLowerCase(), configured ?? []].flat());
}

/** Returns the name that a machine has until it gets its `configured` one. */
function nameBeforeRename(configured: string, seen: string | undefined): string {
  return seen === undefined || isExpectedNode(seen, configured) ? configured : seen;
}

function nodeCalled(name: string, nodes: readonly KubernetesNode[]): KubernetesNode | undefined {
  return nodes.find((node) => node.name === name) ??
    nodes.find((node) => isExpectedNode(node.name, name));
}

/** Returns whether a Node has the address of a machine that has responded, and its role. */
function isAt({ address, controlPlane }: KubernetesNode, state: NodeState): boolean {
  if (controlPlane && !state.isProven && !isTalos(state)) return false;
  return [state.node, ...state.answer?.addresses ?? []].includes(address);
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
