/**
 * Decides whether a Node and a machine are the same, before advice names one because of what the
 * other has reported. A worker chooses its whole answer and its own Node's address, and it can
 * register any unused name. It cannot change another Node, or label its own as a control plane.
 */
import type { KubernetesNode, Members, NodeProblems } from "$proto/inspect/inspect_pb.ts";

/** The fields of a `NodeReport` that identify the machine. */
export interface Sender {
  readonly node: string;
  readonly name?: string;
  readonly answer?: NodeProblems;
  readonly isProven?: boolean;
}

/** Returns the nodes of Kubernetes, according to the first of `cluster` that has listed them. */
export function listedMembers(cluster: readonly Sender[]): Members | undefined {
  return cluster.find(({ answer }) => answer?.members?.complete)?.answer?.members;
}

/** Whether advice may name this Node because of what the machine says. */
export function isOwnNode(listed: KubernetesNode, sender: Sender): boolean {
  const { node, name, answer, isProven } = sender;
  if (listed.controlPlane && !isProven) return false;
  if (listed.address === node || listed.name === node || listed.name === name) return true;
  return isProven === true && answer !== undefined && answer.addresses.includes(listed.address);
}

/** Like `isOwnNode()`, for the name of a Node. False if no control plane lists that Node. */
export function isOwnNodeName(name: string, sender: Sender, cluster: readonly Sender[]): boolean {
  const nodes = listedMembers(cluster)?.nodes ?? [];
  const listed = nodes.find((one) => one.name === name);
  // A name can look like an address, so a worker can have talosctl call it by another Node's name.
  const isBorrowed = nodes.some((one) => one !== listed && one.address === name);
  return listed !== undefined && !isBorrowed && isOwnNode(listed, sender);
}

/**
 * Whether advice may name this machine because of what happens on a Node. The machine has to
 * confirm the name, and no other Node may fit it as well.
 */
export function isMachineOf(name: string, sender: Sender, cluster: readonly Sender[]): boolean {
  const { answer, isProven = false } = sender;
  if (!answer) return false;
  const fitting = (listedMembers(cluster)?.nodes ?? []).filter((one) =>
    one.controlPlane === isProven && isOwnNode(one, sender) && isNamed(one, answer)
  );
  return fitting.length === 1 && fitting[0]?.name === name;
}

/** Whether a Node has the name of this machine. Only one of the two names may have a domain. */
export function isNamed({ name }: KubernetesNode, { hostname }: { hostname: string }): boolean {
  return name.split(".")[0] === hostname.toLowerCase().split(".")[0];
}
