/** Decides when the trial of a configuration has passed, and when it is clear that it will not. */
import type { Clock } from "$lib/clock/mod.ts";
import { formatDuration } from "$lib/text/mod.ts";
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

/** What a trial has seen so far. Times count from its start. */
export interface TrialProgress {
  /** The time since which all checks have passed. Undefined if the last check has failed. */
  readonly cleanMs?: number;
  /** Whether the trial has had to wait for anything other than a setting. */
  readonly hasWaited?: boolean;
  readonly hasApiRestarted?: boolean;
  /** The time at which each regression began to count against its limit, by its ID. */
  readonly sinceMs?: Readonly<Record<string, number>>;
  /**
   * The regressions of the last check that are in the earliest layer, and so are not mere effects.
   */
  readonly last?: readonly Regression[];
  readonly probed?: readonly Regression[];
  /**
   * The exits seen for each program. They are kept for the whole trial, because a crashing program
   * can seem to work between two exits.
   */
  readonly exits?: Readonly<Record<string, readonly string[]>>;
}

/** The result of a trial. It has passed if `cause` is undefined. */
export interface Verdict {
  readonly cause: string | undefined;
  /** The regressions that `cause` describes. */
  readonly findings?: readonly Regression[];
}

/**
 * How long all checks must pass before the trial passes. The longer time applies if the trial had
 * to wait for a restart, or if the change affects the network.
 */
const CLEAN_MS = { untouched: 500, restarted: 2_000 } as const;
/**
 * How long the network may be down. A switch port with spanning tree forwards nothing for the first
 * 30 seconds.
 */
const NETWORK_MS = 40_000;
/** How long a setting may fail. The node retries it after one and after three seconds. */
const SETTING_MS = 5_000;
/** How long a problem may last after its grace period. */
const PROBLEM_MS = 30_000;
/** How long the Node may be unreadable or not Ready while no program of this machine starts. */
const NODE_MS = 40_000;
/**
 * How long a probe may fail: `ms`, or `factor` times the duration of the slowest probe before the
 * change, whichever is longer.
 */
const PROBE = { ms: 30_000, factor: 15 } as const;
/**
 * How long a probe may fail after the API server has restarted. Clients of Kubernetes wait up to a
 * minute before they watch again, and as long again before they list.
 */
const WATCH_MS = 150_000;
/** How long an image pull may fail. The pull is retried within this time. */
const PULL_MS = 45_000;
/**
 * A program fails the trial with this many exits. The first may have happened before the change.
 */
const MAX_EXITS = 3;
/**
 * One failure can appear in these layers, one after the other. Its time limit does not start again
 * when it moves on.
 */
const SPREAD: readonly (Regression["layer"] | undefined)[] = ["probe", "node", "problem"];
const AFTER_BOOT = { factor: 3, ms: 60_000, exits: 5, podsMs: 100_000 } as const;

/**
 * Returns how long a regression may last before it fails the trial. The result is Infinity for what
 * may be a slow start, which only the total time limits.
 */
function patienceMs(finding: Regression, limits: TrialLimits, progress: TrialProgress): number {
  const { layer, id, needsWatch } = finding;
  if (layer === "setting") return id.startsWith("config.") ? SETTING_MS : Infinity;
  if (layer === "network") return NETWORK_MS;
  if (layer === "problem") return PROBLEM_MS;
  if (id === PULL_FAILED) return PULL_MS;
  const { probeMs = 0, afterBoot, risksEndpoint } = limits;
  const slowMs = Math.max(probeMs * PROBE.factor, afterBoot ? AFTER_BOOT.podsMs : 0);
  if (needsWatch && progress.hasApiRestarted) return Math.max(WATCH_MS, slowMs);
  if (layer === "probe") return Math.max(PROBE.ms, slowMs);
  // If the change cannot have caused this, another node has, and the trial waits for that node.
  const isOfChange = id === UNREADABLE ? risksEndpoint : probeMs > 0;
  return layer === "node" && isOfChange ? Math.max(NODE_MS, slowMs) : Infinity;
}

/**
 * Returns the start time of each regression, and the failed probes that preceded it. A failure that
 * moves to a later layer keeps its start time. That does not apply after a boot or a restart of the
 * API server, when regressions follow each other without a common cause.
 */
function carriedOver(
  progress: TrialProgress,
  first: readonly Regression[],
  atMs: number,
  { afterBoot }: TrialLimits,
) {
  const { last = [], sinceMs: known = {}, probed = [], hasApiRestarted } = progress;
  const [from = -1, to = -1] = [last, first].map(([one]) => SPREAD.indexOf(one?.layer));
  const isOneFailure = from >= 0 && to >= 0 && !afterBoot && !hasApiRestarted;
  const startMs = isOneFailure && to > from ? Math.min(...Object.values(known)) : atMs;
  const own = Object.fromEntries(first.map(({ id }) => [id, known[id] ?? startMs]));
  if (!isOneFailure) return { sinceMs: own, probed: [] };
  return { sinceMs: { ...known, ...own }, probed: to === 0 ? [] : from === 0 ? last : probed };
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
  if (findings.length === 0) {
    const { cleanMs = atMs, hasWaited = false } = progress;
    const neededMs = CLEAN_MS[hasWaited || limits.changesNetwork ? "restarted" : "untouched"];
    return atMs - cleanMs >= Math.max(neededMs, limits.watchMs ?? 0)
      ? { cause: undefined }
      : { ...progress, cleanMs, sinceMs: {}, last: [] };
  }
  const confirmed = findings.filter(({ isUnconfirmed }) => !isUnconfirmed);
  const first = confirmed.filter(({ layer }) => layer === confirmed[0]?.layer);
  const { sinceMs, probed } = carriedOver(progress, first, atMs, limits);
  const exits = { ...progress.exits };
  for (const { id, exit } of first) {
    if (exit !== undefined) exits[id] = [...new Set([...exits[id] ?? [], exit])];
  }
  const isClear = first.some((finding) => {
    const liveMs = patienceMs(finding, limits, progress);
    const limitMs = limits.afterBoot ? Math.max(liveMs * AFTER_BOOT.factor, AFTER_BOOT.ms) : liveMs;
    const maxExits = limits.afterBoot ? AFTER_BOOT.exits : MAX_EXITS;
    return (exits[finding.id]?.length ?? 0) >= maxExits || atMs - sinceMs[finding.id]! >= limitMs;
  });
  const causes = [...probed.slice(0, 1), ...first];
  if (isClear) return { cause: textOf(causes), findings: causes };
  if (atMs >= limits.totalMs) {
    return { cause: `not healthy within ${formatDuration(limits.totalMs)}: ${textOf(findings)}` };
  }
  const hasWaited = progress.hasWaited || findings.some(({ layer }) => layer !== "setting");
  const hasApiRestarted = !!progress.hasApiRestarted ||
    first.some((one) => one.layer === "apiServer" || one.hasApiRestarted);
  return { hasWaited, hasApiRestarted, sinceMs, exits, last: first, probed };
}

function textOf(findings: readonly Regression[]): string {
  return findings.map(({ text }) => text).join("; ");
}

/** The pause between two checks grows, because each asks the API server, which may be starting. */
const PAUSE_MS = { first: 500, longest: 3_000, growth: 1 / 20 } as const;
/** At most this much time is counted between two checks, in case the machine was suspended. */
const MAX_STEP_MS = 30_000;

/** Checks the node until there is a verdict. @throws the reason of `signal` */
export async function untilVerdict(
  { check, onWait, clock }: {
    readonly check: () => Promise<readonly Regression[]>;
    /** Called whenever the reason for which the trial waits changes. */
    readonly onWait: (reason: string) => void;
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
    // One exit of a program is normal while its dependencies restart, so it is shown as a start.
    const calm = ({ id, text, progress, exit }: Regression) =>
      exit === undefined || (next.exits?.[id]?.length ?? 0) > 1
        ? progress ?? text
        : `${id} is starting`;
    const first = findings.filter(({ layer }) => layer === findings[0]?.layer);
    const reason = [...new Set(first.map(calm))].join("; ");
    if (reason !== "" && reason !== reported) onWait(reported = reason);
    const pauseMs = Math.min(PAUSE_MS.first + atMs * PAUSE_MS.growth, PAUSE_MS.longest);
    await clock.sleep(findings.length > 0 ? pauseMs : PAUSE_MS.first, signal);
  }
}
