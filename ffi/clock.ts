/**
 * The system clock and the hardware clock: reading, stepping and slewing.
 *
 * @module
 */
import { Fd } from "./fd.ts";
import { check, libc } from "./libc.ts";

const c = libc({
  // int clock_gettime(clockid_t clockid, struct timespec *tp)
  clock_gettime: { parameters: ["i32", "buffer"], result: "i32" },
  // int adjtimex(struct timex *buf)
  adjtimex: { parameters: ["buffer"], result: "i32" },
});

/** Clock IDs, byte offsets in struct timex on 64-bit Linux, its mode and status bits. */
export const CLOCK = {
  REALTIME: 0,
  MONOTONIC: 1,
  BOOTTIME: 7,
  timexSize: 208,
  modes: 0,
  offset: 8,
  frequency: 16,
  maxError: 24,
  estimatedError: 32,
  status: 40,
  constant: 48,
  timeSeconds: 72,
  timeFraction: 80,
  ADJ_OFFSET: 0x1,
  ADJ_FREQUENCY: 0x2,
  ADJ_MAXERROR: 0x4,
  ADJ_ESTERROR: 0x8,
  ADJ_STATUS: 0x10,
  ADJ_TIMECONST: 0x20,
  ADJ_SETOFFSET: 0x100,
  ADJ_NANO: 0x2000,
  STA_PLL: 0x1,
  STA_UNSYNC: 0x40,
  STA_NANO: 0x2000,
  TIME_ERROR: 5,
} as const;

const NANOSECONDS = 1_000_000_000n;

export interface ClockState {
  /** Whether a time service has marked the clock as synchronized. */
  synchronized: boolean;
  /** Remaining offset that the kernel is slewing. */
  offsetNs: number;
  /** Frequency correction in parts per million. The clock runs faster if it is positive. */
  frequencyPpm: number;
  maxErrorUs: number;
}

/** Returns nanoseconds since 1970 (REALTIME) or since boot. BOOTTIME includes time in suspend. */
export function clockTime(clock: "REALTIME" | "MONOTONIC" | "BOOTTIME"): bigint {
  const time = new BigInt64Array(2);
  check("clock_gettime", c.symbols.clock_gettime(CLOCK[clock], time), clock);
  const [seconds = 0n, nanoseconds = 0n] = time;
  return seconds * NANOSECONDS + nanoseconds;
}

/**
 * Steps the clock by `offsetNs` in one system call, so no time is lost between reading and setting.
 */
export function stepClock(offsetNs: bigint): void {
  const seconds = floorDivide(offsetNs, NANOSECONDS);
  const timex = newTimex(CLOCK.ADJ_SETOFFSET | CLOCK.ADJ_NANO);
  timex.setBigInt64(CLOCK.timeSeconds, seconds, true);
  // The fraction must not be negative: -0.25 s is -1 s + 0.75 s.
  timex.setBigInt64(CLOCK.timeFraction, offsetNs - seconds * NANOSECONDS, true);
  adjust(timex);
}

/** Time constant of the loop: the binary logarithm of the interval between calls in seconds. */
const POLL_LOG2 = 6n;

/**
 * Slews the clock by `offsetNs` with the kernel's phase-locked loop, limited to half a second.
 */
export function slewClock(offsetNs: bigint): void {
  const modes = CLOCK.ADJ_OFFSET | CLOCK.ADJ_STATUS | CLOCK.ADJ_NANO | CLOCK.ADJ_TIMECONST;
  const timex = newTimex(modes);
  timex.setBigInt64(CLOCK.offset, offsetNs, true);
  const current = newTimex(0);
  adjust(current);
  // Slewing must not change the other bits, such as the one for "not synchronized".
  timex.setInt32(CLOCK.status, current.getInt32(CLOCK.status, true) | CLOCK.STA_PLL, true);
  // With ADJ_NANO the kernel takes the constant as it is. Otherwise it adds 4.
  timex.setBigInt64(CLOCK.constant, POLL_LOG2, true);
  adjust(timex);
}

/**
 * Marks the clock as synchronized to `maxErrorUs`. The kernel then also updates the hardware clock.
 */
export function markSynchronized(maxErrorUs: number): void {
  const timex = newTimex(CLOCK.ADJ_STATUS | CLOCK.ADJ_MAXERROR | CLOCK.ADJ_ESTERROR);
  timex.setInt32(CLOCK.status, CLOCK.STA_PLL, true);
  timex.setBigInt64(CLOCK.maxError, BigInt(maxErrorUs), true);
  timex.setBigInt64(CLOCK.estimatedError, BigInt(maxErrorUs), true);
  adjust(timex);
}

/** Returns the state of the clock. Needs no privileges. */
export function clockState(): ClockState {
  const timex = newTimex(0);
  const state = adjust(timex);
  const status = timex.getInt32(CLOCK.status, true);
  const offset = Number(timex.getBigInt64(CLOCK.offset, true));
  return {
    synchronized: state !== CLOCK.TIME_ERROR && (status & CLOCK.STA_UNSYNC) === 0,
    offsetNs: status & CLOCK.STA_NANO ? offset : offset * 1000,
    frequencyPpm: Number(timex.getBigInt64(CLOCK.frequency, true)) / 65536,
    maxErrorUs: Number(timex.getBigInt64(CLOCK.maxError, true)),
  };
}

function newTimex(modes: number): DataView<ArrayBuffer> {
  const timex = new DataView(new ArrayBuffer(CLOCK.timexSize));
  timex.setUint32(CLOCK.modes, modes, true);
  return timex;
}

function adjust(timex: DataView<ArrayBuffer>): number {
  return check("adjtimex", c.symbols.adjtimex(timex));
}

function floorDivide(a: bigint, b: bigint): bigint {
  return a < 0n && a % b !== 0n ? a / b - 1n : a / b;
}

/** Byte offsets in struct rtc_time, and the ioctl request. */
export const RTC = {
  size: 36,
  seconds: 0,
  minutes: 4,
  hours: 8,
  day: 12,
  month: 16,
  year: 20,
  RTC_SET_TIME: 0x4024700a,
} as const;

/** Sets the hardware clock at `path` to `date` in UTC. @throws {SyscallError} ENOENT, EACCES. */
export function setHardwareClock(date: Date, path = "/dev/rtc0"): void {
  using device = Fd.open(path);
  device.ioctl("RTC_SET_TIME", RTC.RTC_SET_TIME, encodeRtcTime(date));
}

/** Encodes struct rtc_time. Months start at 0, years at 1900. */
export function encodeRtcTime(date: Date): DataView<ArrayBuffer> {
  const time = new DataView(new ArrayBuffer(RTC.size));
  time.setInt32(RTC.seconds, date.getUTCSeconds(), true);
  time.setInt32(RTC.minutes, date.getUTCMinutes(), true);
  time.setInt32(RTC.hours, date.getUTCHours(), true);
  time.setInt32(RTC.day, date.getUTCDate(), true);
  time.setInt32(RTC.month, date.getUTCMonth(), true);
  time.setInt32(RTC.year, date.getUTCFullYear() - 1900, true);
  return time;
}
