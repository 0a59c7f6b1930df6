/** Decides what a rollout does after one check of the cluster. */
import type { CheckScope, Symptom } from "$lib/rollout/symptoms.ts";

/** A timer can fire a little early. */
const TIMER_SLACK_MS = 10;

interface CheckResult {
  readonly symptom: Symptom | undefined;
  readonly failingProbe: string | undefined;
  /** The pause that the nodes need before the next check. */
  readonly pauseMs: number;
}

/** See the options of `Gate.verify()`. All times are monotonic. */
interface CheckTerms {
  readonly scope: CheckScope;
  readonly isFinal: boolean;
  readonly notBeforeMs: number;
  readonly probesDeadlineMs: number | undefined;
}

interface CheckVerdict {
  readonly hasPassed: boolean;
  /** Why the whole rollout is waiting. */
  readonly reason?: string;
  /** Why this step is waiting, for the progress line that begins with its host. */
  readonly progress?: string;
  readonly pauseMs: number;
}

export function judgeCheck(
  { symptom, failingProbe, pauseMs }: CheckResult,
  { scope, isFinal, notBeforeMs, probesDeadlineMs = 0 }: CheckTerms,
  { startMs, endMs }: { readonly startMs: number; readonly endMs: number },
): CheckVerdict {
  if (symptom) {
    const prefix = isFinal ? "" : `${scope.hosts.join()}: `;
    const line = `waiting: ${withoutPrefix(symptom.text, prefix)}`;
    const isOfStep = !isFinal && !isOfOtherHost(symptom, scope);
    return { hasPassed: false, pauseMs, ...isOfStep ? { progress: line } : { reason: line } };
  }
  if (failingProbe !== undefined && endMs < probesDeadlineMs) {
    return { hasPassed: false, pauseMs, reason: `waiting: ${failingProbe}` };
  }
  const hasPassed = startMs >= notBeforeMs;
  if (failingProbe !== undefined) return { hasPassed, pauseMs };
  const leftMs = Math.max(0, notBeforeMs - endMs) + TIMER_SLACK_MS;
  return { hasPassed, pauseMs: Math.min(pauseMs, leftMs) };
}

function isOfOtherHost(symptom: Symptom, { hosts }: CheckScope): boolean {
  if (symptom.kind !== "problem") return false;
  const [cause] = symptom.diagnosis.causes;
  return !cause?.nodes.some((node) => hosts.includes(node));
}

function withoutPrefix(text: string, prefix: string): string {
  return text.startsWith(prefix) ? text.slice(prefix.length) : text;
}
