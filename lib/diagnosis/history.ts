/**
 * Separates what is over, such as a repair, from the problems that still exist, and puts those in
 * the order in which the user should read them. No exit status depends on it.
 */
import { damageSymptoms, type ProblemCode, problemId, problemType } from "$lib/problems/mod.ts";
import { type Diagnosis, type Explanation, type Finding, isSerious } from "./diagnose.ts";
import { SLACK_SECONDS } from "./pod_faults.ts";

/** This is the format of `talosctl why -o json`. */
export interface DiagnosisWithHistory extends Diagnosis {
  /** The events that are over and explain no current problem, the latest first. */
  readonly history: readonly Explanation[];
}

/** A repair explains the symptoms of its subject for this long. */
const SETTLE_SECONDS = 60;

/** The problems of an add-on whose pods are being replaced. Only control planes report them. */
const OF_NEW_PODS: readonly string[] = ["addon.failing", "addon.notReady"] satisfies ProblemCode[];

export function withHistory({ nodes, causes }: Diagnosis): DiagnosisWithHistory {
  const events = causes.filter(isHistory).sort(newestFirst);
  const current = causes.filter((cause) => !isHistory(cause)).sort(byImportance);
  // A repair takes the place of the first cause that it explains.
  const groups = Map.groupBy(
    current,
    (cause) => events.find((event) => explains(event, cause)) ?? cause,
  );
  return {
    nodes,
    causes: [...groups].map(([root, group]) => isHistory(root) ? withEffects(root, group) : root),
    history: events.filter((event) => !groups.has(event)),
  };
}

/** A worker can claim that an event explains a current problem. That must not hide the problem. */
function isHistory({ code, consequences }: Explanation): boolean {
  return problemType(code).isHistory === true && consequences.length === 0;
}

/** Serious causes keep their order. The others of one rank are sorted by their age. */
function byImportance(a: Explanation, b: Explanation): number {
  if (isSerious(a) && isSerious(b)) return 0;
  return rank(a) - rank(b) || newestFirst(a, b);
}

function rank(cause: Explanation): number {
  if (isSerious(cause)) return 0;
  // A busy cluster always has pods that have just started. They must not displace a failure.
  if (cause.starting) return 3;
  // A new problem of a node can become serious, and can be the reason why a workload fails.
  return cause.minor || isWorkload(cause) ? 2 : 1;
}

function isWorkload({ code }: Finding): boolean {
  return problemType(code).area === "workload";
}

/** A cause without an age counts as the oldest. */
function newestFirst(a: Explanation, b: Explanation): number {
  const unknown = Number.MAX_SAFE_INTEGER;
  return (a.ageSeconds ?? unknown) - (b.ageSeconds ?? unknown);
}

/** Whether a cause is only a symptom of something that was repaired a moment ago. */
function explains(event: Explanation, cause: Explanation): boolean {
  const { code, subject, ageSeconds = Infinity } = event;
  if (ageSeconds > SETTLE_SECONDS) return false;
  const isOnSameNode = cause.nodes.every((node) => event.nodes.includes(node));
  switch (code as ProblemCode) {
    case "service.restarted":
      return isOnSameNode && problemId(cause) === `service.down/${subject}`;
    case "addon.recreated":
      return isSymptom(subject, cause, true) || isOfPods(subject, cause);
    case "node.repaired": {
      // Pods of the add-on that have failed before the repair have another cause.
      const hasBegunLater = (cause.ageSeconds ?? Infinity) <= ageSeconds + SLACK_SECONDS;
      return isSymptom(subject, cause, isOnSameNode) || hasBegunLater && isOfPods(subject, cause);
    }
    default:
      return false;
  }
}

/** @param isInReach whether the repair has acted on all nodes that have the cause */
function isSymptom(subject: string, cause: Finding, isInReach: boolean): boolean {
  const symptoms = damageSymptoms(subject);
  if (symptoms.includes(`cluster:${cause.code}`)) return true;
  return isInReach && (symptoms.includes(cause.code) || symptoms.includes(problemId(cause)));
}

/** Whether a cause says that pods of an add-on are not ready. */
function isOfPods(addon: string, cause: Finding): boolean {
  if (isWorkload(cause)) return cause.subject.endsWith(` kube-system/${addon}`);
  return OF_NEW_PODS.includes(cause.code) && cause.subject === addon;
}

/** Returns a repair as the cause of these symptoms. It is as serious as the first of them. */
function withEffects(repair: Explanation, symptoms: readonly Explanation[]): Explanation {
  const [{ confirmed, minor } = repair] = symptoms;
  const consequences = symptoms.flatMap((symptom) => [asFinding(symptom), ...symptom.consequences]);
  return { ...repair, confirmed, minor, consequences };
}

export function asFinding(cause: Explanation): Finding {
  const { code, subject, summary, headline, detail, quotedFrom, nodes } = cause;
  const optional = { ...headline && { headline }, ...quotedFrom && { quotedFrom } };
  return { code, subject, summary, detail, ...optional, nodes };
}
