/** The input and output of the checks that precede a Talos node's reset. */
import type { MachineConfig } from "$lib/config/mod.ts";
import type { KubeNode } from "$lib/kube/mod.ts";
import { isSameHost } from "../nodes/talos_nodes.ts";
import type { ClusterFacts, Fact, TalosNode } from "./facts.ts";

export interface Subject extends ClusterFacts {
  readonly node: TalosNode;
  /** The configuration that the node runs now. */
  readonly live: MachineConfig;
  /** The file that the user will apply after the reset. */
  readonly file: { readonly path: string; readonly text: string; readonly config: MachineConfig };
  /** Whether the user accepts that the Kubernetes API is down during the replacement. */
  readonly allowsDowntime: boolean;
  /** The descriptions of the bound volumes that the reset destroys. */
  readonly lostVolumes: Fact<readonly string[]>;
  readonly allowsDataLoss: boolean;
}

export interface Finding {
  /** Only an obstacle prevents the reset. Its text includes the remedy. */
  readonly kind: "obstacle" | "change" | "unchecked";
  readonly text: string;
}

export function obstacle(text: string): Finding {
  return { kind: "obstacle", text };
}

export function change(text: string): Finding {
  return { kind: "change", text };
}

export function unchecked(text: string): Finding {
  return { kind: "unchecked", text };
}

/** Returns the node's Node object, if Kubernetes could be read and has one. */
export function ownNode(
  { node, kubernetes }: Pick<Subject, "node" | "kubernetes">,
): KubeNode | undefined {
  if (kubernetes instanceof Error) return undefined;
  const hasAddress = (one: KubeNode) => addressesOf(one).includes(node.address);
  // Talos reports its host name without the domain, so several Nodes can match.
  const named = kubernetes.nodes.filter(({ metadata }) => isSameHost(metadata.name, node.hostname));
  return named.find(hasAddress) ?? named[0] ?? kubernetes.nodes.find(hasAddress);
}

export function addressesOf(node: KubeNode | undefined): string[] {
  return (node?.status?.addresses ?? []).map(({ address }) => address);
}
