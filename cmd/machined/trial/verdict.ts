/** Decides when the trial of a configuration has passed, and when it is clear that it will not. */
import type { Clock } from "$lib/clock/mod.ts";
import { formatDuration } from "$lib/text/mod.ts";
import { PULL_FAILED, type Regression, UNREADABLE } from "./health.ts";

/** The limits of one trial. */
export interface TrialLimits {
  /** After this time, whatever still does not work fails the trial. */
  readonly totalMs: number;
  /** A boot has many steps that fail until others are done, so all limits are longer. */
  readonly afterBoot: boolean;
  readonly changesNetwork: boolean;
  /** Whether the change can cut the node off from the endpoint. */
  readonly risksEndpoint: boolean;
  /** Duration of the slowest probe before the change. Default: 0. */
  readonly probeMs?: number | undefined;
  /** How long everything has to work at least. Default: 0. */
  readonly watchMs?: number;
}

/** What a trial has seen so far. Times count from its start. */
export interface Progress {
  /** Since when there is no finding. */
  readonly cleanMs?: number;
  /** Whether anything had to start again. */
  readonly hasWaited?: boolean;
  readonly hasApiRestarted?: boolean;
  /** Since when each finding has lasted without another one that explains it. */
  readonly sinceMs?: Readonly<Record<string, number>>;
  /** The findings of the last check that nothing explains, and the probes that failed before. */
  readonly last?: readonly Regression[];
  readonly probed?: readonly Regression[];
  /** The exits of each program. They are kept, because it can seem to work between two of them. */
  readonly exits?: Readonly<Record<string, readonly string[]>>;
}

/** The end of a trial. Without a cause it has passed. */
export interface Verdict {
  readonly cause: string | undefined;
  /** The findings that are the cause. */
  readonly findings?: readonly Regression[];
}

/** How long everything has to work: without any restart, and after one or with a new network. */
const CLEAN_MS = { untouched: 500, restarted: 2_000 } as const;
/** A switch port with spanning tree forwards nothing for the first 30 seconds. */
const NETWORK_MS = 40_000;
/** A setting is applied again after one and after three seconds. */
const SETTING_MS = 5_000;
/** How long a problem may last after its grace period. */
const PROBLEM_MS = 30_000;
/** How long the Node may be unreadable or not Ready while no program of this machine starts. */
const NODE_MS = 40_000;
/** A probe may fail for so long, or on a slow machine for a multiple of its own duration. */
const PROBE = { ms: 30_000, factor: 15 } as const;
/** Clients of Kubernetes wait up to a minute before they watch again, and again before they list. */
const WATCH_MS = 150_000;
/** A failed pull is repeated within this time. */
const PULL_MS = 45_000;
/** The first exit that a trial sees can be from before it. */
const MAX_EXITS = 3;
/** One failure can show in these layers, in turn. Its time does not start again. */
const SPREAD: readonly (Regression["layer"] | undefined)[] = ["probe", "node", "problem"];
const AFTER_BOOT = { factor: 3, ms: 60_000, exits: 5, podsMs: 100_000 } as const;

/**
 * Returns how long a finding may last. Only the total time limits those that can be slow starts.
 */
function patienceMs(finding: Regression, limits: TrialLimits, progress: Progress): number {
  const { layer, id, needsWatch } = finding;
  if (layer === "setting") return id.startsWith("config.") ? SETTING_MS : Infinity;
  if (layer === "network") return NETWORK_MS;
  if (layer === "problem") return PROBLEM_MS;
  if (id === PULL_FAILED) return PULL_MS;
  const { probeMs = 0, afterBoot, risksEndpoint } = limits;
  const slowMs = Math.max(probeMs * PROBE.factor, afterBoot ? AFTER_BOOT.podsMs : 0);
  if (needsWatch && progress.hasApiRestarted) return Math.max(WATCH_MS, slowMs);
  if (layer === "probe") return Math.max(PROBE.ms, slowMs);
  // Otherwise the cause is another node, and the trial waits for that.
  const isOfChange = id === UNREADABLE ? risksEndpoint : probeMs > 0;
  return layer === "node" && isOfChange ? Math.max(NODE_MS, slowMs) : Infinity;
}

/**
 * Returns since when each finding has lasted, and the failed probes that have led to them. After a
 * boot or a restart of the API server, findings follow each other without a common cause.
 */
function carriedOver(
  progress: Progress,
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
 * Returns the verdict after one more check, or else the progress. `findings` are in their order.
 */
export function assess(
  progress: Progress,
  { findings, atMs }: { readonly findings: readonly Regression[]; readonly atMs: number },
  limits: TrialLimits,
): Progress | Verdict {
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
/** A longer time between two checks counts as this: the machine may have been suspended. */
const MAX_STEP_MS = 30_000;

/** Checks the node until there is a verdict. @throws the reason of `signal` */
export async function untilVerdict(
  { check, onWait, clock }: {
    readonly check: () => Promise<readonly Regression[]>;
    /** Called whenever the trial waits for something else. */
    readonly onWait: (reason: string) => void;
    readonly clock: Clock;
  },
  limits: TrialLimits,
  signal: AbortSignal,
): Promise<Verdict> {
  let progress: Progress = {};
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
    // One exit is normal while what a program depends on restarts.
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
