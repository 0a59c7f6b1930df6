/**
 * Decides when the trial of a configuration has passed, and when it is clear that it will not.
 *
 * There are three kinds of regressions. An explicit error fails the trial as soon as it has been
 * repeated. Silence, such as a packet without an answer, fails it after a time limit. A program
 * that is still starting has the whole time of the trial.
 */
import type { Clock } from "$lib/clock/mod.ts";
import { problemTypeOfId } from "$lib/problems/mod.ts";
import { formatDuration } from "$lib/text/mod.ts";
import { MAX_EXTENDED_WATCH_MS } from "$lib/workloads/mod.ts";
import { PULL_FAILED, type Regression, UNREADABLE } from "./health.ts";

/** The limits of one trial. */
export interface TrialLimits {
  /** After this time, whatever still does not work fails the trial. */
  readonly totalMs: number;
  /**
   * Whether the trial follows a boot. Its limits are longer then, because many steps of a boot fail
   * until others are done.
   */
  readonly afterBoot: boolean;
  readonly changesNetwork: boolean;
  /** Whether the change can cut the node off from the endpoint. */
  readonly risksEndpoint: boolean;
  /** Duration of the slowest probe before the change. Default: 0. */
  readonly probeMs?: number | undefined;
  /** The minimum time for which everything must work before the trial passes. Default: 0. */
  readonly watchMs?: number;
}

/** The occurrences of one explicit error. */
interface RepeatedError {
  readonly firstMs: number;
  readonly attempts: readonly string[];
}

/** What a trial has seen so far. Times count from its start. */
export interface TrialProgress {
  /** The time of the last check. */
  readonly atMs?: number;
  /** The time since which all checks have passed. Undefined if the last check has failed. */
  readonly cleanMs?: number;
  /** Whether the trial has had to wait for anything other than a setting. */
  readonly hasWaited?: boolean;
  readonly hasApiRestarted?: boolean;
  /** Whether the last check has blamed a regression. */
  readonly hasBlamed?: boolean;
  /** For how long each regression has been blamed in total, by its ID. */
  readonly blamedMs?: Readonly<Record<string, number>>;
  /**
   * The explicit errors. They are kept for the whole trial, because a crashing program can seem to
   * work between two exits.
   */
  readonly errors?: Readonly<Record<string, RepeatedError>>;
}

/** The result of a trial. It has passed if `cause` is undefined. */
export interface Verdict {
  readonly cause: string | undefined;
  /** The regressions that `cause` describes. */
  readonly findings?: readonly Regression[];
  /** Something that the user should check, although the trial has passed. */
  readonly warning?: string | undefined;
}

/**
 * How long all checks must pass before the trial passes. The longer time applies if the trial had
 * to wait for a restart, or if the change affects the network.
 */
const CLEAN_MS = { untouched: 500, restarted: 2_000 } as const;
/** An explicit error fails the trial when it has come this often, in at least this time. */
const REPEATED = { times: 3, ms: 10_000 } as const;
/** How long a setting may fail. The node retries it after one and after three seconds. */
const SETTING_MS = 5_000;
/**
 * How long anything else may be silent: `ms`, or `factor` times the duration of the slowest probe
 * before the change. A switch port with spanning tree forwards nothing for the first 30 seconds.
 */
const SILENCE = { ms: 40_000, factor: 15 } as const;
/**
 * How long a probe may fail after the API server has restarted. Clients of Kubernetes wait up to a
 * minute before they watch again, and as long again before they list.
 */
const WATCH_MS = 150_000;
/** The limits after a boot. Pods work only when the pod network and the proxy have started. */
const AFTER_BOOT = { machineMs: 120_000, podsMs: 300_000, times: 5 } as const;

/** Returns how long a regression may last. Infinity stands for what may be a slow start. */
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
  // If the change cannot have caused this, another node has, and the trial waits for that node.
  if (layer === "node") return id === UNREADABLE ? limits.risksEndpoint : !!limits.probeMs;
  return ["network", "problem", "probe", "userPod"].includes(layer) || id === PULL_FAILED;
}

/** Removes the numbers and IDs from an error, because they change with each attempt. */
function withoutIds(text: string): string {
  return text.replace(/[0-9a-f]*\d[0-9a-f]*/g, "");
}

function errorKey({ id, error = "" }: Regression): string {
  return `${id} ${withoutIds(error)}`;
}

/** Returns the explicit errors after a check that has blamed these regressions. */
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
 * Returns `blamedMs` after a check that has blamed these regressions. One that returns also gets
 * the time since a check that blamed another, because a bad network can fail in two ways by turns.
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
 * Adds the result of one check to the progress of a trial. Returns the verdict if there is one, and
 * otherwise the new progress. `findings` must be ordered by layer.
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
  // Only the earliest layer is blamed, because the others can be its effects.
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
    return { cause: `not healthy within ${formatDuration(limits.totalMs)}: ${textOf(findings)}` };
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
  /** Whether something does not work. Otherwise the node only applies settings, or watches pods. */
  readonly isSymptom: boolean;
  /** Whether all checks pass, and the trial only watches whether pods stay ready. */
  readonly isWatching?: boolean;
}

/** Returns what to tell the user after a check that has not given a verdict. */
export function describeWait(
  findings: readonly Regression[],
  { errors }: TrialProgress,
  { watchMs = 0 }: TrialLimits,
): TrialWait {
  if (findings[0]?.id === FAILING_PROBE) {
    return { reason: findings[0].text, isSymptom: false, isWatching: true };
  }
  if (findings.length === 0) {
    const reason = `the pods have to stay ready for at least ${formatDuration(watchMs)}`;
    const isWatching = watchMs > CLEAN_MS.restarted;
    return { reason: isWatching ? reason : "", isSymptom: false, isWatching };
  }
  const progressText = (finding: Regression) => {
    // One exit of a program is normal while its dependencies restart, so it is shown as a start.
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

/** The ID of the regression in which settings have not been applied yet. */
export const PENDING = "pending";
/** The ID of the regression that only extends the watch: a ready pod's probe is failing. */
export const FAILING_PROBE = "failingProbe";

/** The pause between two checks grows, because each asks the API server, which may be starting. */
const PAUSE_MS = { first: 500, longest: 3_000, growth: 1 / 20 } as const;
/** At most this much time is counted between two checks, in case the machine was suspended. */
const MAX_STEP_MS = 30_000;

/** Checks the node until there is a verdict. @throws the reason of `signal` */
export async function untilVerdict(
  { check, onWait, clock }: {
    readonly check: () => Promise<readonly Regression[]>;
    /** Called whenever the reason for which the trial waits changes. */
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
    // A trial that has only just become clean is about to pass, so it checks again soon.
    const pauseMs = PAUSE_MS.first + (atMs - (progress.cleanMs ?? 0)) * PAUSE_MS.growth;
    await clock.sleep(Math.min(pauseMs, PAUSE_MS.longest), signal);
  }
}
