/** Plans the removal of the nodes that `--remove` names. It has no side effects. */
import { hasQuorum, isTalos } from "$lib/diagnosis/mod.ts";
import { answers } from "$lib/rollout/state.ts";
import { heartbeatMs } from "../rollout/state.ts";
import type { Identified } from "./identity.ts";

/** What a removal needs to know about a node. */
export interface Removable extends Identified {
  /** The node's entry in the folder. Undefined if the folder lacks the node. */
  readonly entry?: object | undefined;
  /** Set if a machine in maintenance mode takes the node's place. */
  readonly fingerprint?: string;
  readonly memberId?: bigint | undefined;
}

interface Removal {
  readonly step?: { readonly action: "remove" | "evict"; readonly summary: string };
  readonly refusal?: string | undefined;
  readonly notes: readonly string[];
}

/** A kubelet counts as running if its Lease is younger than this. It renews it every 10 seconds. */
const ALIVE_MS = 20_000;

/**
 * Returns the nodes that a value of `--remove` refers to. Names come before addresses, because a
 * worker can give a Node a name that looks like another node's address.
 */
export function nodesCalled<N extends Removable>(given: string, nodes: readonly N[]): N[] {
  const matches = [
    nodes.filter(({ name }) => name === given),
    nodes.filter(({ listed }) => listed?.name === given),
    nodes.filter(({ node }) => node === given),
  ];
  return matches.find((some) => some.length > 0) ?? [];
}

/**
 * Returns the nodes to remove. For a host that is also in `--new`, only the old machine is removed,
 * so that a repeated run spares the new one.
 */
export function leavingNodes<N extends Removable>(
  nodes: readonly N[],
  { remove, fresh }: {
    readonly remove: readonly string[];
    readonly fresh: ReadonlyMap<string, string>;
  },
): N[] {
  const called = remove.flatMap((given) => nodesCalled(given, nodes));
  return nodes.filter((node) =>
    called.includes(node) && (!fresh.has(node.name) || node.fingerprint !== undefined)
  );
}

export function isInCluster({ listed, memberId }: Removable): boolean {
  return listed !== undefined || memberId !== undefined;
}

export interface Removals {
  readonly steps: readonly (NonNullable<Removal["step"]> & { readonly host: string })[];
  readonly refusals: readonly string[];
  readonly notes: readonly string[];
}

/**
 * Plans the removals from a cluster in which the `staying` nodes remain.
 *
 * @param lacksMembers whether etcd's members couldn't be listed
 */
export function planRemovals(
  { nodes, lacksMembers }: {
    readonly nodes: readonly Removable[];
    readonly lacksMembers?: boolean;
  },
  staying: readonly Removable[],
  request: Parameters<typeof leavingNodes>[1],
): Removals {
  const { remove } = request;
  if (lacksMembers && remove.length > 0) {
    const refusal =
      `Cannot remove ${remove.join(", ")}: etcd's members cannot be listed, because ` +
      'no control plane node in the cluster folder reports quorum; see "talosctl why"';
    return { steps: [], refusals: [refusal], notes: [] };
  }
  const ambiguous = remove.flatMap((given) => sharedAddressFault(given, nodes) ?? []);
  if (ambiguous.length > 0) return { steps: [], refusals: ambiguous, notes: [] };
  const removals = leavingNodes(nodes, request).map((node) => {
    const isVital = isNeededForQuorum(node, staying, nodes);
    return { host: node.name, ...planRemoval(node, staying, { remove, isVital }) };
  });
  const unknown = remove.filter((name) => nodesCalled(name, nodes).length === 0)
    .map((name) => `${name}: nothing to remove; the cluster has no such node`);
  return {
    steps: removals.flatMap(({ host, step }) =>
      step ? [{ action: step.action, host, summary: step.summary }] : []
    ),
    refusals: removals.flatMap(({ refusal }) => refusal ?? []),
    notes: [...removals.flatMap(({ notes }) => notes), ...unknown],
  };
}

/** Refuses an address that selects several nodes, because a healthy one may have reused it. */
function sharedAddressFault(given: string, nodes: readonly Removable[]): string | undefined {
  const names = nodesCalled(given, nodes).filter(({ node }) => node === given)
    .map(({ name }) => name);
  if (names.length < 2) return undefined;
  return `Cannot remove ${given}: several nodes have this address (${names.join(", ")}); ` +
    "pass the name of the node to --remove instead";
}

/** Whether `node` is an etcd member, and the healthy members that stay are not a majority. */
function isNeededForQuorum(
  node: Removable,
  staying: readonly Removable[],
  all: readonly Removable[],
): boolean {
  const isMember = ({ memberId }: Removable) => memberId !== undefined;
  const healthy = staying.filter((one) => isMember(one) && hasQuorum(one));
  return isMember(node) && healthy.length <= all.filter(isMember).length / 2;
}

/**
 * @param remove the values of `--remove`
 * @param isVital whether etcd would lose quorum if the node were powered off
 */
function planRemoval(
  node: Removable,
  staying: readonly Removable[],
  { remove, isVital }: { readonly remove: readonly string[]; readonly isVital: boolean },
): Removal {
  const { name, listed, rivalNode } = node;
  if (listed && rivalNode && !remove.includes(listed.name)) {
    const refusal = `${name}: Cannot remove the node: it could be Node ${listed.name} or Node ` +
      `${rivalNode}; to remove and erase ${listed.name}, use --remove ${listed.name}; to delete ` +
      `only a stale ${rivalNode}, run "kubectl delete node ${rivalNode}"`;
    return { refusal, notes: [] };
  }
  if (isTalos(node)) {
    const alternative = isVital
      ? "(do not power it off, because etcd would lose quorum)"
      : "or power it off";
    const refusal = `${name} runs Talos ${node.talosVersion}; reset it with Talos' own talosctl ` +
      `${alternative}, then run this command again`;
    return { refusal, notes: [] };
  }
  const isReplaced = node.fingerprint !== undefined;
  const notes = node.entry && !isReplaced
    ? [`${name}: remember to delete it from the cluster folder too`]
    : [];
  const hasCluster = staying.some((one) => one.entry && hasQuorum(one));
  if (!answers(node) && !isInCluster(node)) {
    if (isReplaced) return { notes };
    const gone = `${name} has already left the cluster, but sync cannot check whether its disk ` +
      `was erased: ${node.error}`;
    if (hasCluster) return { notes: [gone, ...notes] };
  }
  const fault = hasCluster
    ? runningKubeletFault(node, isVital)
    : "no other control plane node in the cluster folder has etcd quorum";
  const refusal = fault && `${name}: Cannot remove the node: ${fault}`;
  return { step: removalStep(node), refusal, notes };
}

/** A kubelet that still runs would register its Node again. */
function runningKubeletFault(node: Removable, isVital: boolean): string | undefined {
  const isRunning = heartbeatMs(node) < ALIVE_MS;
  if (answers(node) || !isRunning) return undefined;
  const precaution = isVital
    ? "etcd needs this node for quorum, so first remove its member with " +
      '"talosctl etcd remove-member NAME", and only if that succeeds, '
    : "";
  if (!node.otherMachine) {
    return "its API is not responding, but its kubelet is still running; " +
      `${precaution}power off the machine`;
  }
  const remedy = node.entry
    ? "correct its ip in the cluster folder"
    : `${precaution}find and power off its machine`;
  return `${node.error}, but its kubelet is still running somewhere else; ${remedy}`;
}

function removalStep(node: Removable): NonNullable<Removal["step"]> {
  const { listed, nodeName, otherMachine } = node;
  if (!answers(node)) {
    const failed = listed && listed.name !== node.name ? `node ${listed.name}` : "node";
    const other = otherMachine ? `, because ${node.error}` : "";
    const summary = `remove the failed ${failed} from the cluster; its disk will not be erased`;
    return { action: "evict", summary: summary + other };
  }
  const machine = `${nodeName ?? "the machine"} at ${node.node}`;
  const erase = `erase STATE and EPHEMERAL on ${machine}, and shut it down`;
  if (node.isControlPlane && !hasQuorum(node)) {
    return { action: "evict", summary: `remove the failed node from the cluster, ${erase}` };
  }
  return { action: "remove", summary: `drain the node, remove it from the cluster, ${erase}` };
}
