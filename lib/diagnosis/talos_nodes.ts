/** Infers a Talos node's role and problems from Kubernetes and etcd. */
import type { Problem } from "$lib/problems/mod.ts";
import { EtcdState, type KubernetesNode } from "$proto/inspect/inspect_pb.ts";
import { hasQuorum } from "./etcd_clusters.ts";
import { isNamed, listedMembers, type Sender } from "./node_identity.ts";

export interface EtcdMember {
  readonly id: bigint;
  readonly name: string;
  readonly address: string;
  readonly isHealthy?: boolean;
  readonly isLearner?: boolean;
}

/** The fields of a `NodeReport` that describe a Talos node. */
export interface TalosFacts {
  /** Set if the node reports that it runs Talos. talosctl then synthesizes its `answer`. */
  readonly talosVersion?: string | undefined;
  /** Whether etcd lists the Talos node as a member. Undefined if etcd couldn't be asked. */
  readonly isEtcdMember?: boolean;
}

type Report = Sender & TalosFacts;

export function isTalos({ talosVersion }: TalosFacts): boolean {
  return talosVersion !== undefined;
}

/**
 * Marks a Talos node as a control plane if it's an etcd member. The node's own claims are ignored:
 * this only trusts the address that talosctl called, and a Node label that kubelets can't set.
 */
export function withEtcdMembership<R extends Report>(
  report: R,
  members: readonly EtcdMember[],
  cluster: readonly Sender[],
): R & { readonly isControlPlane: boolean } {
  const { node, answer } = report;
  // etcd may be on a different network than the kubelet, so also match by name.
  const own = (listedMembers(cluster)?.nodes ?? [])
    .filter(({ controlPlane, address }) => controlPlane && address === node);
  const member = members.find(({ name, address }) =>
    address === node || own.some((one) => isNamed(one, { hostname: name }))
  );
  const etcd = member?.isHealthy ? EtcdState.QUORUM : EtcdState.UNSPECIFIED;
  return {
    ...report,
    isControlPlane: member !== undefined,
    isEtcdMember: member !== undefined,
    answer: { ...answer, state: { ...answer?.state, etcd } },
  };
}

/** @param listed the node's Node object, if Kubernetes has one */
export function talosProblems(
  report: Report,
  listed: KubernetesNode | undefined,
  cluster: readonly Sender[],
): Problem[] {
  if (!isTalos(report)) return [];
  const problems: Problem[] = [];
  const start = `the node runs Talos ${report.talosVersion}, and`;
  if (report.isEtcdMember && !hasQuorum(report)) {
    const detail = `${start} its etcd member is failing its health check`;
    problems.push({ code: "etcd.talosMemberUnhealthy", subject: "", detail });
  }
  if (listedMembers(cluster) && !listed?.ready) {
    const detail = `${start} ${
      listed ? "its Node is not Ready" : "it is not registered in Kubernetes"
    }`;
    problems.push({ code: "node.talosNotReady", subject: "", detail });
  }
  return problems;
}

interface NamedNode extends TalosFacts {
  readonly name: string;
  readonly answer?: object | undefined;
  readonly listed?: Pick<KubernetesNode, "osImage"> | undefined;
}

/** Also returns the Talos version of a node that doesn't respond, according to its Node object. */
function lastTalosVersion({ talosVersion, answer, listed }: NamedNode): string | undefined {
  if (talosVersion !== undefined || answer) return talosVersion;
  // Our nodes report the same name, so go by the version: Talos is at v1.10 or later.
  return /^Talos \((v1\.\d\d\.[\w.+-]{1,40})\)$/.exec(listed?.osImage ?? "")?.[1];
}

/** Returns why a change that involves every node can't start, or undefined if it can. */
export function talosObstacle(nodes: readonly NamedNode[]): string | undefined {
  const texts = nodes.flatMap((node) => {
    const version = lastTalosVersion(node);
    return version === undefined ? [] : [`${node.name} runs Talos ${version}`];
  });
  if (texts.length === 0) return undefined;
  return `${texts.join(", ")}, and this talosctl does not modify Talos nodes; replace or remove ` +
    "all Talos nodes first";
}
