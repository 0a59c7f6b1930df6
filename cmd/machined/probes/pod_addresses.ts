/** Counts the used addresses in the pod subnet of this node. */
import { isInNetwork, parseCidr } from "$lib/codec/mod.ts";
import { isOver, type KubeNode, ownerOf, type Pod, workloadId } from "$lib/kube/mod.ts";

/** The subnet's own address, that of the bridge, and the broadcast address. */
const RESERVED_ADDRESSES = 3;

export interface AddressUse {
  /** Whether pods have all addresses. Otherwise, pods that are gone may still hold the rest. */
  readonly isFull: boolean;
  readonly text: string;
}

/** Returns undefined if the Node has no IPv4 subnet. A subnet of IPv6 is too large to fill. */
export function addressUse(node: KubeNode, pods: readonly Pod[]): AddressUse | undefined {
  const subnet = node.spec?.podCIDRs?.find((cidr) => !cidr.includes(":"));
  if (subnet === undefined) return undefined;
  const network = parseCidr(subnet);
  const total = 2 ** (32 - network.prefix) - RESERVED_ADDRESSES;
  const holders = pods.filter((pod) => {
    const address = pod.status?.podIP;
    return address !== undefined && !isOver(pod) && isInNetwork(address, network);
  });
  const count = `${holders.length} of the ${total} addresses in ${subnet} belong to running pods`;
  const byOwner = Map.groupBy(holders, (pod) => workloadId(ownerOf(pod)));
  const [largest] = [...byOwner].toSorted((a, b) => b[1].length - a[1].length);
  const text = largest ? `${count}, ${largest[1].length} of them to ${largest[0]}` : count;
  return { isFull: holders.length >= total, text };
}
