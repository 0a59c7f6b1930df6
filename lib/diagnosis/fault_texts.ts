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
const MAX_HEADLINE_QUOTE = 160;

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
  return {
    code,
    subject,
    summary: PROBLEM_TYPES[code].summary,
    headline: `${subject} ${state}${place}${more}: ${quoted(shortReason(first.pod.reason))}`,
    detail: detailText(group),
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

/** Drops the boilerplate, and the middle of a long message. */
function shortReason(reason: string): string {
  const text = BOILERPLATE.reduce((rest, pattern) => rest.replace(pattern, ""), reason)
    .replace(/\s+/g, " ");
  if (text.length <= MAX_HEADLINE_QUOTE) return text;
  const half = MAX_HEADLINE_QUOTE / 2;
  return `${text.slice(0, half)} … ${text.slice(-half)}`.toWellFormed();
}

function detailText(group: Group): string {
  const [{ workload, pod, isConfirmed }] = group;
  const subject = subjectOf(workload);
  // Similar messages can still name different objects.
  const texts = [...Map.groupBy(group, (fault) => subjectOf(fault.workload))].map(
    ([id, faults]) => {
      const reason = faults[0]?.pod.reason ?? "";
      return reason === pod.reason ? id : `${id} with ${quoted(shortReason(reason))}`;
    },
  );
  const [, ...others] = limitItems(texts, MAX_NAMED);
  const name = workloadId(workload);
  const owner = subject === name ? "" : ` (managed by ${subject})`;
  const update = isConfirmed ? ", and its update is stuck" : ", and is being updated";
  const state = isLongRunning(workload)
    ? `has ${workload.ready} of ${workload.wanted} pods ready`
    : STATES[workload.symptom] ?? "is failing";
  const also = others.length > 0 ? ` (also affected: ${others.join(", ")})` : "";
  const isUpdate = workload.updating && workload.canUndo;
  return `${name}${owner} ${state}${isUpdate ? update : ""}${also}; ${podText(pod)}`;
}

export function podText({ name, reason, restarts, dependsOn }: PodFault["pod"]): string {
  const speaker = name === "" ? "Kubernetes reports" : `pod ${name}`;
  const count = restarts > 0 ? `; restarts: ${restarts}` : "";
  const needs = dependsOn === "" ? "" : `; the pod depends on ${dependsOn}`;
  // Any client that can create a pod controls its message, so it is quoted.
  return `${speaker}: ${quoted(reason)}${count}${needs}`;
}
