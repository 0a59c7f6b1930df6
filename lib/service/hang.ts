/** Decides whether a process that doesn't respond to health checks is hung or just slow. */

/** What the kernel knows about a process. */
export interface ProcessActivity {
  /** Each thread's state, as in `ps`: R running, D waiting for I/O, S sleeping, T stopped. */
  readonly states: readonly string[];
  readonly cpuSeconds: number;
  /** Whether the node is under CPU, memory or I/O pressure. */
  readonly isOverloaded: boolean;
}

/** Inspects and kills service processes. */
export interface ProcessControl {
  /** Returns undefined if the process cannot be read. Never rejects. */
  activity(pid: number): Promise<ProcessActivity | undefined>;
  /** Sends SIGKILL. Never throws. */
  kill(pid: number): void;
}

/** A period in which a process has neither responded nor done any work. */
export interface Stall {
  readonly kind: "stopped" | "idle";
  /** When the stall began, on the monotonic clock. */
  readonly sinceMs: number;
  /** The process's CPU time when the stall began. */
  readonly cpuSeconds: number;
  /** How many health checks it spans. Suspending the machine adds time, but not checks. */
  readonly checks: number;
}

/**
 * How long a stall may last before the first restart. A stopped process gets less time, because
 * that state is caused by a signal, never by load.
 */
const LIMITS = {
  stopped: { ms: 10_000, checks: 2 },
  idle: { ms: 120_000, checks: 4 },
} as const;
/** A stalled Go program's timers still use some CPU time, but less than this. */
const IDLE_CPU_SECONDS = 0.1;
const MAX_DOUBLINGS = 5;

/**
 * Updates the stall after another unanswered health check. Returns undefined if the process may
 * just be slow: during a defragmentation, for example, it is always running or waiting for I/O.
 */
export function nextStall(
  stall: Stall | undefined,
  { states, cpuSeconds, isOverloaded }: ProcessActivity,
  nowMs: number,
): Stall | undefined {
  const allAre = (wanted: string) => states.length > 0 && states.every((one) => one === wanted);
  const kind = allAre("T") ? "stopped" : allAre("S") && !isOverloaded ? "idle" : undefined;
  if (kind === undefined) return undefined;
  return stall?.kind === kind && cpuSeconds - stall.cpuSeconds <= IDLE_CPU_SECONDS
    ? { ...stall, checks: stall.checks + 1 }
    : { kind, sinceMs: nowMs, cpuSeconds, checks: 1 };
}

/** Returns whether to kill the process. Each recent restart due to a stall doubles the timeout. */
export function shouldKill(
  { kind, sinceMs, checks }: Stall,
  nowMs: number,
  restarts: number,
): boolean {
  const limit = LIMITS[kind];
  return checks >= limit.checks &&
    nowMs - sinceMs >= limit.ms * 2 ** Math.min(restarts, MAX_DOUBLINGS);
}

/** Describes the evidence that the process is hung, or returns undefined if it isn't clear yet. */
export function stallEvidence({ kind, checks }: Stall): string | undefined {
  if (kind === "stopped") return "its process was stopped by a signal";
  return checks >= LIMITS.idle.checks ? "its process is hung" : undefined;
}
