/** Keeps PID 1 alive: handles uncaught errors, reaps orphans and feeds the watchdog. */
import { Watchdog } from "$ffi/watchdog.ts";

const KEEPALIVE_MS = 60_000;

/**
 * Prevents the exit of PID 1, which would cause a kernel panic: logs uncaught errors, and sets a
 * timer that keeps the event loop alive, because signal listeners do not.
 */
export function guardProcess(log: (line: string) => void): void {
  setInterval(() => {}, KEEPALIVE_MS);
  globalThis.addEventListener("error", (event) => {
    event.preventDefault();
    log(`uncaught error: ${describeError(event.error ?? event.message)}`);
  });
  globalThis.addEventListener("unhandledrejection", (event) => {
    event.preventDefault();
    log(`unhandled rejection: ${describeError(event.reason)}`);
  });
}

/** Formats an error with its stack and causes as one line of limited length. */
export function describeError(error: unknown): string {
  const parts: string[] = [];
  let current = error;
  while (current !== undefined && current !== null && parts.length < 4) {
    parts.push(current instanceof Error ? (current.stack ?? String(current)) : String(current));
    current = current instanceof Error ? current.cause : undefined;
  }
  return parts.join(" caused by: ").replace(/\s*\n\s*/g, " | ").slice(0, 2000);
}

/** Reaps orphaned processes. Implemented by `$ffi/process.ts`. */
export interface OrphanReaper {
  reap(): number;
  hasEndedChild(): boolean;
}

/**
 * Time until the next attempt to reap. If a child of machined has exited but was not waited for
 * yet, waitid(2) reports only that child, and the SIGCHLD of an orphan has no effect.
 */
const SWEEP_MS = 1_000;

/** Reaps orphans now and on each SIGCHLD. Tries again until no child that has ended is left. */
export function keepReaping(reaper: OrphanReaper): void {
  let timer: ReturnType<typeof setTimeout> | undefined;
  const sweep = (): void => {
    clearTimeout(timer);
    reaper.reap();
    if (reaper.hasEndedChild()) timer = setTimeout(sweep, SWEEP_MS);
  };
  Deno.addSignalListener("SIGCHLD", sweep);
  sweep();
}

/** Time in seconds to load machined. An emulated machine on a busy host needs over a minute. */
const LOADING_S = 300;

/**
 * Extends the timeout of the watchdog, because loading code blocks the event loop. Returns a
 * function that restores it.
 */
export function extendWatchdog(
  arm: () => Pick<Watchdog, keyof Watchdog> = () => Watchdog.arm(),
): () => void {
  let usualS: number | undefined;
  const setAtLeast = (seconds: number) => {
    try {
      using watchdog = arm();
      watchdog.feed();
      usualS ??= watchdog.timeout;
      if (usualS < LOADING_S) watchdog.setTimeout(Math.max(seconds, usualS));
    } catch {
      // There is no watchdog yet, which life.ts logs, or its driver refuses this timeout.
    }
  };
  setAtLeast(LOADING_S);
  return () => setAtLeast(TIMEOUT_S);
}

/** The shortest timeout of the watchdog in seconds. Many drivers start with 30. */
const TIMEOUT_S = 60;
/**
 * How often to feed the watchdog: far below its timeout, and far above the delays of a busy event
 * loop.
 */
const FEED_MS = 10_000;

/**
 * Feeds the watchdog from the event loop, unless a reboot is `overdue`. The watchdog resets the
 * machine if the loop or that reboot hangs. Returns the timer, or undefined if no driver has found
 * a watchdog yet.
 *
 * @param configuredMs returns `machine.watchdogTimeout`
 */
export function feedWatchdog(
  log: (line: string) => void,
  overdue: () => boolean,
  configuredMs: () => number | undefined,
  arm: () => Pick<Watchdog, "feed" | "setTimeout" | "timeout"> = () => Watchdog.arm(),
): ReturnType<typeof setInterval> | undefined {
  let watchdog: ReturnType<typeof arm>;
  try {
    watchdog = arm();
  } catch {
    return undefined;
  }
  let usualS: number | undefined;
  let askedMs: number | undefined;
  const feed = () => {
    const wantedMs = configuredMs() ?? 0;
    if (wantedMs === askedMs) return watchdog.feed();
    askedMs = wantedMs;
    try {
      usualS ??= watchdog.timeout;
      const seconds = Math.max(TIMEOUT_S, Math.ceil(wantedMs / 1_000) || usualS);
      if (seconds !== watchdog.timeout) watchdog.setTimeout(seconds);
      watchdog.feed();
    } catch (error) {
      log(`Cannot set the hardware watchdog timeout: ${describeError(error)}`);
    }
  };
  feed();
  const timer = setInterval(() => overdue() || feed(), FEED_MS);
  log("hardware watchdog is active");
  return timer;
}
