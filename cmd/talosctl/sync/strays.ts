/**
 * Matches the Nodes of Kubernetes and the members of etcd with the machines of a folder. Those
 * without a match are strays. A worker chooses the address of its Node, so an address alone never
 * proves that it is an etcd member.
 */
import type { EtcdMember } from "$lib/diagnosis/mod.ts";
import type { NodeState } from "$lib/rollout/state.ts";
import type { KubernetesNode, Members } from "$proto/inspect/inspect_pb.ts";
import type { Member } from "../rollout/state.ts";

type Stray = Omit<Member, "client">;

/** Returns the Nodes and the members of etcd that belong to none of `states`. */
export function findStrays(
  states: readonly NodeState[],
  listed: Members | undefined,
  members: readonly EtcdMember[],
): Stray[] {
  const isKnown = ({ name, address }: Omit<EtcdMember, "id">) =>
    states.some((state) => state.name === name || isAt(state, address));
  const nodes = (listed?.nodes ?? []).filter((node) =>
    !isKnown(node) && !states.some((state) => state.listed?.name === node.name)
  );
  const withNode = nodes.map((node) => ({
    name: node.name,
    address: node.address,
    isControlPlane: members.some((member) => isNodeOf(node, member)),
  }));
  const withoutNode = members
    .filter((member) => !isKnown(member) && !nodes.some((node) => isNodeOf(node, member)))
    .map(({ name, address }) => ({ name, address, isControlPlane: true }));
  return [...withNode, ...withoutNode];
}

/** Returns the etcd member of a machine, whose Node is `node`. */
export function memberOf(
  state: NodeState,
  node: KubernetesNode | undefined,
  members: readonly EtcdMember[],
): EtcdMember | undefined {
  const mayBeMember = state.isControlPlane || state.isProven;
  return members.find((member) =>
    mayBeMember && isAt(state, member.address) || node && isNodeOf(node, member)
  );
}

/**
 * Treats a stray node as silent if another machine answers at its address, so that the wrong
 * machine is never erased.
 */
export function withoutOtherMachine(state: NodeState, listed: Members | undefined): NodeState {
  const { name, node, isControlPlane = false, isProven } = state;
  const isOwner = (one: KubernetesNode) =>
    one.name !== name && one.address === node && one.name === state.answer?.hostname;
  // A control plane that etcd has removed is still the machine of the Node with its name.
  const isForeign = isProven && !isControlPlane && state.answer?.hostname !== name.split(".")[0];
  if (!isForeign && !listed?.nodes.some(isOwner)) return state;
  return { name, node, isControlPlane, error: `a different node is responding at ${node}` };
}

/**
 * Returns whether a node has an address. Only a control plane's own list of addresses is trusted.
 */
function isAt({ node, answer, isProven }: NodeState, address: string): boolean {
  return node === address || isProven === true && !!answer?.addresses.includes(address);
}

function isNodeOf(node: KubernetesNode, member: EtcdMember): boolean {
  return node.name === member.name || node.controlPlane && node.address === member.address;
}
