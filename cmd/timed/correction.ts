/** Decides whether and how to correct the clock, and when to query the servers again. */

/** A moment on two clocks: the system clock and the monotonic one. */
export interface ClockTimes {
  readonly localNs: bigint;
  readonly monotonicNs: bigint;
}

/** A suspected jump of the server time, and how many times in a row it was seen. */
export interface SuspectedJump {
  readonly jumpNs: bigint;
  readonly times: number;
}

/** Maximum difference between two readings that count as equal. */
const TOLERANCE_NS = 128_000_000n;
/** Maximum drift of a clock crystal in ppm. */
const DRIFT_PER_MILLION = 500n;
/** PANICT of RFC 5905: a jump of this size is most likely an error. */
const PANIC_NS = 1_000_000_000_000n;
const CONFIRMATIONS = { ordinary: 2, panic: 4 } as const;

/**
 * Checks a new time against the monotonic clock. Returns a suspected jump, or undefined if the time
 * can be trusted. A jump is accepted once it was seen several times in a row. If only the local
 * clock was changed, the new time fits and is accepted at once.
 */
export function suspectedJump(
  claimNs: bigint,
  now: ClockTimes,
  last: ClockTimes | undefined,
  suspected: SuspectedJump | undefined,
): SuspectedJump | undefined {
  if (!last) return undefined;
  const elapsed = now.monotonicNs - last.monotonicNs;
  const jumpNs = claimNs - (last.localNs + elapsed);
  if (size(jumpNs) <= TOLERANCE_NS + elapsed * DRIFT_PER_MILLION / 1_000_000n) return undefined;
  const again = suspected !== undefined && size(suspected.jumpNs - jumpNs) <= TOLERANCE_NS;
  const times = again ? suspected.times + 1 : 1;
  const needed = size(jumpNs) > PANIC_NS ? CONFIRMATIONS.panic : CONFIRMATIONS.ordinary;
  return times >= needed ? undefined : { jumpNs, times };
}

/** Milliseconds until a suspected jump is checked again. */
export function jumpRetryMs({ jumpNs }: SuspectedJump): number {
  return size(jumpNs) > PANIC_NS ? 64_000 : 4_000;
}

function size(ns: bigint): bigint {
  return ns < 0n ? -ns : ns;
}

/** The three clocks of a machine at the same time. */
export interface Readings extends ClockTimes {
  readonly hardwareNs: bigint;
}

/** Interval between checks whether the machine was suspended. */
export const SUSPENSION_CHECK_MS = 5_000;
/** The hardware clock counts whole seconds. */
const HARDWARE_TOLERANCE_NS = 3_000_000_000n;
/**
 * A larger difference means that the hardware or system clock is wrong. They drift apart by about a
 * second a day.
 */
const HARDWARE_DRIFT_NS = 60_000_000_000n;

/**
 * Returns how far the system clock is behind if the machine was suspended between two readings,
 * otherwise 0. Only the hardware clock runs during a suspension. Also returns 0 if the two clocks
 * already differed in `before`.
 */
export function missedNs(before: Readings, now: Readings): bigint {
  const behindNs = now.hardwareNs - now.localNs;
  const suspendedNs = now.hardwareNs - before.hardwareNs - (now.monotonicNs - before.monotonicNs);
  const agreed = size(before.hardwareNs - before.localNs) < HARDWARE_DRIFT_NS;
  const wasSuspended = agreed && behindNs > HARDWARE_TOLERANCE_NS &&
    suspendedNs > HARDWARE_TOLERANCE_NS;
  return wasSuspended ? behindNs : 0n;
}

/** How to correct an offset. */
export type Correction = "step" | "slew";

/** A larger offset is corrected by a step, because slewing it would take minutes to hours. */
const STEP_THRESHOLD_NS = 128_000_000n;
const MIN_POLL_MS = 64_000;
const MAX_POLL_MS = 1_024_000;
const FIRST_RETRY_MS = 1_000;

/** Steps if the offset exceeds 128 ms, slews otherwise. */
export function correctionOf(offsetNs: bigint): Correction {
  return size(offsetNs) > STEP_THRESHOLD_NS ? "step" : "slew";
}

/**
 * Milliseconds until the next query after a success. Random, so that the machines of a cluster do
 * not query at once.
 */
export function pollDelayMs(random: () => number): number {
  return MIN_POLL_MS + Math.floor(random() * (MAX_POLL_MS - MIN_POLL_MS));
}

/**
 * Milliseconds until the next query after `failures` failures in a row: 1 s doubling to 64 s, with
 * 25 % jitter. Short at first, as DNS may come up seconds after boot.
 */
export function retryDelayMs(failures: number, random: () => number): number {
  const delay = Math.min(FIRST_RETRY_MS * 2 ** Math.min(failures - 1, 16), MIN_POLL_MS);
  return Math.floor(delay * (0.75 + random() * 0.5));
}
