/** Assigns nodes to pools. */
import {
  condition,
  isControlPlaneNode,
  type KubeNode,
  type KubeObject,
  type LabelSelector,
  nodeAddress,
  selects,
} from "$lib/kube/mod.ts";
import { type Pool, POOL_LABEL } from "$lib/pool/mod.ts";

/** Properties of a node that upgrades depend on. */
export interface MemberFacts {
  readonly name: string;
  readonly address: string;
  /** The Talos release; empty if the node runs another system. */
  readonly version: string;
  readonly ready: boolean;
  /** Whether pods may be scheduled on it. */
  readonly schedulable: boolean;
  readonly controlPlane: boolean;
  /** Changes with each boot. Empty if the kubelet has not reported it. */
  readonly bootId: string;
}

/** Removes unused parts of a Node object to save memory. Most of it is the list of images. */
export function trimNode({ apiVersion, kind, ...node }: KubeObject): KubeObject & KubeNode {
  const { metadata: { name, labels = {}, resourceVersion = "" }, spec, status } = node as
    & KubeNode
    & {
      readonly metadata: { readonly resourceVersion?: string };
    };
  const { unschedulable = false } = spec ?? {};
  const conditions = (status?.conditions ?? []).filter(({ type }) => type === "Ready")
    .map(({ type, status }) => ({ type, status }));
  const { osImage = "", bootID = "" } = status?.nodeInfo ?? {};
  return {
    apiVersion,
    kind,
    metadata: { name, labels, resourceVersion },
    spec: { unschedulable },
    status: { addresses: status?.addresses ?? [], conditions, nodeInfo: { osImage, bootID } },
  };
}

/** Extracts the properties from a Node object. The release is in `osImage`. */
export function nodeFacts(node: KubeNode): MemberFacts {
  const { metadata: { name }, spec, status } = node;
  return {
    name,
    address: nodeAddress(node),
    version: /^Talos \((.+)\)$/.exec(status?.nodeInfo?.osImage ?? "")?.[1] ?? "",
    ready: condition(status?.conditions, "Ready"),
    schedulable: !spec?.unschedulable,
    controlPlane: isControlPlaneNode(node),
    bootId: status?.nodeInfo?.bootID ?? "",
  };
}

/**
 * Returns why the machine that responded with `bootId` at the node's address may be another
 * machine, or undefined. A compromised node can report the address of any machine, which would then
 * be upgraded in its place.
 */
export function machineFault(
  { name, address, bootId: reported }: MemberFacts,
  bootId: string,
  nodes: Iterable<MemberFacts>,
): string | undefined {
  if (bootId !== reported) {
    return `${address} belongs to another machine, or the kubelet has not reported the last ` +
      "reboot yet";
  }
  const copy = [...nodes].find((other) => other.name !== name && other.bootId === bootId);
  return copy &&
    `${copy.name} reports the same boot ID; delete whichever Node object does not belong to this ` +
      "machine";
}

/** The nodes of a pool, and those that other pools select too. */
export interface Membership {
  readonly members: readonly MemberFacts[];
  /** The nodes that other pools select too, each in the form `node (other pool)`. */
  readonly contested: readonly string[];
}

/**
 * Returns the members of each pool by its name. A node selected by several pools belongs to none.
 */
export function memberships(
  pools: readonly Pool[],
  nodes: readonly KubeNode[],
): Map<string, Membership> {
  const wanted = nodes.map((node) => ({
    facts: nodeFacts(node),
    by: pools.filter((pool) => selects(selectorOf(pool), node.metadata.labels ?? {}))
      .map(({ metadata }) => metadata.name),
  }));
  return new Map(pools.map(({ metadata: { name } }) => {
    const own = wanted.filter(({ by }) => by.includes(name));
    return [name, {
      members: own.filter(({ by }) => by.length === 1).map(({ facts }) => facts)
        .sort((a, b) => a.name < b.name ? -1 : 1),
      contested: own.filter(({ by }) => by.length > 1).map(({ facts, by }) =>
        `${facts.name} (${by.filter((other) => other !== name).join(", ")})`
      ),
    }];
  }));
}

function selectorOf({ metadata, spec }: Pool): LabelSelector {
  return spec.nodeSelector ?? { matchLabels: { [POOL_LABEL]: metadata.name } };
}
