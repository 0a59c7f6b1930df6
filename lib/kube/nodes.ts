/** Reads roles and addresses from Node objects. */
import { isIP } from "node:net";
import type { KubeNode } from "./types.ts";

/** A cluster's nodes, by address or name. */
export interface Members {
  readonly controlPlane: readonly string[];
  readonly workers: readonly string[];
}

/** The current and the legacy label for control plane nodes. */
export const CONTROL_PLANE_LABELS = [
  "node-role.kubernetes.io/control-plane",
  "node-role.kubernetes.io/master",
] as const;

export function isControlPlaneNode({ metadata }: KubeNode): boolean {
  return CONTROL_PLANE_LABELS.some((label) => metadata.labels?.[label] !== undefined);
}

/** Returns a node's InternalIP address, or an empty string. */
export function nodeAddress({ status }: KubeNode): string {
  const address = status?.addresses?.find(({ type }) => type === "InternalIP")?.address ?? "";
  // The node controls this string. A name, a port or a zone could disguise another node's address.
  return isIP(address) !== 0 && !address.includes("%") ? address : "";
}

/** Whether `member` is the node's name or one of its addresses. */
export function isNode({ metadata, status }: KubeNode, member: string): boolean {
  return metadata.name === member ||
    (status?.addresses?.some(({ address }) => address === member) ?? false);
}

/** Returns the addresses of a cluster's nodes as registered in Kubernetes. */
export function membersOf(nodes: readonly KubeNode[]): Members {
  const addresses = (some: readonly KubeNode[]): string[] =>
    some.map(nodeAddress).filter((address) => address !== "");
  return {
    controlPlane: addresses(nodes.filter(isControlPlaneNode)),
    workers: addresses(nodes.filter((node) => !isControlPlaneNode(node))),
  };
}
