import assert from "node:assert/strict";
import { CLOCK, clockState, clockTime, encodeRtcTime, RTC, slewClock, stepClock } from "./clock.ts";
import { layoutTest, rootTest } from "./testing.ts";

layoutTest("CLOCK and RTC", ["time.h", "sys/timex.h", "sys/ioctl.h", "linux/rtc.h"], {
  "CLOCK_REALTIME": CLOCK.REALTIME,
  "CLOCK_MONOTONIC": CLOCK.MONOTONIC,
  "CLOCK_BOOTTIME": CLOCK.BOOTTIME,
  "sizeof(struct timex)": CLOCK.timexSize,
  "offsetof(struct timex, modes)": CLOCK.modes,
  "offsetof(struct timex, offset)": CLOCK.offset,
  "offsetof(struct timex, freq)": CLOCK.frequency,
  "offsetof(struct timex, maxerror)": CLOCK.maxError,
  "offsetof(struct timex, esterror)": CLOCK.estimatedError,
  "offsetof(struct timex, status)": CLOCK.status,
  "offsetof(struct timex, constant)": CLOCK.constant,
  "offsetof(struct timex, time.tv_sec)": CLOCK.timeSeconds,
  "offsetof(struct timex, time.tv_usec)": CLOCK.timeFraction,
  "ADJ_OFFSET": CLOCK.ADJ_OFFSET,
  "ADJ_FREQUENCY": CLOCK.ADJ_FREQUENCY,
  "ADJ_MAXERROR": CLOCK.ADJ_MAXERROR,
  "ADJ_ESTERROR": CLOCK.ADJ_ESTERROR,
  "ADJ_STATUS": CLOCK.ADJ_STATUS,
  "ADJ_TIMECONST": CLOCK.ADJ_TIMECONST,
  "ADJ_SETOFFSET": CLOCK.ADJ_SETOFFSET,
  "ADJ_NANO": CLOCK.ADJ_NANO,
  "STA_PLL": CLOCK.STA_PLL,
  "STA_UNSYNC": CLOCK.STA_UNSYNC,
  "STA_NANO": CLOCK.STA_NANO,
  "TIME_ERROR": CLOCK.TIME_ERROR,
  "sizeof(struct rtc_time)": RTC.size,
  "offsetof(struct rtc_time, tm_sec)": RTC.seconds,
  "offsetof(struct rtc_time, tm_min)": RTC.minutes,
  "offsetof(struct rtc_time, tm_hour)": RTC.hours,
  "offsetof(struct rtc_time, tm_mday)": RTC.day,
  "offsetof(struct rtc_time, tm_mon)": RTC.month,
  "offsetof(struct rtc_time, tm_year)": RTC.year,
  "RTC_SET_TIME": RTC.RTC_SET_TIME,
});

Deno.test("clockTime() agrees with the runtime and with /proc/uptime", async () => {
  // The process may be suspended between two readings.
  const start = { realtimeMs: Date.now(), boottime: clockTime("BOOTTIME") };
  const realtimeMs = Number(clockTime("REALTIME") / 1_000_000n);
  const uptime = Number((await Deno.readTextFile("/proc/uptime")).split(" ")[0]);
  const end = { realtimeMs: Date.now(), boottime: clockTime("BOOTTIME") };
  assert.ok(realtimeMs > start.realtimeMs - 1000 && realtimeMs < end.realtimeMs + 1000);
  assert.ok(uptime > Number(start.boottime) / 1e9 - 1 && uptime < Number(end.boottime) / 1e9 + 1);
  assert.ok(clockTime("MONOTONIC") <= clockTime("BOOTTIME"));
});

Deno.test("clockState() returns plausible values", () => {
  const state = clockState();
  assert.ok(Math.abs(state.frequencyPpm) <= 500);
  assert.ok(state.maxErrorUs >= 0);
});

/**
 * Returns REALTIME minus BOOTTIME. A pause between the two readings only makes the result smaller.
 */
function clockDifference(): bigint {
  let largest = clockTime("REALTIME") - clockTime("BOOTTIME");
  for (let i = 0; i < 1000; i++) {
    const difference = clockTime("REALTIME") - clockTime("BOOTTIME");
    if (difference > largest) largest = difference;
  }
  return largest;
}

// The offset must be zero, because these calls change the real clock of the host.
rootTest("stepClock() and slewClock() accept an offset of zero", () => {
  const before = clockDifference();
  stepClock(0n);
  slewClock(0n);
  const moved = clockDifference() - before;
  assert.ok(moved < 5_000_000n && moved > -5_000_000n, String(moved));
});

rootTest("stepClock() throws EINVAL for a time before 1970", () => {
  assert.throws(() => stepClock(-(2n ** 61n)), { code: "EINVAL", syscall: "adjtimex" });
});

Deno.test("encodeRtcTime() writes UTC with months from 0 and years from 1900", () => {
  const time = encodeRtcTime(new Date("2024-02-29T23:59:58Z"));
  const { seconds, minutes, hours, day, month, year } = RTC;
  const fields = [seconds, minutes, hours, day, month, year].map((at) => time.getInt32(at, true));
  assert.deepEqual(fields, [58, 59, 23, 29, 1, 124]);
});
