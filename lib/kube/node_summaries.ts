/**
 * Lists all Nodes in little memory. A compromised worker can register many Nodes, and can pad any
 * field that a kubelet writes.
 */
import { eachObject, type KubeCall, type KubeClient } from "./client.ts";
import { CONTROL_PLANE_LABELS } from "./nodes.ts";
import { TYPES } from "./objects.ts";
import { MAX_NAME_LENGTH } from "./pod_status.ts";
import type { KubeNode } from "./types.ts";

const MAX_ADDRESSES = 64;

const SUMMARY_FIELDS = {
  metadata: {
    name: true,
    labels: Object.fromEntries(CONTROL_PLANE_LABELS.map((label) => [label, true] as const)),
  },
  status: {
    addresses: { type: true, address: true },
    conditions: { type: true, status: true, lastTransitionTime: true },
    nodeInfo: { osImage: true },
  },
} as const;

/** Returns each Node's name, control plane labels, addresses, Ready condition and OS image. */
export function listNodeSummaries(
  kube: Pick<KubeClient, "list">,
  call: KubeCall,
): Promise<KubeNode[]> {
  const nodes = eachObject<KubeNode>(kube, TYPES.nodes, {}, { ...call, fields: SUMMARY_FIELDS });
  return Array.fromAsync(nodes, withShortLists);
}

/** Selecting fields isn't enough, because a list can still have many long entries. */
function withShortLists({ metadata, status = {} }: KubeNode): KubeNode {
  const addresses = (status.addresses ?? []).slice(0, MAX_ADDRESSES)
    .filter((entry) => Object.values(entry).every(({ length }) => length <= MAX_NAME_LENGTH));
  const ready = status.conditions?.find(({ type }) => type === "Ready");
  return { metadata, status: { ...status, addresses, conditions: ready ? [ready] : [] } };
}
