/**
 * Decides when a configuration has passed its trial, and when it clearly won't.
 *
 * There are three kinds of regression. An explicit error fails the trial once it has repeated a few
 * times. A lack of response, such as an unanswered packet, fails it after a timeout. A component
 * that is still starting can take the whole trial.
 */
import type { Clock } from "$lib/clock/mod.ts";
import { problemTypeOfId } from "$lib/problems/mod.ts";
import { formatDuration } from "$lib/text/mod.ts";
import { MAX_EXTENDED_WATCH_MS } from "$lib/workloads/mod.ts";
import { PULL_FAILED, type Regression, UNREADABLE } from "./health.ts";

/** The limits of one trial. */
export interface TrialLimits {
  /** The overall timeout. Anything that is still broken by then fails the trial. */
  readonly totalMs: number;
  /**
   * Whether the trial follows a reboot. The timeouts are longer then, because many boot steps fail
   * until others have finished.
   */
  readonly afterBoot: boolean;
  readonly changesNetwork: boolean;
  /** Whether the change can cut the node off from the endpoint. */
  readonly risksEndpoint: boolean;
  /** How long the slowest probe took before the change. Default: 0. */
  readonly probeMs?: number | undefined;
  /** How long everything must keep working, at least, before the trial passes. Default: 0. */
  readonly watchMs?: number;
}

/** The occurrences of one explicit error. */
interface RepeatedError {
  readonly firstMs: number;
  readonly attempts: readonly string[];
}

/** A trial's observations so far. Times are relative to its start. */
export interface TrialProgress {
  /** The time of the last check. */
  readonly atMs?: number;
  /** When the current streak of passing checks began. Undefined if the last check failed. */
  readonly cleanMs?: number;
  /** Whether the trial has had to wait for anything other than a setting. */
  readonly hasWaited?: boolean;
  readonly hasApiRestarted?: boolean;
  /** Whether the last check blamed a regression. */
  readonly hasBlamed?: boolean;
  /** The total time that each regression has been blamed for, by ID. */
  readonly blamedMs?: Readonly<Record<string, number>>;
  /**
   * Explicit errors are kept for the whole trial, because a crash-looping process can look healthy
   * between exits.
   */
  readonly errors?: Readonly<Record<string, RepeatedError>>;
}

/** A trial's outcome. It passed if `cause` is undefined. */
export interface Verdict {
  readonly cause: string | undefined;
  /** The regressions that `cause` describes. */
  readonly findings?: readonly Regression[];
  /** Something the user should check even though the trial passed. */
  readonly warning?: string | undefined;
}

/**
 * How long the checks must keep passing. `restarted` applies if the trial had to wait for a
 * restart, or if the change affects the network.
 */
const CLEAN_MS = { untouched: 500, restarted: 2_000 } as const;
/** An explicit error fails the trial once it has occurred this often, over at least this long. */
const REPEATED = { times: 3, ms: 10_000 } as const;
/** How long a setting may keep failing. The node retries it after one and three seconds. */
const SETTING_MS = 5_000;
/**
 * How long anything else may stay unresponsive. Pod-related checks get `factor` times the slowest
 * probe's duration before the change, if that is longer. A switch port running spanning tree
 * forwards nothing for its first 30 seconds.
 */
const SILENCE = { ms: 40_000, factor: 15 } as const;
/**
 * How long a probe may fail after an API server restart. Kubernetes clients back off for up to a
 * minute before they watch again, and for another minute before they relist.
 */
const WATCH_MS = 150_000;
/** The limits after a reboot. Pods don't work until the pod network and kube-proxy have started. */
const AFTER_BOOT = { machineMs: 120_000, podsMs: 300_000, times: 5 } as const;

/** Returns how long a regression is tolerated, or Infinity if it could just be a slow start. */
function toleranceMs(finding: Regression, limits: TrialLimits, hasApiRestarted: boolean): number {
  const { afterBoot, probeMs = 0 } = limits;
  if (!hasTimeLimit(finding, limits)) return Infinity;
  const isOfPods = ["node", "probe", "userPod"].includes(finding.layer);
  if (!isOfPods) {
    if (afterBoot) return AFTER_BOOT.machineMs;
    return finding.layer === "setting" ? SETTING_MS : SILENCE.ms;
  }
  return Math.max(
    afterBoot ? AFTER_BOOT.podsMs : SILENCE.ms,
    probeMs * SILENCE.factor,
    finding.needsWatch && hasApiRestarted ? WATCH_MS : 0,
  );
}

function hasTimeLimit({ layer, id }: Regression, limits: TrialLimits): boolean {
  if (layer === "setting") return problemTypeOfId(id).area === "config";
  // If the change can't be the cause, another node must be, so wait for that node to recover.
  if (layer === "node") return id === UNREADABLE ? limits.risksEndpoint : !!limits.probeMs;
  return ["network", "problem", "probe", "userPod"].includes(layer) || id === PULL_FAILED;
}

/** Strips numbers and IDs from an error message, because they differ between attempts. */
function withoutIds(text: string): string {
  return text.replace(/[0-9a-f]*\d[0-9a-f]*/g, "");
}

function errorKey({ id, error = "" }: Regression): string {
  return `${id} ${withoutIds(error)}`;
}

/** Returns `known` plus the explicit errors among the regressions that this check blamed. */
function withErrors(known: TrialProgress["errors"], blamed: readonly Regression[], atMs: number) {
  const errors = { ...known };
  for (const finding of blamed) {
    if (finding.attempt === undefined) continue;
    const { firstMs = atMs, attempts = [] } = errors[errorKey(finding)] ?? {};
    errors[errorKey(finding)] = { firstMs, attempts: [...new Set([...attempts, finding.attempt])] };
  }
  return errors;
}

/**
 * Returns `blamedMs` updated for this check. A recurring regression is also charged for the time
 * since a check that blamed a different one, because a broken network can alternate between two
 * failures.
 */
function withDurations(progress: TrialProgress, blamed: readonly Regression[], atMs: number) {
  const stepMs = progress.hasBlamed ? atMs - (progress.atMs ?? atMs) : 0;
  const blamedMs = { ...progress.blamedMs };
  for (const id of new Set(blamed.map(({ id }) => id))) {
    const earlierMs = blamedMs[id];
    blamedMs[id] = earlierMs === undefined ? 0 : earlierMs + stepMs;
  }
  return blamedMs;
}

/**
 * Folds one check's result into the trial's progress. Returns the verdict if there is one, or else
 * the new progress. `findings` must be sorted by layer.
 */
export function assess(
  progress: TrialProgress,
  { findings, atMs }: { readonly findings: readonly Regression[]; readonly atMs: number },
  limits: TrialLimits,
): TrialProgress | Verdict {
  if (findings.every(({ id }) => id === FAILING_PROBE)) {
    const { cleanMs = atMs, hasWaited = false } = progress;
    const neededMs = CLEAN_MS[hasWaited || limits.changesNetwork ? "restarted" : "untouched"];
    const warning = findings[0]?.text;
    const watchMs = warning ? MAX_EXTENDED_WATCH_MS : limits.watchMs ?? 0;
    return atMs - cleanMs >= Math.max(neededMs, watchMs)
      ? { cause: undefined, warning }
      : { ...progress, atMs, cleanMs, hasBlamed: false };
  }
  // Blame only the earliest layer, since the later ones may be side effects.
  const confirmed = findings.filter(({ isUnconfirmed }) => !isUnconfirmed);
  const blamed = confirmed.filter(({ layer }) => layer === confirmed[0]?.layer);
  const hasApiRestarted = !!progress.hasApiRestarted ||
    blamed.some((one) => one.layer === "apiServer" || one.hasApiRestarted);
  const errors = withErrors(progress.errors, blamed, atMs);
  const blamedMs = withDurations(progress, blamed, atMs);
  const isRepeated = (finding: Regression) => {
    const error = finding.attempt === undefined ? undefined : errors[errorKey(finding)];
    const times = limits.afterBoot ? AFTER_BOOT.times : REPEATED.times;
    return !!error && error.attempts.length >= times && atMs - error.firstMs >= REPEATED.ms;
  };
  const isOverdue = (finding: Regression) =>
    blamedMs[finding.id]! >= toleranceMs(finding, limits, hasApiRestarted);
  const final = findings.filter(({ isFinal }) => isFinal);
  if (final.length > 0) return failed(final);
  if (blamed.some((one) => isRepeated(one) || isOverdue(one))) return failed(blamed);
  if (atMs >= limits.totalMs) {
    return {
      cause: `the node did not become healthy within ${formatDuration(limits.totalMs)}: ${
        textOf(findings)
      }`,
    };
  }
  const hasWaited = progress.hasWaited || findings.some(({ layer }) => layer !== "setting");
  return { atMs, hasWaited, hasApiRestarted, hasBlamed: blamed.length > 0, blamedMs, errors };
}

function failed(findings: readonly Regression[]): Verdict {
  return { cause: textOf(findings), findings };
}

function textOf(findings: readonly Regression[]): string {
  return findings.map(({ text }) => text).join("; ");
}

/** Why a trial has no verdict yet. */
export interface TrialWait {
  readonly reason: string;
  /** Whether something is broken, as opposed to the node applying settings or watching pods. */
  readonly isSymptom: boolean;
  /** Whether all checks pass, and the trial is only making sure that pods stay ready. */
  readonly isWatching?: boolean;
}

/** Returns the progress to show after a check that didn't reach a verdict. */
export function describeWait(
  findings: readonly Regression[],
  { errors }: TrialProgress,
  { watchMs = 0 }: TrialLimits,
): TrialWait {
  if (findings[0]?.id === FAILING_PROBE) {
    return { reason: findings[0].text, isSymptom: false, isWatching: true };
  }
  if (findings.length === 0) {
    const reason = `checking that pods stay ready for at least ${formatDuration(watchMs)}`;
    const isWatching = watchMs > CLEAN_MS.restarted;
    return { reason: isWatching ? reason : "", isSymptom: false, isWatching };
  }
  const progressText = (finding: Regression) => {
    // A single exit is normal while a component's dependencies restart, so show it as starting.
    const isFirstExit = finding.error === undefined &&
      errors?.[errorKey(finding)]?.attempts.length === 1;
    return isFirstExit ? `${finding.id} is starting` : finding.progress ?? finding.text;
  };
  const first = findings.filter(({ layer }) => layer === findings[0]?.layer);
  return {
    reason: [...new Set(first.map(progressText))].join("; "),
    isSymptom: first.some(({ id }) => id !== PENDING),
  };
}

/** Regression ID for settings that haven't been applied yet. */
export const PENDING = "pending";
/** Regression ID for a ready pod whose probe is failing. It only extends the watch. */
export const FAILING_PROBE = "failingProbe";

/** Checks back off, because each one queries an API server that may still be starting. */
const PAUSE_MS = { first: 500, longest: 3_000, growth: 1 / 20 } as const;
/** Caps the time counted between two checks, in case the machine was suspended. */
const MAX_STEP_MS = 30_000;

/** Checks the node until there is a verdict. @throws the reason of `signal` */
export async function untilVerdict(
  { check, onWait, clock }: {
    readonly check: () => Promise<readonly Regression[]>;
    /** Called whenever the trial starts waiting for something else. */
    readonly onWait: (wait: TrialWait) => void;
    readonly clock: Clock;
  },
  limits: TrialLimits,
  signal: AbortSignal,
): Promise<Verdict> {
  let progress: TrialProgress = {};
  let reported = "";
  let atMs = 0;
  let lastMs = clock.monotonic();
  for (;;) {
    const findings = await check();
    signal.throwIfAborted();
    atMs += Math.min(clock.monotonic() - lastMs, MAX_STEP_MS);
    lastMs = clock.monotonic();
    const next = assess(progress, { findings, atMs }, limits);
    if ("cause" in next) return next;
    progress = next;
    const wait = describeWait(findings, progress, limits);
    if (withoutIds(wait.reason) !== withoutIds(reported)) onWait(wait);
    reported = wait.reason;
    // Once the checks start passing, the trial is nearly over, so the backoff starts again.
    const pauseMs = PAUSE_MS.first + (atMs - (progress.cleanMs ?? 0)) * PAUSE_MS.growth;
    await clock.sleep(Math.min(pauseMs, PAUSE_MS.longest), signal);
  }
}
