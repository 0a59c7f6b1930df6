/**
 * Adds the failing workloads and other objects to a diagnosis. Each becomes the effect of a known
 * problem or of something that it depends on, or else a cause.
 */
import { adviceText, type ProblemCode, problemType } from "$lib/problems/mod.ts";
import { quoted } from "$lib/text/mod.ts";
import { workloadId } from "$lib/workloads/mod.ts";
import { Workload_Symptom as Symptom } from "$proto/cluster/cluster_pb.ts";
import { changesBefore } from "./changes.ts";
import {
  type Diagnosis,
  type Explanation,
  type Finding,
  isNoticedLate,
  shownChange,
} from "./diagnose.ts";
import type { NodeReport } from "./evidence.ts";
import { finding, type Group, headlineFor, ownMessage, podTexts } from "./fault_texts.ts";
import { asFinding } from "./history.ts";
import { isMachineOf } from "./node_identity.ts";
import {
  CRASH_LOOP_RESTARTS,
  failingSeconds,
  failingWorkloads,
  hasOwnError,
  isDown,
  isLongRunning,
  isNormalStart,
  isProbeFailure,
  isSuspect,
  type PodFault,
  SLACK_SECONDS,
  subjectOf,
} from "./pod_faults.ts";
import { changesBeforeProblem, objectText, type RecentChanges } from "./recent_changes.ts";
import { undoAdvice } from "./remedy.ts";
import { workloadVerdict } from "./workload_advice.ts";

/** What is known besides the failing pods. */
export interface PodContext {
  /** The time of this computer. */
  readonly nowMs: number;
  readonly recent: RecentChanges;
  /** The answers of the nodes, which have the changes of their configurations. */
  readonly cluster: readonly NodeReport[];
  /** The flags that select the cluster in a command, such as `--context`. */
  readonly flags: readonly string[];
}

/** Returns the diagnosis with the faults, and with the recent changes in Kubernetes. */
export function withPodFaults(
  { nodes, causes }: Diagnosis,
  faults: readonly PodFault[],
  context: PodContext,
): Diagnosis {
  const knownCause = (fault: PodFault) => causes.find((cause) => explains(cause, fault));
  const rootOf = rootFinder(faults);
  const byCause = Map.groupBy(faults, (fault) => knownCause(fault) ?? knownCause(rootOf(fault)));
  const known = causes.map((cause) => withEffects(cause, byCause.get(cause) ?? [], context));
  const unexplained = byCause.get(undefined) ?? [];
  const roots = unexplained.filter((fault) => rootOf(fault) === fault);
  const victims = Map.groupBy(unexplained.filter((fault) => rootOf(fault) !== fault), rootOf);
  const victimsOf = (group: Group) => group.flatMap((root) => victims.get(root) ?? []);
  const own = [true, false].flatMap((isConfirmed) =>
    ownCauses(roots.filter((fault) => fault.isConfirmed === isConfirmed))
  ).map(([code, group]) => explanation(code, group, victimsOf(group), context));
  // What has broken others comes first.
  own.sort((a, b) => b.consequences.length - a.consequences.length);
  return { nodes, causes: withServedApis([...known, ...own], faults) };
}

/** Lists each unavailable APIService under the cause of the failing workload that serves it. */
function withServedApis(causes: Explanation[], faults: readonly PodFault[]): Explanation[] {
  const causeOf = ({ code, subject, minor }: Explanation) => {
    const server = faults.find(({ workload }) => workload.apiServices.includes(subject));
    if (code !== "apiserver.apiServiceDown" || !minor || !server) return undefined;
    const isServer = (one: Finding) => one.subject === subjectOf(server.workload);
    return causes.find((cause) => [cause, ...cause.consequences].some(isServer));
  };
  const effectsOf = Map.groupBy(causes, causeOf);
  return (effectsOf.get(undefined) ?? []).map((cause) => {
    const apis = (effectsOf.get(cause) ?? []).flatMap((
      api,
    ) => [asFinding(api), ...api.consequences]);
    return { ...cause, consequences: [...apis, ...cause.consequences] };
  });
}

/** Returns a function that follows what a fault depends on. Faults in a cycle stand alone. */
function rootFinder(faults: readonly PodFault[]): (fault: PodFault) => PodFault {
  const byId = Map.groupBy(faults, ({ workload }) => workloadId(workload));
  return (fault) => {
    const seen = new Set<PodFault>();
    for (let current = fault; !seen.has(current);) {
      seen.add(current);
      const [next] = byId.get(current.pod.dependsOn) ?? [];
      if (!next) return current;
      current = next;
    }
    return fault;
  };
}

/** Whether a problem on the pod's node, or of its add-on, began before the pod failed. */
function explains(cause: Explanation, { workload, pod, node, isConfirmed }: PodFault): boolean {
  // A new problem does not hide a fault that has lasted. An outage confirms it instead.
  const wouldHide = !cause.confirmed && isConfirmed && !isDown(workload);
  const isWaiting = isLongRunning(workload) || workload.symptom === Symptom.RUN_FAILING;
  const isStopping = workload.symptom === Symptom.TERMINATING && node !== undefined;
  if (cause.minor || wouldHide || !isWaiting && !isStopping) return false;
  const findings = [cause, ...cause.consequences];
  const isItsAddOn = ({ code, subject }: Finding) =>
    problemType(code).area === "addon" && subject === workload.name;
  if (workload.namespace === "kube-system" && findings.some(isItsAddOn)) return true;
  const inPlace = findings.filter(({ code, nodes }) =>
    node === undefined ? problemType(code).blocksScheduling : nodes.includes(node)
  );
  // A container that exits says why itself, and may have done so for days.
  if (inPlace.length === 0 || pod.restarts >= CRASH_LOOP_RESTARTS) return false;
  if ([cause, ...inPlace].some(isNoticedLate)) return true;
  return pod.ageSeconds <= (cause.ageSeconds ?? Infinity) + SLACK_SECONDS;
}

function withEffects(
  cause: Explanation,
  faults: readonly PodFault[],
  { recent }: PodContext,
): Explanation {
  const groups = groupsBy(faults, ({ workload }) => workload);
  const explained = {
    ...cause,
    confirmed: cause.confirmed || faults.some(({ workload }) => isDown(workload)),
    consequences: [...cause.consequences, ...effects(faults)],
    changes: changesBeforeProblem({ ...cause, faults }, recent),
  };
  // A node knows that no pod of an add-on is ready, and whether it was edited. The pods say why.
  const ofAddOn = groups.find(([{ workload }]) =>
    workload.namespace === "kube-system" && workload.name === cause.subject
  );
  if (!ofAddOn) return explained;
  const [{ pod }] = ofAddOn;
  const log = pod.excerpt.length > 0 && { log: pod.excerpt.map(quoted) };
  if (cause.code === "addon.failing") {
    const { headline } = headlineFor(`${cause.summary} (${cause.subject})`, pod);
    return { ...explained, ...log, headline };
  }
  if (cause.code !== "addon.notReady") return explained;
  const detail = [cause.detail, ...podTexts(pod)].join("; ");
  return { ...explained, ...log, detail, causeKnown: !pod.vague };
}

function effects(faults: readonly PodFault[]): Finding[] {
  return groupsBy(faults, ({ workload }) => workload)
    .map((group) => finding("workload.failing", group));
}

function groupsBy(faults: readonly PodFault[], key: (fault: PodFault) => unknown): Group[] {
  return [...Map.groupBy(faults, key).values()].flatMap(toGroup);
}

/** Returns no group for no faults. A workload that has worked shows best what is wrong. */
function toGroup(faults: readonly PodFault[]): Group[] {
  const [first, ...rest] = faults.toSorted((a, b) => Number(isSuspect(a)) - Number(isSuspect(b)));
  return first ? [[first, ...rest]] : [];
}

/** Groups the faults by their node if that is to blame, and else by their message. */
function ownCauses(faults: readonly PodFault[]): (readonly [ProblemCode, Group])[] {
  const ofNodes = groupsBy(faults.filter(failsOnlyThere), ({ node }) => node).flatMap(blamedOnNode);
  const blamed = new Set(ofNodes.flat());
  const ofWorkloads = groupsBy(faults.filter((fault) => !blamed.has(fault)), symptomKey);
  const others = [...Map.groupBy(ofWorkloads, (group) => causeKey(group[0]) ?? group).values()]
    .flatMap((alike) => toGroup(alike.flat()))
    .sort((a, b) => b.length - a.length);
  return [
    ...ofNodes.map((group) => ["workload.failsOnNode", group] as const),
    ...others.map((group) => ["workload.failing", group] as const),
  ];
}

/** Whether all pods of the workload on the node of this one fail, and none on another node. */
function failsOnlyThere(fault: PodFault): boolean {
  const { workload, pod } = fault;
  if (pod.node === "" || workload.updating || isNormalStart(fault)) return false;
  if (!isLongRunning(workload) || workloadVerdict(fault).place === "cluster") return false;
  return !workload.readyNodes.includes(pod.node) &&
    workload.failing.every(({ node }) => node === pod.node);
}

/** Returns those of the faults on one node that point to the node, because they work elsewhere. */
function blamedOnNode(faults: Group): Group[] {
  const witnesses = faults.filter(({ workload }) => workload.readyNodes.length > 0);
  // One replica can fail for its own data. It takes a DaemonSet or two workloads to blame a node.
  const hasDaemonSet = witnesses.some(({ workload }) => workload.kind === "DaemonSet");
  return hasDaemonSet || failingWorkloads(witnesses).length > 1 ? toGroup(witnesses) : [];
}

/** Is the same for the pods of one workload that fail alike. */
function symptomKey({ workload, pod }: PodFault): string {
  return `${subjectOf(workload)} ${pod.reason.replace(/"[^"]*"|\S*\d\S*/g, "")}`;
}

/** Timestamps, and the IDs of containers and sandboxes. */
const VOLATILE = /(\d{4}[-/]\d\d[-/]\d\d.|\d{4} )?\d\d:\d\d:\d\d([.,]\d+)?|\b[\da-f]{64}\b/g;

/** Is the same for workloads with the same error. An exit code or a failed probe is not one. */
function causeKey(fault: PodFault): string | undefined {
  const { workload, pod } = fault;
  const error = [ownMessage(pod), ...pod.excerpt].join("").replace(VOLATILE, "");
  const isSpecific = hasOwnError(fault) && error !== "" && !isProbeFailure(pod);
  return isSpecific ? `${isLongRunning(workload)} ${error}` : undefined;
}

/** @param victims the faults of other workloads that depend on those in `group` */
function explanation(
  code: ProblemCode,
  group: Group,
  victims: readonly PodFault[],
  context: PodContext,
): Explanation {
  const [first] = group;
  const isOfNode = code === "workload.failsOnNode";
  const verdict = workloadVerdict(first);
  const isNodeInvolved = isOfNode || verdict.place === "node";
  const found = finding(code, group, isNodeInvolved);
  const ageSeconds = Math.max(...group.map(failingSeconds));
  const observedSeconds = Math.max(...group.map(({ pod }) => pod.ageSeconds));
  const report = context.cluster.find(({ node }) => node === first.node);
  // A pod that has stated its own error gives no reason to suspect its node.
  const nodeChanges = (seconds: number) =>
    report && (isNodeInvolved || first.pod.vague)
      ? changesBefore(report, code, seconds * 1_000)
      : [];
  const ofNode = [ageSeconds, observedSeconds].map(nodeChanges).find(({ length }) => length) ?? [];
  const ages = { ageSeconds, observedSeconds };
  const affected = { ...found, ...ages, faults: group, changes: ofNode.map(shownChange) };
  const changes = changesBeforeProblem(affected, context.recent);
  const runsThere = report !== undefined && isMachineOf(first.pod.node, report, context.cluster);
  const mayUndo = isNodeInvolved && runsThere && !verdict.blamesWorkload;
  const undo = mayUndo ? undoAdvice(ofNode) : undefined;
  const targets = { node: report?.target ?? report?.node, flags: context.flags };
  const steps = [...verdict.advice, ...undo ? [undo] : []].map((step) => adviceText(step, targets));
  const secrets = first.workload.secrets.map(objectText);
  return {
    ...found,
    detail: found.detail + webhooksText(first),
    remedy: steps.join("; "),
    confirmed: [first, ...victims].some(({ isConfirmed }) => isConfirmed),
    ...[...group, ...victims].every(isNormalStart) && { starting: true },
    minor: !isOfNode && isMinor([...group, ...victims.filter(({ isConfirmed }) => isConfirmed)]),
    causeKnown: !verdict.isVague,
    since: new Date(context.nowMs - ageSeconds * 1_000).toISOString().replace(/\.\d+/, ""),
    ageSeconds,
    consequences: effects(victims),
    changes,
    ...secrets.length > 0 && { uncheckedSecrets: secrets },
  };
}

function webhooksText({ workload }: PodFault): string {
  if (workload.webhookConfigurations.length === 0) return "";
  return `; its pods are checked by ${workload.webhookConfigurations.map(objectText).join(", ")}`;
}

/** One application that fails alone is a minor problem, unless it has worked and is down now. */
function isMinor(faults: readonly PodFault[]): boolean {
  const workloads = faults.map(({ workload }) => workload).filter(isLongRunning);
  const namespaces = new Set(workloads.map(({ namespace }) => namespace));
  return namespaces.size <= 1 && !namespaces.has("kube-system") && !workloads.some(isDown);
}
