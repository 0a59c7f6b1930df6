/**
 * Compares the problems of a node with what the other nodes and Kubernetes know. A node sees only
 * its own side: an etcd member that is cut off cannot tell that from the loss of all others.
 */
import { type Duration, durationMs } from "@bufbuild/protobuf/wkt";
import type { StatusName } from "$lib/grpc/status_names.ts";
import {
  type Advice,
  advice,
  advicePhrase,
  isProblemCode,
  type Phrase,
  PROBLEM_TYPES,
  type ProblemCode,
  problemId,
  problemType,
  tableRemedy,
} from "$lib/problems/mod.ts";
import { quoted } from "$lib/text/mod.ts";
import {
  EtcdState,
  type KubernetesNode,
  type Members,
  type NodeProblems,
  type ProbeStep,
  type Problem,
} from "$proto/inspect/inspect_pb.ts";
import {
  clusterOf,
  clusterProblem,
  hasLostQuorum,
  missingMajority,
  quorumProblem,
} from "./etcd_clusters.ts";
import { acceptedAdvice } from "./node_advice.ts";
import { isNamed, isOwnNodeName, listedMembers } from "./node_identity.ts";
import { areControlPlanesDown, isClientCutOff, isUntrusted } from "./outage.ts";
import { isTalos, type TalosFacts, talosProblems } from "./talos_nodes.ts";

/** The answer of a node, or why there is none. */
export interface NodeReport extends TalosFacts {
  readonly node: string;
  /** The name of the node's host in the cluster folder. */
  readonly name?: string;
  /** The value of `--nodes` that selects it, if `node` is an endpoint that may lead to others. */
  readonly target?: string | undefined;
  readonly answer?: NodeProblems;
  readonly error?: string;
  /** The status of the call that has failed with `error`. */
  readonly status?: StatusName | undefined;
  /** Whether no endpoint could forward the call, and talosctl couldn't connect to the node. */
  readonly lacksRoute?: boolean;
  /** Whether the call failed at the endpoint, so that `error` may say nothing about the node. */
  readonly hasNoEndpoint?: boolean;
  /** Whether talosctl has called the node directly, because no endpoint was working. */
  readonly isDirect?: boolean;
  /**
   * Whether the node has answered and proved to be a control plane. The answers of other nodes
   * contain only what a worker knows.
   */
  readonly isProven?: boolean;
  /** Whether the node claims to be a control plane, but has not proved it. */
  readonly hasFalseRole?: boolean;
  /**
   * Whether the node is a proven control plane, or is silent and listed as one by a proven control
   * plane, or runs Talos and is an etcd member. With `isDirect`, it is the role in the folder.
   */
  readonly isControlPlane?: boolean;
  /** What Kubernetes tells about a node that has no answer of its own. */
  readonly absence?: { readonly code: ProblemCode; readonly detail: string };
  /** What another node has found when it probed the API of this node, which does not answer. */
  readonly probe?: { readonly from: string; readonly steps: readonly ProbeStep[] };
}

/** A problem of a node after the comparison. Its code can be one of a newer release. */
export interface Observed {
  readonly node: string;
  readonly report: NodeReport;
  readonly code: string;
  readonly subject: string;
  readonly summary: string;
  readonly detail: string;
  /** The remedy comes from the tables of this program, not from the node. */
  readonly remedy: readonly Phrase[];
  /** The row that the node has chosen instead of `remedy`, if this node may choose it. */
  readonly advice?: Advice | undefined;
  /** The node's own words for a remedy that has no row here. They are only quoted. */
  readonly hint?: string | undefined;
  readonly explains: readonly string[];
  readonly isConfirmed: boolean;
  readonly age?: Duration | undefined;
}

/** The problems of other nodes that a control plane explains by being down. */
const OUTAGE_EFFECTS = Object.entries(PROBLEM_TYPES)
  .filter(([, type]) => type.followsControlPlaneOutage).map(([code]) => `cluster:${code}`);

/** A kubelet renews its Lease every 10 s. A Node stays Ready for a minute after it has stopped. */
const HEARTBEAT_MS = 12_000;

/** The errors of connect(2) for a prohibited route, a blackhole and a missing one: ip-route(8). */
const NO_ROUTE = /connect error: .*\(os error (13|22|101)\)/;

/** What is known besides the answer of the node itself. */
interface Evidence {
  /** The other nodes whose etcd member has a quorum. */
  readonly withQuorum: readonly string[];
  /** The other nodes whose etcd member runs without a quorum. */
  readonly withoutQuorum: readonly string[];
  /** A control plane for which Kubernetes has just listed the nodes. */
  readonly withKubernetes: string | undefined;
  readonly kubernetesNode: KubernetesNode | undefined;
  /** Whether Kubernetes had a Node at its address. */
  readonly wasListed: boolean;
}

/** Returns what replaces parts of a problem, or undefined if nothing contradicts it. */
type Rule = (
  problem: Observed,
  evidence: Evidence,
) => (Partial<Observed> & { code?: ProblemCode }) | undefined;

function asType(code: ProblemCode, subject = "") {
  return { code, summary: PROBLEM_TYPES[code].summary, remedy: [tableRemedy(code, subject)] };
}

/** Returns the part of a problem that replaces its remedy, and the advice of its node. */
function advising(better: Advice): Pick<Observed, "remedy" | "advice" | "hint"> {
  return { remedy: [advicePhrase(better)], advice: undefined, hint: undefined };
}

/** Describes a problem of a node with the tables of talosctl, because the node may lie. */
function asReported(problem: Problem, report: NodeReport, cluster: readonly NodeReport[]) {
  const { code, subject, summary, detail, explains, age, confirmed } = problem;
  return {
    code,
    subject,
    summary: problemType(code).summary,
    detail: isProblemCode(code) ? detail : `${summary}: ${detail}`,
    remedy: [tableRemedy(code, subject)],
    ...acceptedAdvice(problem, report, cluster),
    explains,
    age,
    isConfirmed: confirmed,
  };
}

/** The node finds no cluster, although it works on other nodes. */
const missedCluster: Rule = (_, { withQuorum }) =>
  withQuorum.length === 0 ? undefined : {
    ...asType("etcd.peersUnreachable"),
    detail: `the node cannot find the etcd cluster, but etcd has quorum on ${
      withQuorum.join(", ")
    }`,
    ...advising(advice("etcd.findCluster")),
  };

/**
 * Says why a node does not answer, as far as a probe can. Only a host that answers pings has a step
 * "mtu".
 */
const probed: Rule = ({ detail, report: { probe } }) => {
  const last = probe?.steps.at(-1);
  if (!probe || !last) return undefined;
  const found = `checked from ${probe.from}: ${last.detail}`;
  if (last.name === "mtu") return { ...asType("node.smallMtu"), detail: found };
  if (last.name !== "tcp") {
    return { detail: found, ...advising(advice("node.checkWayFrom", { nodes: probe.from })) };
  }
  if (!probe.steps.some(({ name }) => name === "mtu")) {
    return last.remedy
      ? { detail: `the node does not respond to ping; ${found}` }
      : { ...asType("node.apiUnreachable"), detail: `${detail}; ${found}` };
  }
  return {
    ...asType("node.apiUnreachable"),
    detail: `${last.remedy ? "the node responds to full-size pings" : detail}; ${found}`,
    ...advising(last.remedy ? advice("node.openApiPort") : advice("node.seeConsole")),
  };
};

const RULES: Partial<Record<ProblemCode, Rule>> = {
  "node.unreachable"(problem, evidence) {
    if (isUntrusted(problem.report)) return asType("node.untrusted");
    const found = probed(problem, evidence);
    const age = evidence.kubernetesNode?.heartbeatAge;
    if (!age || durationMs(age) > HEARTBEAT_MS) return found;
    const detail = found?.detail ?? problem.detail;
    return {
      ...asType("node.apiUnreachable"),
      ...found,
      detail: `${detail}; its kubelet last reported to Kubernetes ${age.seconds} s ago`,
      explains: [],
    };
  },
  // A kubelet registers only when it starts, so this does not end by itself.
  "node.notRegistered": ({ detail }, { wasListed }) =>
    wasListed ? { detail: `${detail}: the Node object was deleted`, isConfirmed: true } : undefined,
  "etcd.noQuorum": (_, { withQuorum }) =>
    withQuorum.length === 0 ? undefined : {
      ...asType("etcd.peersUnreachable"),
      detail: `this member is isolated from the others; etcd has quorum on ${
        withQuorum.join(", ")
      }`,
      ...advising(advice("etcd.reconnect")),
    },
  "etcd.dataLost": missedCluster,
  "etcd.notBootstrapped"(problem, evidence) {
    const missed = missedCluster(problem, evidence);
    if (missed || evidence.withoutQuorum.length === 0) return missed;
    return advising(advice("etcd.awaitQuorum", { nodes: evidence.withoutQuorum.join(", ") }));
  },
  "etcd.removed"(_, { withQuorum, withoutQuorum }) {
    if (withQuorum.length > 0 || withoutQuorum.length === 0) return undefined;
    return advising(advice("etcd.keepData", { nodes: withoutQuorum.join(", ") }));
  },
  "endpoint.unreachable"({ detail }, { withKubernetes }) {
    if (NO_ROUTE.test(detail)) return advising(advice("endpoint.seeRoutes"));
    if (withKubernetes === undefined) return undefined;
    return advising(advice("endpoint.checkWay", { nodes: withKubernetes }));
  },
};

/** Whether the answers of other nodes can change what `why` says about this one. */
export function needsEvidence(report: NodeReport): boolean {
  const { answer } = report;
  if (!answer || isTalos(report)) return true;
  // Only the other control planes can show that there are two etcd clusters.
  const hasPeers = clusterOf(report) !== undefined && answer.members?.controlPlanes.length !== 1;
  return hasPeers || answer.problems.some(({ code }) => Object.hasOwn(RULES, code));
}

/** Whether a node works according to Kubernetes, and only this computer has no route to it. */
export function isOutOfReach(report: NodeReport, cluster: readonly NodeReport[]): boolean {
  if (!report.lacksRoute || isUntrusted(report)) return false;
  const { ready, heartbeatAge } = kubernetesNodeOf(report, cluster) ?? {};
  return ready === true && heartbeatAge !== undefined && durationMs(heartbeatAge) <= HEARTBEAT_MS;
}

/** Says why no node of `cluster` has listed the nodes of Kubernetes. Undefined if one has. */
export function listFault(cluster: readonly NodeReport[]): string | undefined {
  if (listedMembers(cluster)) return undefined;
  const reason = cluster.map(({ answer }) => answer?.members?.error).find(Boolean);
  const text = "Kubernetes did not return the node list";
  return reason ? `${text} (${quoted(reason)})` : text;
}

/**
 * Returns what Kubernetes knows about a node, according to any of `cluster`. A worker can influence
 * the result, so check it with `isOwnNode()` before advice names it.
 */
export function kubernetesNodeOf(
  { node, name: host, answer, isProven }: NodeReport,
  cluster: readonly NodeReport[],
): KubernetesNode | undefined {
  const isWorker = answer !== undefined && !isProven;
  const found = (listedMembers(cluster)?.nodes ?? []).filter(({ name, address }) =>
    name === node || isWorker && name === host ||
    address === node || answer?.addresses.includes(address)
  );
  // A worker chooses the address of its Node and all of its answer, but not the name or the role
  // of its Node. The most reliable sign is first.
  const signs: ((one: KubernetesNode) => boolean)[] = [
    (one) => one.name === host,
    (one) => one.controlPlane && !isWorker,
    (one) => one.address === node && (!answer || isNamed(one, answer)),
    (one) => one.address === node && isWorker,
    (one) => answer !== undefined && isNamed(one, answer),
  ];
  return signs.reduce((left, sign) => left.some(sign) ? left.filter(sign) : left, found)[0];
}

/**
 * Replaces an answer that has come from the address of a Node, but from the machine of another one.
 */
export function withoutMixups(
  reports: readonly NodeReport[],
  nodes: readonly KubernetesNode[] = [],
): NodeReport[] {
  return reports.flatMap((report) => {
    const { node, answer } = report;
    const owner = answer && nodes.find((one) => isNamed(one, answer));
    if (!answer || !owner) return [report];
    const here = nodes.filter(({ address }) => address === node);
    const isOwn = here.length === 0 || here.some((one) => isNamed(one, answer));
    const displaced = here.filter((one) => !isNamed(one, answer)).map(({ name }): NodeReport => ({
      node: isOwn ? name : node,
      absence: {
        code: "node.addressTaken",
        detail: `Kubernetes lists node ${name} at ${node}, but ${owner.name} responds there`,
      },
    }));
    return isOwn ? [report, ...displaced] : displaced;
  });
}

const CONTROL_PLANE_TAINT = "node-role.kubernetes.io/control-plane";

/** A worker that isn't registered, or was just deleted, still counts: that is the real problem. */
function hasNoWorkers({ nodes, removed }: Members, cluster: readonly NodeReport[]): boolean {
  return removed.length === 0 && nodes.every(({ controlPlane }) => controlPlane) &&
    cluster.every((report) => kubernetesNodeOf(report, cluster) !== undefined);
}

function cordonProblems(report: NodeReport, cluster: readonly NodeReport[]) {
  const own = kubernetesNodeOf(report, cluster);
  const members = listedMembers(cluster);
  if (!own || !members) return [];
  const shouldTakePods = members.workers.includes(own.address) || hasNoWorkers(members, cluster);
  const isTainted = shouldTakePods && members.nodes.every((one) => one.tainted);
  if (!own.cordoned && !isTainted) return [];
  const isLast = !own.tainted && members.nodes.every((one) => one.cordoned || one.tainted);
  const code = !own.cordoned ? "node.allTainted" : isLast ? "node.allCordoned" : "node.cordoned";
  const name = isOwnNodeName(own.name, report, cluster) ? own.name : undefined;
  const detail = `Kubernetes will not schedule new pods on ${name ?? "this node"}${
    code !== "node.cordoned" ? " or any other node" : ""
  }`;
  const removals = own.taints.map((key) => `${key}-`).join(" ");
  const problem = {
    ...asType(code, name),
    subject: "",
    detail,
    explains: [],
    isConfirmed: true,
  };
  if (code !== "node.allTainted") return [problem];
  if (own.controlPlane && own.taints.includes(CONTROL_PLANE_TAINT)) {
    const detail =
      "the cluster has no workers, and its control plane nodes don't accept regular pods";
    return [{ ...problem, detail, ...advising(advice("node.allowScheduling")) }];
  }
  if (removals === "" || name === undefined) return [problem];
  return [{ ...problem, ...advising(advice("node.removeTaints", { node: name, removals })) }];
}

/** Returns the seconds since the kubelet of a node that does not answer has reached Kubernetes. */
function silentSeconds(report: NodeReport, cluster: readonly NodeReport[]): number | undefined {
  if (report.error === undefined) return undefined;
  const age = kubernetesNodeOf(report, cluster)?.heartbeatAge;
  if (!age || durationMs(age) <= HEARTBEAT_MS) return undefined;
  return durationMs(age) / 1_000;
}

/** Returns an addition to the detail of a node that has failed together with others, or "". */
function jointFailureText(report: NodeReport, cluster: readonly NodeReport[]): string {
  const own = silentSeconds(report, cluster);
  if (own === undefined) return "";
  const together = cluster.filter((other) => {
    const seconds = silentSeconds(other, cluster) ?? Infinity;
    return Math.abs(seconds - own) <= HEARTBEAT_MS / 1_000;
  });
  const names = new Set(together.map((other) => kubernetesNodeOf(other, cluster)?.name));
  if (names.size < 2) return "";
  return `; ${names.size} nodes lost contact with Kubernetes at the same time, so they ` +
    "probably share a cause, such as a switch, a firewall or a host";
}

/** Returns the problems that only the other nodes, etcd or Kubernetes reveal. */
function inferredProblems(report: NodeReport, cluster: readonly NodeReport[]) {
  const ofEtcd = clusterProblem(report, cluster) ?? quorumProblem(report, cluster);
  const ofTalos = talosProblems(report, kubernetesNodeOf(report, cluster), cluster);
  return [...ofEtcd ? [ofEtcd] : [], ...ofTalos].map((problem) => {
    const explains = [...PROBLEM_TYPES[problem.code].explains, ...problem.explains ?? []];
    const { code, subject, detail } = problem;
    return { ...asType(code), subject, detail, explains, isConfirmed: true };
  });
}

/** How a member without a quorum looks to its own node. */
const WITHOUT_QUORUM = ["etcd.slow", "service.down/etcd"];

/** Says so if too few control planes answer for a quorum, in place of what follows from that. */
function withMajority(problem: Observed, cluster: readonly NodeReport[]): Observed {
  const { answer, isControlPlane } = problem.report;
  const loss = isControlPlane ? missingMajority(cluster) : undefined;
  if (loss === undefined) return problem;
  if (!answer) return { ...problem, detail: `${problem.detail}; ${loss}` };
  const isEffect = answer.state?.etcd === EtcdState.NO_QUORUM &&
    WITHOUT_QUORUM.includes(problemId(problem));
  if (!isEffect) return problem;
  const replaced = { ...asType("etcd.noQuorum"), subject: "", detail: loss };
  return { ...problem, ...replaced, advice: undefined, hint: undefined };
}

/** Explains a failed direct call. If it has a status, the node accepted the connection. */
function withOutage(problem: Observed, cluster: readonly NodeReport[]): Observed {
  const { code, detail, report: { isDirect, isControlPlane, lacksRoute, status } } = problem;
  if (code !== "node.unreachable" || !isDirect) return problem;
  if (status !== undefined) {
    return { ...problem, ...asType("node.apiUnreachable"), ...advising(advice("node.seeConsole")) };
  }
  if (isClientCutOff(cluster)) {
    const remedy = advising(advice("node.checkOwnNetwork"));
    return { ...problem, ...remedy, detail: `no known node responds; ${detail}` };
  }
  if (isControlPlane && areControlPlanesDown(cluster)) {
    return { ...problem, detail: `all control plane nodes are unreachable; ${detail}` };
  }
  return lacksRoute ? { ...problem, ...advising(advice("node.checkDirectAccess")) } : problem;
}

/** Returns the problems of a node. `cluster` has all nodes that were asked. */
export function observations(report: NodeReport, cluster: readonly NodeReport[]): Observed[] {
  if (isOutOfReach(report, cluster)) return [];
  const { node, answer, error = "", absence, isControlPlane } = report;
  const kubernetesNode = kubernetesNodeOf(report, cluster);
  const own = answer?.problems.map((one) => asReported(one, report, cluster)) ?? [{
    ...asType(absence?.code ?? "node.unreachable"),
    subject: "",
    detail: absence?.detail ?? quoted(error),
    explains: [
      ...isControlPlane ? OUTAGE_EFFECTS : [],
      ...kubernetesNode ? [`cluster:pods.noNetwork/${kubernetesNode.name}`] : [],
    ],
    isConfirmed: true,
  }];
  // The same machine can have been asked by two names.
  const others = cluster.filter((one) =>
    one !== report &&
    (one.answer?.hostname !== answer?.hostname || one.isProven !== report.isProven)
  );
  const withEtcd = (state: EtcdState) =>
    others.filter((one) => one.answer?.state?.etcd === state).map((one) => one.node);
  const evidence = {
    withQuorum: withEtcd(EtcdState.QUORUM),
    withoutQuorum: withEtcd(EtcdState.NO_QUORUM),
    withKubernetes: others.find((one) => one.answer?.members?.complete)?.node,
    kubernetesNode,
    wasListed: listedMembers(cluster)?.removed.some(({ address }) => address === node) ?? false,
  };
  const cordoned = answer ? cordonProblems(report, cluster) : [];
  const jointFailure = jointFailureText(report, cluster);
  const isQuorumLost = !answer && isControlPlane && hasLostQuorum(cluster);
  return [...own, ...cordoned, ...inferredProblems(report, cluster)].map((one) => {
    const problem = { ...one, node, report };
    const rule = Object.hasOwn(RULES, one.code) ? RULES[one.code as ProblemCode] : undefined;
    const found = rule?.(problem, evidence);
    const detail = (found?.detail ?? problem.detail) + jointFailure;
    const observed = withMajority(withOutage({ ...problem, ...found, detail }, cluster), cluster);
    if (!isQuorumLost) return observed;
    return { ...observed, remedy: [...observed.remedy, advicePhrase(advice("etcd.recover"))] };
  });
}
