/**
 * Decides whether a symptom has lasted too long, and whether the rollout is to blame for it. These
 * functions have no side effects.
 */
import type { Explanation } from "$lib/diagnosis/mod.ts";
import { problemType } from "$lib/problems/mod.ts";
import { isPodSecurityRefusal, type RequiredWorkload } from "$lib/rollout/mod.ts";
import { newProblems, type NodeState } from "$lib/rollout/state.ts";
import type { Symptom } from "$lib/rollout/symptoms.ts";
import { exemptHint, workloadId } from "$lib/workloads/mod.ts";
import type { Workload } from "$proto/cluster/cluster_pb.ts";
import { diagnosisLines } from "../output/diagnosis.ts";

/** Returns the error for a symptom that has lasted too long. The message starts with `intro`. */
export function symptomError(intro: string, symptom: Symptom): Error {
  return new Error([`${intro} ${symptom.text}`, ...detailLines(symptom)].join("\n"));
}

function detailLines(symptom: Symptom): string[] {
  switch (symptom.kind) {
    case "condition":
      return [];
    case "problem":
      return diagnosisLines(symptom.diagnosis);
    case "workload":
      return isPodSecurityRefusal(symptom.refusal)
        ? [podSecurityHint(symptom.namespace)]
        : [skipHint(symptom.namespace)];
    case "workloadsUnknown":
      return [symptom.fault, skipHint(symptom.namespace)];
  }
}

function podSecurityHint(namespace: string): string {
  return `To allow these pods, first label the namespace ${namespace} with a ` +
    "pod-security.kubernetes.io/enforce level that they meet, " +
    "or add it to the exemptions in cluster.apiServer.admissionControl.";
}

function skipHint(namespace?: string): string {
  return `If that is intended, add --skip-workload-check; ${exemptHint(namespace)}.`;
}

/** When each ongoing symptom was first seen, by key. */
export type SymptomTimes = ReadonlyMap<string, number>;

/** Returns the updated times, and the first symptom that has exceeded its tolerance. */
export function track(
  known: SymptomTimes,
  symptoms: readonly Symptom[],
  nowMs: number,
): { readonly times: SymptomTimes; readonly overdue: Symptom | undefined } {
  const times = new Map(symptoms.map(({ key }) => [key, known.get(key) ?? nowMs]));
  const overdue = symptoms.find(({ key, toleranceMs }) => nowMs - times.get(key)! >= toleranceMs);
  return { times, overdue };
}

/**
 * Returns a new problem that the rollout didn't cause, if there is one. A failure then doesn't
 * prove that the change is bad, so the rollout must not undo it.
 *
 * @param touched the hosts that the rollout has changed
 */
export function foreignProblem(
  before: readonly NodeState[],
  now: readonly NodeState[],
  touched: readonly string[],
): Explanation | undefined {
  return newProblems(before, now).causes.find(({ code, nodes, confirmed }) => {
    // An unreachable node can't be reverted anyway, whether or not the rollout changed it.
    if (code === "node.unreachable") return true;
    const isOnTouchedHost = nodes.some((host) => touched.includes(host));
    return confirmed && problemType(code).isNodeLocal && !isOnTouchedHost;
  });
}

/** Describes a required workload whose pods are ready, although a probe has started to fail. */
export function failingProbeText(
  required: readonly RequiredWorkload[],
  workloads: readonly Workload[],
): string | undefined {
  const failing = workloads.filter(({ probesPassingSeconds }) => probesPassingSeconds === 0)
    .find((workload) => {
      const was = required.find(({ id }) => id === workloadId(workload));
      return was?.revision === workload.revision && !was.isFlapping;
    });
  return failing &&
    `a pod in ${workloadId(failing)} is still ready, but one of its probes is failing`;
}

/** The longest that a rollout watches pods, unless one of their probes is failing. */
const MAX_PROBE_MS = 35_000;
/** How long Kubernetes takes to mark a pod as not ready, or to evict it after a taint. */
export const REPORT_MS = 5_000;

/** Returns how long it can take for a change to show up in the probes of the user's pods. */
export function probeDelayMs(workloads: readonly Workload[], addOns: readonly string[]): number {
  const ofUser = workloads.filter(({ namespace, name, ready }) =>
    ready > 0 && !(namespace === "kube-system" && addOns.includes(name))
  );
  const slowestMs = 1_000 * ofUser.reduce((most, one) => Math.max(most, one.probeSeconds), 0);
  return Math.min(slowestMs + REPORT_MS, MAX_PROBE_MS);
}
