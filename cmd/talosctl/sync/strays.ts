/**
 * Matches the Nodes of Kubernetes and the members of etcd with the machines of a folder. Those
 * without a match are strays. A worker chooses the address of its Node, and addresses get reused,
 * so an address only counts when no name decides.
 */
import { type EtcdMember, hasQuorum, isNamed } from "$lib/diagnosis/mod.ts";
import type { KubernetesNode } from "$proto/inspect/inspect_pb.ts";
import type { Member } from "../rollout/state.ts";
import type { Identified } from "./identity.ts";

type Stray = Omit<Member, "client">;

/** Returns the Nodes and the members of etcd that belong to none of the folder's `entries`. */
export function findStrays(
  entries: readonly Identified[],
  nodes: readonly KubernetesNode[],
  members: readonly EtcdMember[],
): Stray[] {
  // In a plan, the name of a host always refers to its entry.
  const isHost = (name: string) => entries.some((entry) => entry.name === name);
  const withNode = nodes
    .filter(({ name }) => !isHost(name) && !entries.some(({ listed }) => listed?.name === name))
    .map((listed) => ({ name: listed.name, node: listed.address, listed }));
  const machines = [...entries, ...withNode];
  const withoutNode = members.filter((member) =>
    !ownerOf(member, machines, members) && !machines.some(({ name }) => name === member.name)
  );
  return [
    ...withNode.map((machine) => ({
      name: machine.name,
      address: machine.node,
      isControlPlane: memberOf(machine, machines, members) !== undefined,
    })),
    ...withoutNode.map(({ name, address }) => ({ name, address, isControlPlane: true })),
  ];
}

/** Returns the etcd member of one of `machines`. No member belongs to more than one of them. */
export function memberOf(
  machine: Identified,
  machines: readonly Identified[],
  members: readonly EtcdMember[],
): EtcdMember | undefined {
  return members.find((member) => ownerOf(member, machines, members) === machine);
}

type Sign = (
  machine: Identified,
  member: EtcdMember,
  members: readonly EtcdMember[],
) => boolean | undefined;

/** The signs that an etcd member belongs to a machine, the most reliable one first. */
const SIGNS: readonly Sign[] = [
  (machine, { name, address }) =>
    machine.answer?.hostname === name && provesAddress(machine, address),
  // A renamed machine's member keeps the old name until etcd has restarted.
  (machine, { address }, members) =>
    hasQuorum(machine) && provesAddress(machine, address) &&
    !members.some(({ name }) => name === machine.answer?.hostname),
  ({ listed }, { name }) => listed?.controlPlane && isNamed(listed, { hostname: name }),
  ({ isControlPlane, nodeName }, { name }) => isControlPlane && nodeName === name.toLowerCase(),
  (machine, { address }) => provesAddress(machine, address),
  ({ isControlPlane, listed, node, otherMachine }, { address }) =>
    !otherMachine && (isControlPlane || listed?.controlPlane) && node === address,
  // Any worker can register a Node with an unused name.
  ({ listed }, { name }) => listed?.name === name,
];

function ownerOf(
  member: EtcdMember,
  machines: readonly Identified[],
  members: readonly EtcdMember[],
): Identified | undefined {
  return SIGNS.flatMap((sign) => machines.filter((machine) => sign(machine, member, members)))[0];
}

/** Returns whether a machine has an address. Only a control plane is trusted to say so. */
function provesAddress({ node, answer, isProven }: Identified, address: string): boolean {
  return isProven === true && [node, ...answer?.addresses ?? []].includes(address);
}
