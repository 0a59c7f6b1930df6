/** Compares the etcd clusters of the control planes, which all have to be in the same one. */
import { type ClusterHistory, hasReplaced } from "$lib/etcd/history.ts";
import { type Problem, problemId } from "$lib/problems/mod.ts";
import { EtcdState, type NodeProblems } from "$proto/inspect/inspect_pb.ts";

/** The parts of a `NodeReport` that are compared. */
interface Member {
  readonly node: string;
  readonly answer?: NodeProblems | undefined;
  readonly isControlPlane?: boolean;
}

/** Whether the etcd member of a node has just answered a read that needs a quorum. */
export function hasQuorum({ answer }: Member): boolean {
  return answer?.state?.etcd === EtcdState.QUORUM;
}

/** Returns the cluster whose data a node has. Undefined without data. */
export function clusterOf({ answer }: Member): ClusterHistory | undefined {
  const cluster = answer?.state?.etcdCluster;
  return cluster && { ...cluster, restoreRevision: Number(cluster.restoreRevision) };
}

function hasStopped({ answer }: Member): boolean {
  return answer?.problems.some(({ code }) => code === "etcd.replaced") ?? false;
}

/** Returns the nodes whose cluster is a restore that names the one of `member` as replaced. */
function successors(member: Member, cluster: readonly Member[]): Member[] {
  const own = clusterOf(member);
  return cluster.filter((one) => {
    const other = clusterOf(one);
    return own && other && hasReplaced(other, own) && other.replaced.includes(own.id);
  });
}

/** Whether a restore has replaced the cluster of a node, even if the node does not know that. */
export function isReplaced(member: Member, cluster: readonly Member[]): boolean {
  return hasStopped(member) || successors(member, cluster).length > 0;
}

/** Returns the problem of a node that is in another cluster than others, and has not said so. */
export function clusterProblem(member: Member, cluster: readonly Member[]): Problem | undefined {
  const own = clusterOf(member);
  if (!own || hasStopped(member)) return undefined;
  const later = successors(member, cluster).map(({ node }) => node);
  if (later.length > 0) {
    const detail = `etcd was restored on ${later.join(", ")}, but this control plane node is ` +
      "still running with the old data";
    return { code: "etcd.replaced", subject: member.answer?.hostname ?? "", detail };
  }
  const serving = [member, ...cluster].filter((one) => clusterOf(one) && !isReplaced(one, cluster));
  const groups = Map.groupBy(serving, (one) => BigInt(clusterOf(one)!.id).toString(16));
  if (groups.size < 2) return undefined;
  const parts = [...groups].map(([id, members]) => {
    const nodes = new Set(members.map(({ node }) => node));
    return `${[...nodes].sort().join(", ")} in cluster ${id}`;
  });
  const detail = `clients see inconsistent data, because etcd has ${groups.size} cluster IDs: ` +
    parts.sort().join("; ");
  return { code: "etcd.split", subject: "", detail };
}

/** Whether no member has a quorum, although one runs with data from which to recover. */
export function hasLostQuorum(cluster: readonly Member[]): boolean {
  const runs = ({ answer }: Member) => answer?.state?.etcd === EtcdState.NO_QUORUM;
  return cluster.some(runs) && !cluster.some(hasQuorum);
}

/** Describes a quorum that is lost because too few control planes answer, or returns undefined. */
export function missingMajority(cluster: readonly Member[]): string | undefined {
  const controlPlanes = cluster.filter(({ isControlPlane }) => isControlPlane);
  // The same machine can have been asked by two names.
  const running = new Set(controlPlanes.flatMap(({ answer }) => answer?.hostname ?? [])).size;
  const silent = controlPlanes.filter(({ answer }) => !answer).length;
  if (running === 0 || silent < running || !hasLostQuorum(cluster)) return undefined;
  const verb = running === 1 ? "is" : "are";
  return `etcd has lost quorum: only ${running} of ${running + silent} control plane nodes ` +
    `${verb} responding`;
}

/**
 * Returns the lost quorum for a node that knows only that its etcd does not answer. etcd serves no
 * client until it has had a quorum since its start, so the node cannot tell that from other faults.
 */
export function quorumProblem(member: Member, cluster: readonly Member[]): Problem | undefined {
  const { problems = [], state, members } = member.answer ?? {};
  const down = "service.down/etcd";
  const isDown = problems.some((one) => one.confirmed && problemId(one) === down);
  const isExplained = problems.some(({ explains }) => explains.includes(down));
  if (!isDown || isExplained || state?.etcd !== EtcdState.NO_QUORUM) return undefined;
  const hasPeers = (members?.controlPlanes.length ?? 0) > 1 ||
    cluster.some((one) => one.answer?.hostname !== member.answer?.hostname && clusterOf(one));
  if (!hasPeers || !hasLostQuorum(cluster)) return undefined;
  const detail = "etcd is running but not responding, and no other member has quorum";
  return { code: "etcd.noQuorum", subject: "", detail, explains: [down] };
}
