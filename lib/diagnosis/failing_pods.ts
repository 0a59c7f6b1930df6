/**
 * Adds the workloads with unavailable replicas to a diagnosis. Each becomes the effect of a known
 * problem, or else a cause that names the place and quotes Kubernetes or the container.
 */
import {
  adviceText,
  phraseText,
  PROBLEM_TYPES,
  type ProblemCode,
  problemType,
  tableRemedy,
} from "$lib/problems/mod.ts";
import { limitItems, quoted } from "$lib/text/mod.ts";
import {
  changesBefore,
  type Diagnosis,
  type Explanation,
  type Finding,
  shownChange,
} from "./diagnose.ts";
import type { NodeReport } from "./evidence.ts";
import { isMachineOf } from "./node_identity.ts";
import {
  CRASH_LOOP_RESTARTS,
  failingSeconds,
  failingWorkloads,
  isDown,
  isNormalStart,
  isStarting,
  isSuspect,
  type PodFault,
  SLACK_SECONDS,
} from "./pod_faults.ts";
import { changesBeforeProblem, objectText, type RecentChanges } from "./recent_changes.ts";
import { undoAdvice } from "./remedy.ts";
import { type Verdict, workloadVerdict } from "./workload_advice.ts";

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

/** Faults that are reported together. The first one is quoted. */
type Group = readonly [PodFault, ...PodFault[]];

/** Workloads that begin to fail within this time can have one cause. */
const TOGETHER_SECONDS = 60;
const MAX_NAMED = 3;

/** Returns the diagnosis with the faults, and with the recent changes in Kubernetes. */
export function withPodFaults(
  { nodes, causes }: Diagnosis,
  faults: readonly PodFault[],
  context: PodContext,
): Diagnosis {
  const byCause = Map.groupBy(faults, (fault) => causes.find((cause) => explains(cause, fault)));
  const known = causes.map((cause) => withEffects(cause, byCause.get(cause) ?? [], context));
  const unexplained = byCause.get(undefined) ?? [];
  const confirmed = ownCauses(unexplained.filter(({ isConfirmed }) => isConfirmed), context);
  const recent = ownCauses(unexplained.filter(({ isConfirmed }) => !isConfirmed), context);
  return { nodes, causes: [...known, ...confirmed, ...recent] };
}

/** Whether a problem on the pod's node, or of its add-on, began before the pod failed. */
function explains(cause: Explanation, { workload, pod, node, isConfirmed }: PodFault): boolean {
  // A new problem does not hide a fault that has lasted. An outage confirms it instead.
  const wouldHide = !cause.confirmed && isConfirmed && !isDown(workload);
  if (cause.minor || wouldHide) return false;
  const findings = [cause, ...cause.consequences];
  const isItsAddOn = ({ code, subject }: Finding) =>
    problemType(code).area === "addon" && subject === workload.name;
  if (workload.namespace === "kube-system" && findings.some(isItsAddOn)) return true;
  const isInPlace = findings.some(({ code, nodes }) =>
    node === undefined ? problemType(code).blocksScheduling : nodes.includes(node)
  );
  // A container that exits says why itself, and may have done so for days.
  if (!isInPlace || pod.restarts >= CRASH_LOOP_RESTARTS) return false;
  // The age of a problem that a probe finds is only the time since that probe first ran.
  if (problemType(cause.code).isProbed) return true;
  return pod.ageSeconds <= (cause.ageSeconds ?? Infinity) + SLACK_SECONDS;
}

function withEffects(
  cause: Explanation,
  faults: readonly PodFault[],
  { recent }: PodContext,
): Explanation {
  const groups = groupsBy(faults, ({ workload }) => workload);
  const effects = groups.map((group) => finding("workload.failing", group));
  const explained = {
    ...cause,
    confirmed: cause.confirmed || faults.some(({ workload }) => isDown(workload)),
    consequences: [...cause.consequences, ...effects],
    changes: changesBeforeProblem({ ...cause, faults }, recent),
  };
  // A node knows that no pod of an add-on is ready, and whether it was edited. The pods say why.
  const ofAddOn = groups.find(([{ workload }]) =>
    workload.namespace === "kube-system" && workload.name === cause.subject
  );
  if (cause.code !== "addon.notReady" || !ofAddOn) return explained;
  const [{ pod }] = ofAddOn;
  const detail = `${cause.detail}; ${podText(pod)}`;
  return { ...explained, detail, causeKnown: !pod.vague && !isStarting(pod) };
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
function ownCauses(faults: readonly PodFault[], context: PodContext): Explanation[] {
  const ofNodes = groupsBy(faults.filter(failsOnlyThere), ({ node }) => node).flatMap(blamedOnNode);
  const blamed = new Set(ofNodes.flat());
  const others = groupsBy(faults.filter((fault) => !blamed.has(fault)), messageKey)
    .sort((a, b) => b.length - a.length);
  return [
    ...ofNodes.map((group) => explanation("workload.failsOnNode", group, context)),
    ...others.map((group) => explanation("workload.failing", group, context)),
  ];
}

/** Whether all pods of the workload on the node of this one fail, and none on another node. */
function failsOnlyThere(fault: PodFault): boolean {
  const { workload, pod } = fault;
  if (pod.node === "" || workload.updating || isNormalStart(fault)) return false;
  return !workload.readyNodes.includes(pod.node) &&
    workload.failing.every(({ node }) => node === pod.node);
}

/**
 * Returns those of the faults on one node that point to the node. At least one workload has to work
 * elsewhere. A workload without other pods counts if it has worked, and failed at the same time.
 */
function blamedOnNode(faults: Group): Group[] {
  const witnesses = faults.filter(({ workload }) => workload.readyNodes.length > 0);
  const beganWithWitness = (fault: PodFault) =>
    witnesses.some((witness) =>
      Math.abs(failingSeconds(witness) - failingSeconds(fault)) <= TOGETHER_SECONDS
    );
  const joined = faults.filter((fault) =>
    !witnesses.includes(fault) && !isSuspect(fault) && beganWithWitness(fault)
  );
  const all = [...witnesses, ...joined];
  // One replica can fail for its own data. It takes a DaemonSet or two workloads to blame a node.
  const hasDaemonSet = witnesses.some(({ workload }) => workload.kind === "DaemonSet");
  return hasDaemonSet || failingWorkloads(all).length > 1 ? toGroup(all) : [];
}

/** Returns the message of a fault without the names and numbers that differ between pods. */
function messageKey({ pod }: PodFault): string {
  return pod.reason.replace(/"[^"]*"|\S*\d\S*/g, "");
}

function finding(code: ProblemCode, group: Group): Finding {
  return {
    code,
    subject: failingWorkloads(group)[0] ?? "",
    summary: PROBLEM_TYPES[code].summary,
    detail: detailText(group),
    nodes: [...new Set(group.flatMap(({ node }) => node ?? []))],
  };
}

function detailText(group: Group): string {
  const [{ workload, pod, isConfirmed }] = group;
  const [name, ...others] = limitItems(failingWorkloads(group), MAX_NAMED);
  const also = others.length > 0 ? ` (also: ${others.join(", ")})` : "";
  const update = isConfirmed ? ", and its update is stuck" : ", and is being updated";
  const state = `${name} has ${workload.ready} of ${workload.wanted} pods ready` +
    (workload.updating && workload.canUndo ? update : "");
  return `${state}${also}; ${podText(pod)}`;
}

function podText(pod: PodFault["pod"]): string {
  const speaker = pod.name === "" ? "Kubernetes reports" : `pod ${pod.name}`;
  // Any client that can create a pod controls its message, so it is quoted.
  return `${speaker}: ${quoted(pod.reason)}`;
}

function explanation(code: ProblemCode, group: Group, context: PodContext): Explanation {
  const [first] = group;
  const found = finding(code, group);
  const ageSeconds = Math.max(...group.map(({ pod }) => pod.ageSeconds));
  const report = context.cluster.find(({ node }) => node === first.node);
  const ofNode = report ? changesBefore(report, code, ageSeconds * 1_000) : [];
  const affected = { ...found, ageSeconds, faults: group, changes: ofNode.map(shownChange) };
  const changes = changesBeforeProblem(affected, context.recent);
  const verdict = workloadVerdict(first, changes.length > 0);
  const isUnexplained = !verdict.causeKnown && !isNormalStart(first);
  const runsThere = report !== undefined && isMachineOf(first.pod.node, report, context.cluster);
  const undo = isUnexplained && runsThere ? undoAdvice(ofNode) : undefined;
  const targets = { node: report?.target ?? report?.node, flags: context.flags };
  const steps = [
    ...verdict.blamesWorkload ? [phraseText(tableRemedy(code, ""))] : [],
    ...[...verdict.advice, ...undo ? [undo] : []].map((step) => adviceText(step, targets)),
  ];
  return {
    ...found,
    detail: found.detail + webhooksText(first, verdict),
    remedy: steps.join("; "),
    confirmed: first.isConfirmed,
    ...group.every(isNormalStart) && { starting: true },
    minor: code === "workload.failing" && isMinor(group),
    causeKnown: verdict.causeKnown,
    since: new Date(context.nowMs - ageSeconds * 1_000).toISOString().replace(/\.\d+/, ""),
    ageSeconds,
    consequences: [],
    changes,
  };
}

function webhooksText({ workload }: PodFault, { blamesWebhooks }: Verdict): string {
  if (!blamesWebhooks) return "";
  return `; its pods pass ${workload.webhookConfigurations.map(objectText).join(", ")}`;
}

/** One application that fails alone is a minor problem, unless it has worked and is down now. */
function isMinor(group: Group): boolean {
  const namespaces = new Set(group.map(({ workload }) => workload.namespace));
  const isOneApplication = namespaces.size === 1 && !namespaces.has("kube-system");
  return isOneApplication && !group.some(({ workload }) => isDown(workload));
}
