/** Describes failing workloads and objects. Anything that a pod or an Event says is quoted. */
import { PROBLEM_TYPES, type ProblemCode } from "$lib/problems/mod.ts";
import { limitItems, quoted } from "$lib/text/mod.ts";
import { hasUnavailableReplicas, workloadId } from "$lib/workloads/mod.ts";
import { Workload_Symptom as Symptom } from "$proto/cluster/cluster_pb.ts";
import type { Finding } from "./diagnose.ts";
import {
  failingWorkloads,
  isDown,
  isLongRunning,
  isNormalStart,
  type PodFault,
  subjectOf,
} from "./pod_faults.ts";

/** Faults that are reported together. The first one is quoted. */
export type Group = readonly [PodFault, ...PodFault[]];

const MAX_NAMED = 3;
/** With the code after it, a headline fits in 120 columns unless its names are long. */
const HEADLINE_WIDTH = 100;
const MIN_QUOTE_LENGTH = 56;

const STATES: Partial<Record<Symptom, string>> = {
  [Symptom.RUN_FAILED]: "has failed",
  [Symptom.TERMINATING]: "is stuck terminating",
  [Symptom.NO_ENDPOINTS]: "has no endpoints",
  [Symptom.REFUSING]: "is refusing connections",
  [Symptom.NO_ADDRESS]: "has no external address",
  [Symptom.UNBOUND]: "is not bound",
  [Symptom.WARNINGS]: "has recurring warning events",
};

/** @param namesNode whether the node of the first fault belongs in the headline */
export function finding(code: ProblemCode, group: Group, namesNode = false): Finding {
  const [first] = group;
  const [subject = "", ...others] = failingWorkloads(group);
  const state = code === "workload.failsOnNode" ? "fails only" : stateText(first);
  const place = namesNode ? ` on ${first.node} (${first.pod.node})` : "";
  const more = others.length > 0 ? `, along with ${others.length} more` : "";
  const { headline, isComplete } = headlineFor(`${subject} ${state}${place}${more}`, first.pod);
  return {
    code,
    subject,
    summary: PROBLEM_TYPES[code].summary,
    headline,
    detail: detailText(group, isComplete),
    ...first.pod.excerpt.length > 0 && { log: first.pod.excerpt.map(quoted) },
    nodes: [...new Set(group.flatMap(({ node }) => node ?? []))],
  };
}

function stateText(fault: PodFault): string {
  const { workload, pod } = fault;
  const state = STATES[workload.symptom];
  if (state) return state;
  // A controller with several workloads isn't down because one of them is.
  if (isDown(workload) && subjectOf(workload) === workloadId(workload)) return "is down";
  if (isNormalStart(fault)) return "is starting";
  if (pod.name === "" && !pod.vague) return "cannot create pods";
  return workload.updating && workload.canUndo && !hasUnavailableReplicas(workload)
    ? "cannot roll out its update"
    : "is failing";
}

/** The parts of Kubernetes' messages that say nothing about the cause. */
const BOILERPLATE = [
  /^\(combined from similar events\): /,
  /^(Error creating: )?pods "[^"]*" is forbidden: /,
  // A status such as `ErrImagePull: `.
  /^([A-Z][a-z]+){2,}: (?=\S)/,
  /rpc error: code = \w+ desc = /,
  / \(pod: "[^"]*", container: [^)]*\)$/,
];

const CONTAINER_STATE = /^container \S+ [\w ()]+(: |$)/;

function withoutBoilerplate(reason: string): string {
  return BOILERPLATE.reduce((rest, pattern) => rest.replace(pattern, ""), reason);
}

/** Returns what a pod has reported beyond the state of its container. It can be empty. */
export function ownMessage({ reason }: PodFault["pod"]): string {
  return withoutBoilerplate(reason).replace(CONTAINER_STATE, "");
}

/** Appends a pod's message to `start`. `isComplete` says whether all of it fits. */
export function headlineFor(
  start: string,
  pod: PodFault["pod"],
): { headline: string; isComplete: boolean } {
  const maxLength = Math.max(MIN_QUOTE_LENGTH, HEADLINE_WIDTH - `${start}: “”`.length);
  const whole = withoutBoilerplate(pod.reason).replace(/\s+/g, " ");
  const isComplete = whole.length <= maxLength;
  const message = isComplete ? whole : shortened(ownMessage(pod) || whole, maxLength);
  return { headline: `${start}: ${quoted(message)}`, isComplete };
}

/** Drops words from the middle, because wrapped errors have their cause at the end. */
function shortened(text: string, maxLength: number): string {
  const line = text.replace(/\s+/g, " ");
  if (line.length <= maxLength) return line;
  const head = line.slice(0, Math.max(0, line.lastIndexOf(" ", maxLength * 0.4)));
  const tailStart = line.indexOf(" ", line.length - (maxLength - head.length - " …".length));
  return `${head} …${tailStart < 0 ? "" : line.slice(tailStart)}`.trim();
}

/** @param isInHeadline whether the headline has the first pod's whole message */
function detailText(group: Group, isInHeadline: boolean): string {
  const [{ workload, pod, isConfirmed }] = group;
  const subject = subjectOf(workload);
  const [, ...others] = limitItems(failingWorkloads(group), MAX_NAMED);
  const name = workloadId(workload);
  const owner = subject === name ? "" : ` (managed by ${subject})`;
  const update = isConfirmed ? ", and its update is stuck" : ", and is being updated";
  const state = isLongRunning(workload)
    ? `has ${workload.ready} of ${workload.wanted} pods ready`
    : STATES[workload.symptom] ?? "is failing";
  const also = others.length > 0 ? ` (also affected: ${others.join(", ")})` : "";
  const isUpdate = workload.updating && workload.canUndo;
  const summary = `${name}${owner} ${state}${isUpdate ? update : ""}${also}`;
  return [summary, ...podTexts(pod, isInHeadline)].join("; ");
}

/** Any client that can create a pod controls its messages, so they are quoted. */
export function podTexts(pod: PodFault["pod"], isInHeadline = false): string[] {
  const { name, reason, notes, restarts, dependsOn } = pod;
  const messages = [isInHeadline ? "" : reason, notes].filter(Boolean).map(quoted).join("; ");
  const speaker = name === "" ? messages && "Kubernetes reports" : `pod ${name}`;
  return [
    messages ? `${speaker}: ${messages}` : speaker,
    restarts > 0 ? `restarts: ${restarts}` : "",
    dependsOn && `the pod depends on ${dependsOn}`,
  ].filter(Boolean);
}
