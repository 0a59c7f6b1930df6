/** Turns the problems of nodes into their root causes. */
import {
  ADVICE_TYPES,
  PROBLEM_TYPES,
  type ProblemCode,
  problemId,
  problemType,
  rootCauses,
} from "$lib/problems/mod.ts";
import { ageOf, changesBefore, type EarlierChange } from "./changes.ts";
import { kubernetesNodeOf, type NodeReport, observations, type Observed } from "./evidence.ts";
import { type Blame, blameLeader } from "./leaders.ts";
import { quotation, remedyText } from "./remedy.ts";

/** A problem that one node or several have. */
export interface Finding {
  readonly code: string;
  readonly subject: string;
  readonly summary: string;
  /** For a Kubernetes object: a line that names it, and quotes the cause. */
  readonly headline?: string;
  readonly detail: string;
  /** Quoted lines from the log of a failing container. */
  readonly log?: readonly string[];
  /** The worker from which `detail` is quoted. Its words cannot be verified. */
  readonly quotedFrom?: string;
  readonly nodes: readonly string[];
}

/** A root cause. */
export interface Explanation extends Finding {
  readonly remedy: string;
  /** A remedy in the words of the node, for which this release has no row. */
  readonly hint?: string;
  /** False while it may be a part of a normal start, and end by itself. */
  readonly confirmed: boolean;
  /** Set for workloads whose pods are starting, without an error so far. */
  readonly starting?: true;
  /** Whether the node can work in spite of this problem. */
  readonly minor: boolean;
  /** False if the problem is only a symptom. */
  readonly causeKnown: boolean;
  /** Absent for a node that does not answer. */
  readonly since?: string;
  readonly ageSeconds?: number;
  /** Set if `since` is only when a node noticed the problem, so it may be older. */
  readonly mayBeOlder?: true;
  readonly consequences: readonly Finding[];
  /** The recent changes that can be related to the problem, the most likely first. */
  readonly changes: readonly ShownChange[];
  /** The Secrets that the workload uses. They are never read, so `changes` can't include them. */
  readonly uncheckedSecrets?: readonly string[];
}

/** A change on the first node of a problem, or of an object in Kubernetes. */
export interface ShownChange {
  /** `boot`, `upgrade`, `configuration` or `kubernetes`. */
  readonly kind: string;
  readonly description: string;
  readonly secondsBefore: number;
}

export interface Diagnosis {
  readonly nodes: readonly {
    node: string;
    hostname: string;
    answers: boolean;
    talosVersion?: string;
  }[];
  /** The root causes, the most important first. */
  readonly causes: readonly Explanation[];
}

/** Joins the problems that several nodes have. The first one gives the detail. */
function findings(problems: readonly Observed[]): Finding[] {
  return [...Map.groupBy(problems, problemId).values()].map((same) => {
    const { code, subject, summary, detail, node, report } = same[0]!;
    const nodes = [...new Set(same.map(({ node }) => node))];
    // A worker can also claim that it has no type.
    const isQuoted = report.answer?.state?.machineType !== "controlplane" &&
      report.answer?.problems.some((one) => one.code === code);
    return { code, subject, summary, detail, ...isQuoted && { quotedFrom: node }, nodes };
  });
}

export function shownChange({ kind, description, beforeMs }: EarlierChange): ShownChange {
  return { kind, description, secondsBefore: Math.max(0, Math.round(beforeMs / 1_000)) };
}

/** Nodes share a cause only if they get the same advice. Each event has its own node and time. */
function groupKey(root: Observed): string {
  const node = problemType(root.code).isHistory ? root.node : "";
  // A worker that talosctl can't reach on its own may only be behind a firewall.
  const directRemedy = root.report.isDirect && !root.report.answer ? root.remedy : [];
  return JSON.stringify([problemId(root), root.advice, root.hint, node, directRemedy]);
}

/**
 * Returns the root causes of the problems of these nodes.
 *
 * @param nowMs the time of this computer
 * @param others further nodes, whose answers serve only as evidence
 * @param flags select the cluster in the commands of a remedy, such as `--context`
 */
export function diagnose(
  reports: readonly NodeReport[],
  nowMs: number,
  { others = [], flags = [] }: { others?: readonly NodeReport[]; flags?: readonly string[] } = {},
): Diagnosis {
  const cluster = [...reports, ...others];
  // The first node with a problem describes it for all, so control planes come first.
  const observed = reports.toSorted((a, b) => Number(!!b.isProven) - Number(!!a.isProven))
    .flatMap((report) => observations(report, cluster));
  const groups = Map.groupBy(rootCauses(observed), ({ root }) => groupKey(root));
  const causes = [...groups.values()].map((same): Explanation => {
    const { root } = same[0]!;
    const all = same.flatMap(({ root, consequences }) => [root, ...consequences]);
    const typeOf = ({ code }: Observed) => PROBLEM_TYPES[code as ProblemCode];
    const ageMs = ageOf(root);
    const { detail, changes, remedy } = blameLeader(root, cluster, flags) ??
      blameOwnNode(root, cluster, flags);
    return {
      ...findings(same.map(({ root }) => root))[0]!,
      detail,
      remedy,
      ...root.hint !== undefined && { hint: quotation(root, root.hint) },
      confirmed: same.some(({ isConfirmed }) => isConfirmed),
      minor: all.every((one) => typeOf(one)?.isMinor),
      causeKnown: isCauseKnown(root),
      ...ageMs === undefined ? {} : {
        since: new Date(nowMs - ageMs).toISOString().replace(/\.\d+/, ""),
        ageSeconds: Math.round(ageMs / 1_000),
        ...isNoticedLate(root) && { mayBeOlder: true },
      },
      consequences: findings(same.flatMap(({ consequences }) => consequences)),
      changes: changes.map(shownChange),
    };
  });
  const nodes = reports.map((report) => {
    const { node, name = "", answer, talosVersion } = report;
    const hostname = answer?.hostname ?? kubernetesNodeOf(report, cluster)?.name ?? name;
    return { node, hostname, answers: answer !== undefined, ...talosVersion && { talosVersion } };
  });
  return { nodes, causes };
}

function blameOwnNode(
  problem: Observed,
  cluster: readonly NodeReport[],
  flags: readonly string[],
): Blame {
  const changes = changesBefore(problem.report, problem.code, ageOf(problem) ?? 0);
  return { detail: problem.detail, changes, remedy: remedyText(problem, changes, cluster, flags) };
}

/** Whether a node finds a problem only when it next runs a probe or queries its DNS servers. */
export function isNoticedLate({ code }: { readonly code: string }): boolean {
  const { isProbed = false, area } = problemType(code);
  return isProbed || area === "dns";
}

function isCauseKnown({ code, advice }: Observed): boolean {
  if (advice && ADVICE_TYPES[advice.name].isCauseUnknown) return false;
  return !PROBLEM_TYPES[code as ProblemCode]?.isSymptom;
}

/** Whether a monitor should alert for it. */
export function isSerious({ confirmed, minor }: Explanation): boolean {
  return confirmed && !minor;
}

/** The problems that mean that no new workload gets a running pod. */
const SCHEDULING_OUTAGES: readonly string[] = [
  "pods.notCreated",
  "pods.notScheduled",
] satisfies ProblemCode[];

/**
 * Makes a cluster that schedules nothing a serious problem, even in its grace period. That period
 * only starts with the first probe, which can be long after the outage began.
 */
export function withSchedulingOutages({ nodes, causes }: Diagnosis): Diagnosis {
  return {
    nodes,
    causes: causes.map((cause) => {
      const codes = [cause, ...cause.consequences].map(({ code }) => code);
      const isOutage = codes.some((code) => SCHEDULING_OUTAGES.includes(code));
      return isOutage ? { ...cause, confirmed: true } : cause;
    }),
  };
}
