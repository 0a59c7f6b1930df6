// @isolated It changes the sleeps of systemClock.
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { Timed } from "./timed.ts";
import {
  correctionOf,
  jumpRetryMs,
  missedNs,
  pollDelayMs,
  retryDelayMs,
  suspectedJump,
  SUSPENSION_CHECK_MS,
} from "./correction.ts";
import type { Measurement } from "./sntp.ts";

/**
 * A Timed with a fake clock that records its changes, and with servers whose responses the test
 * controls.
 */
class Fixture {
  readonly done: string[] = [];
  readonly asked: string[] = [];
  readonly logged: string[] = [];
  ready = 0;
  problems: readonly Problem[] = [];
  step: (offsetNs: bigint) => void = () => {};
  nowNs = 0n;
  hardwareNs: bigint | undefined;
  isSynchronized = false;
  answer: (server: string) => Promise<Measurement> = (server) =>
    Promise.resolve(measurement(server, 0n));
  readonly timed = new Timed({
    clock: {
      step: (offset) => {
        this.done.push(`step ${offset}`);
        this.step(offset);
      },
      slew: (offset) => void this.done.push(`slew ${offset}`),
      slewLeftNs: () => 0n,
      isSynchronized: () => this.isSynchronized,
      markSynchronized: (us) => void this.done.push(`right to ${us} us`),
      writeHardwareClock: () => void this.done.push("hardware"),
      hardwareNs: () => this.hardwareNs,
    },
    nowNs: () => this.nowNs,
    monotonicNs: () => this.nowNs,
    resolve: (server) => Promise.resolve([server]),
    query: (server) => {
      this.asked.push(server);
      return this.answer(server);
    },
    startServer: "pool.ntp.org",
    random: () => 0.5,
    log: (line) => void this.logged.push(line),
    onReady: () => void this.ready++,
    onProblems: (problems) => void (this.problems = problems),
  });
}

function measurement(server: string, offsetNs: bigint): Measurement {
  return {
    server,
    address: server,
    stratum: 2,
    offsetNs,
    roundTripNs: 2_000_000n,
    rootDistanceNs: 9_000_000n,
    localNs: 0n,
  };
}

/** Settings of a configured machine that uses timed. */
const ON = { disabled: false, configured: true, notBeforeMs: 0, casValidFromMs: 0 };

async function flushMicrotasks(): Promise<void> {
  for (let turn = 0; turn < 60; turn++) await Promise.resolve();
}

const DAY_NS = 86_400_000_000_000n;

Deno.test("Timed refuses a server time before notBeforeMs, at the start and later", async () => {
  const fixture = new Fixture();
  fixture.nowNs = 100n * DAY_NS;
  const settings = {
    servers: ["ntp.example"],
    ...ON,
    notBeforeMs: Number(99n * DAY_NS / 1_000_000n),
  };
  // Three days behind, from the start server as well.
  fixture.answer = (server) => Promise.resolve(measurement(server, -3n * DAY_NS));
  fixture.timed.configure(settings);
  await flushMicrotasks();
  assert.deepEqual(fixture.done, []);
  assert.match(
    fixture.logged.join("\n"),
    /Cannot use time 1970-04-08T.*before 1970-04-10T.*time\.reset/,
  );
  await fixture.timed.close();

  const later = new Fixture();
  later.nowNs = fixture.nowNs;
  later.timed.configure(settings);
  await flushMicrotasks();
  assert.equal(later.done[0], "slew 0");
  later.done.length = 0;
  later.answer = fixture.answer;
  later.timed.configure({ ...settings, servers: ["other.example"] });
  await flushMicrotasks();
  assert.deepEqual(later.done, []);
  await later.timed.close();
});

Deno.test("Timed sets a clock that is years behind to notBeforeMs, then to the server's time", async () => {
  const fixture = new Fixture();
  const yearNs = 365n * DAY_NS;
  fixture.step = (offsetNs) => void (fixture.nowNs += offsetNs);
  fixture.answer = (server) => Promise.resolve(measurement(server, 11n * yearNs - fixture.nowNs));
  const notBeforeMs = Number(10n * yearNs / 1_000_000n);
  fixture.timed.configure({ servers: ["pool.ntp.org"], ...ON, notBeforeMs });
  await flushMicrotasks();
  assert.deepEqual(
    fixture.done.filter((one) => one.startsWith("step")),
    [`step ${10n * yearNs}`, `step ${yearNs}`],
  );
  await fixture.timed.close();
});

Deno.test("Timed sets an unsynchronized clock to the time at which the CAs became valid", async () => {
  for (const isSynchronized of [false, true]) {
    const fixture = new Fixture();
    fixture.isSynchronized = isSynchronized;
    fixture.step = (offsetNs) => void (fixture.nowNs += offsetNs);
    fixture.answer = () => Promise.reject(new Error("Cannot ask"));
    const settings = { servers: ["pool.ntp.org"], ...ON, notBeforeMs: 86_400_000 };
    fixture.timed.configure({ ...settings, casValidFromMs: 2 * 86_400_000 });
    await flushMicrotasks();
    assert.deepEqual(fixture.done, [`step ${isSynchronized ? DAY_NS : 2n * DAY_NS}`, "hardware"]);
    // A time server may set the clock back to a time before the CAs became valid.
    fixture.answer = (server) =>
      Promise.resolve(measurement(server, DAY_NS * 3n / 2n - fixture.nowNs));
    fixture.timed.configure({ ...settings, servers: ["ntp.example"] });
    await flushMicrotasks();
    assert.equal(fixture.nowNs, DAY_NS * 3n / 2n);
    await fixture.timed.close();
  }
});

Deno.test("Timed steps the clock for a large offset and sets the hardware clock", async () => {
  const fixture = new Fixture();
  fixture.answer = (server) => Promise.resolve(measurement(server, 500_000_000n));
  fixture.timed.configure({ servers: ["pool.ntp.org"], ...ON });
  await flushMicrotasks();
  assert.deepEqual(fixture.done, ["step 500000000", "right to 10001 us", "hardware"]);
  await fixture.timed.close();
});

Deno.test("Timed queries the default server once in addition to the configured one", async () => {
  const fixture = new Fixture();
  fixture.answer = (server) =>
    server === "pool.ntp.org"
      ? Promise.reject(new Error("Cannot ask"))
      : Promise.resolve(measurement(server, 1_000n));
  fixture.timed.configure({ servers: ["ntp.example"], ...ON });
  await flushMicrotasks();
  assert.deepEqual(fixture.asked.sort(), ["ntp.example", "pool.ntp.org"]);
  assert.deepEqual(fixture.done, ["slew 1000", "right to 10001 us", "hardware"]);
  await fixture.timed.close();
});

Deno.test("Timed uses the default server only until the configured one has answered", async () => {
  const fixture = new Fixture();
  const late = Promise.withResolvers<Measurement>();
  fixture.answer = (server) =>
    server === "pool.ntp.org" ? late.promise : Promise.resolve(measurement(server, 1_000n));
  fixture.timed.configure({ servers: ["ntp.example"], ...ON });
  await flushMicrotasks();
  late.resolve(measurement("pool.ntp.org", 9_000_000_000n));
  await flushMicrotasks();
  assert.ok(!fixture.done.includes("step 9000000000"));
  await fixture.timed.close();
});

Deno.test("Timed queries again when the default server's time stepped the clock meanwhile", async () => {
  const fixture = new Fixture();
  const second = 1_000_000_000n;
  const slow = Promise.withResolvers<Measurement>();
  const answers = [slow.promise, Promise.resolve(measurement("ntp.example", 1_000n))];
  fixture.answer = (server) =>
    server === "pool.ntp.org"
      ? Promise.resolve(measurement(server, 3600n * second))
      : answers.shift()!;
  fixture.timed.configure({ servers: ["ntp.example"], ...ON });
  await flushMicrotasks();
  // Measured before the step: the clock is no longer an hour behind.
  slow.resolve(measurement("ntp.example", 3600n * second));
  await flushMicrotasks();
  assert.deepEqual(
    fixture.done.filter((one) => one.startsWith("s")),
    [`step ${3600n * second}`, "slew 1000"],
  );
  await fixture.timed.close();
});

Deno.test("Timed queries the default server without a configuration, and is ready only with one", async () => {
  const fixture = new Fixture();
  const blank = { ...ON, servers: ["pool.ntp.org"], configured: false };
  fixture.timed.configure(blank);
  await flushMicrotasks();
  assert.deepEqual([fixture.asked, fixture.done[0], fixture.ready], [
    ["pool.ntp.org"],
    "slew 0",
    0,
  ]);
  fixture.timed.configure({ ...blank, configured: true });
  assert.equal(fixture.ready, 1, "the servers of the configuration were asked already");
  await fixture.timed.close();
});

Deno.test("Timed queries both servers when configured during its first query, and waits for the configured one", async () => {
  const fixture = new Fixture();
  const own = Promise.withResolvers<Measurement>();
  const pool = [new Promise<Measurement>(() => {}), measurement("pool.ntp.org", 200_000_000n)];
  fixture.answer = (server) =>
    server === "pool.ntp.org" ? Promise.resolve(pool.shift()!) : own.promise;
  fixture.timed.configure({ servers: ["pool.ntp.org"], ...ON, configured: false });
  await flushMicrotasks();
  fixture.timed.configure({ servers: ["ntp.example"], ...ON });
  await flushMicrotasks();
  assert.deepEqual(fixture.asked, ["pool.ntp.org", "ntp.example", "pool.ntp.org"]);
  assert.deepEqual([fixture.done[0], fixture.ready], ["step 200000000", 0]);
  own.reject(new Error("Cannot ask"));
  await flushMicrotasks();
  assert.equal(fixture.ready, 1);
  await fixture.timed.close();
});

Deno.test("Timed accepts the time of new servers at once, even if it is an hour from that of the old ones", async () => {
  const fixture = new Fixture();
  fixture.timed.configure({ servers: ["pool.ntp.org"], ...ON });
  await flushMicrotasks();
  fixture.answer = (server) => Promise.resolve(measurement(server, 3600_000_000_000n));
  fixture.timed.configure({ servers: ["ntp.example"], ...ON });
  await flushMicrotasks();
  assert.ok(fixture.done.includes("step 3600000000000"), fixture.done.join());
  await fixture.timed.close();
});

Deno.test("Timed is ready after its first attempt even if no server responds, and retries", async () => {
  const fixture = new Fixture();
  fixture.answer = () => Promise.reject(new Error("Cannot query NTP server"));
  fixture.timed.configure({ servers: ["ntp.example"], ...ON });
  await flushMicrotasks();
  assert.equal(fixture.ready, 1);
  assert.deepEqual(fixture.done, []);
  await new Promise((resume) => setTimeout(resume, 1_200));
  assert.equal(fixture.asked.filter((server) => server === "ntp.example").length, 2);
  assert.equal(fixture.logged.length, 2, "one line for each server");
  assert.ok(
    fixture.logged.includes(
      "Cannot query NTP server; check machine.time.servers or, if that is not set, the " +
        "NTP servers provided by DHCP",
    ),
    `${fixture.logged}`,
  );
  await fixture.timed.close();
});

Deno.test("Timed can be disabled and enabled, and is ready without queries while disabled", async () => {
  const fixture = new Fixture();
  fixture.timed.configure({ servers: ["a"], ...ON, disabled: true });
  await flushMicrotasks();
  assert.deepEqual([fixture.ready, fixture.asked, fixture.done], [1, [], []]);
  fixture.timed.configure({ servers: ["a"], ...ON });
  await flushMicrotasks();
  assert.deepEqual(fixture.asked, ["a"]);
  fixture.timed.configure({ servers: ["a"], ...ON, disabled: true });
  fixture.timed.configure({ servers: ["b"], ...ON });
  await flushMicrotasks();
  assert.deepEqual(fixture.asked, ["a", "b"]);
  await fixture.timed.close();
});

Deno.test("Timed switches to another server at once, but not when the settings are equal", async () => {
  const fixture = new Fixture();
  fixture.timed.configure({ servers: ["pool.ntp.org"], ...ON });
  await flushMicrotasks();
  fixture.timed.configure({ servers: ["pool.ntp.org"], ...ON });
  await flushMicrotasks();
  assert.deepEqual(fixture.asked, ["pool.ntp.org"]);
  fixture.timed.configure({ servers: ["b"], ...ON });
  await flushMicrotasks();
  assert.deepEqual(fixture.asked, ["pool.ntp.org", "b"]);
  await fixture.timed.close();
});

Deno.test("Timed continues when the clock cannot be set", async () => {
  const fixture = new Fixture();
  const timed = new Timed({
    ...fixture.timed.deps,
    clock: {
      ...fixture.timed.deps.clock,
      slew: () => {
        throw new Error("adjtimex: EPERM");
      },
    },
  });
  timed.configure({ servers: ["a"], ...ON });
  await flushMicrotasks();
  assert.deepEqual([fixture.ready, fixture.done], [1, []]);
  assert.ok(fixture.logged.includes("adjtimex: EPERM"));
  await timed.close();
});

const HOUR_NS = 3_600_000_000_000n;
const FOUR = { servers: ["a", "b", "c", "d"], ...ON };

Deno.test("Timed ignores one of four servers that is an hour off, and logs it", async () => {
  const fixture = new Fixture();
  fixture.answer = (server) =>
    Promise.resolve(measurement(server, server === "c" ? HOUR_NS : 4_000n));
  fixture.timed.configure(FOUR);
  await flushMicrotasks();
  assert.deepEqual(fixture.done, ["slew 4000", "right to 10001 us", "hardware"]);
  assert.ok(
    fixture.logged.includes("ignoring c (c): its time is off by 1h0m0s"),
    fixture.logged.join(),
  );
  await fixture.timed.close();
});

Deno.test("Timed does not set the clock while two servers contradict each other", async () => {
  const fixture = new Fixture();
  fixture.answer = (server) =>
    server === "pool.ntp.org"
      ? Promise.reject(new Error("Cannot ask"))
      : Promise.resolve(measurement(server, server === "b" ? HOUR_NS : 0n));
  fixture.timed.configure({ servers: ["a", "b"], ...ON });
  await flushMicrotasks();
  assert.deepEqual([fixture.done, fixture.ready], [[], 1]);
  assert.match(
    fixture.logged.join(),
    /servers disagree: a \(a\) has offset 0s, b \(b\) has offset 1h0m0s/,
  );
  await fixture.timed.close();
});

Deno.test("suspectedJump() accepts a changed local clock at once but not a jump of the servers", () => {
  const second = 1_000_000_000n;
  const last = { localNs: 0n, monotonicNs: 0n };
  const at = (localSeconds: bigint, monotonicSeconds: bigint) => (
    { localNs: localSeconds * second, monotonicNs: monotonicSeconds * second }
  );
  // The local clock was set an hour ahead; the servers did not change.
  assert.equal(suspectedJump(100n * second, at(3700n, 100n), last, undefined), undefined);
  // The servers jump by ten seconds: accepted the second time.
  const little = suspectedJump(110n * second, at(100n, 100n), last, undefined);
  assert.deepEqual(little, { jumpNs: 10n * second, times: 1 });
  assert.equal(little && jumpRetryMs(little), 4_000);
  assert.equal(suspectedJump(114n * second, at(104n, 104n), last, little), undefined);
  assert.equal(
    suspectedJump(120n * second, at(104n, 104n), last, little)?.times,
    1,
    "another jump",
  );
  // By an hour: accepted the fourth time.
  let suspected = suspectedJump(3700n * second, at(100n, 100n), last, undefined);
  assert.equal(suspected && jumpRetryMs(suspected), 64_000);
  for (const times of [2, 3]) {
    suspected = suspectedJump(3700n * second, at(100n, 100n), last, suspected);
    assert.equal(suspected?.times, times);
  }
  assert.equal(suspectedJump(3700n * second, at(100n, 100n), last, suspected), undefined);
  assert.equal(suspectedJump(3700n * second, at(100n, 100n), undefined, undefined), undefined);
});

Deno.test("Timed steps the clock after the machine was suspended, and queries the servers", async () => {
  const fixture = new Fixture();
  fixture.hardwareNs = 0n;
  fixture.timed.configure({ servers: ["pool.ntp.org"], ...ON });
  await flushMicrotasks();
  fixture.done.length = 0;
  fixture.asked.length = 0;
  fixture.hardwareNs = HOUR_NS;
  while (fixture.done.length === 0) await new Promise((resume) => setTimeout(resume, 100));
  assert.equal(fixture.done[0], `step ${HOUR_NS}`);
  assert.deepEqual(fixture.asked, ["pool.ntp.org"]);
  await fixture.timed.close();
});

Deno.test("Timed notices a suspension after the hardware clock could not be read", async () => {
  const { sleep } = systemClock;
  systemClock.sleep = (ms, signal) => sleep(ms === SUSPENSION_CHECK_MS ? 10 : ms, signal);
  const fixture = new Fixture();
  try {
    fixture.timed.configure({ servers: ["pool.ntp.org"], ...ON });
    await flushMicrotasks();
    for (const hardwareNs of [undefined, 0n, undefined, HOUR_NS]) {
      fixture.hardwareNs = hardwareNs;
      await sleep(100);
    }
    assert.ok(fixture.done.includes(`step ${HOUR_NS}`), fixture.done.join());
  } finally {
    await fixture.timed.close();
    systemClock.sleep = sleep;
  }
});

Deno.test("missedNs() recognizes a suspended machine, but not a clock that was set", () => {
  const second = 1_000_000_000n;
  const at = (hardware: bigint, local: bigint, monotonic: bigint) => ({
    hardwareNs: hardware * second,
    localNs: local * second,
    monotonicNs: monotonic * second,
  });
  const before = at(1_000n, 1_000n, 50n);
  assert.equal(missedNs(before, at(1_005n, 1_005n, 55n)), 0n);
  assert.equal(missedNs(before, at(4_605n, 1_005n, 55n)), 3_600n * second);
  // The clocks have drifted apart for weeks.
  assert.equal(missedNs(at(1_010n, 1_000n, 50n), at(4_615n, 1_005n, 55n)), 3_610n * second);
  assert.equal(missedNs(at(1_010n, 1_000n, 50n), at(1_015n, 1_005n, 55n)), 0n);
  // The system clock was set back.
  assert.equal(missedNs(before, at(1_005n, 905n, 55n)), 0n);
  // Both clocks were set.
  assert.equal(missedNs(before, at(4_605n, 4_605n, 55n)), 0n);
  // The hardware clock was wrong, and was set.
  assert.equal(missedNs(at(500n, 1_000n, 50n), at(1_010n, 1_005n, 55n)), 0n);
});

Deno.test("correctionOf() steps beyond 128 ms in both directions", () => {
  assert.equal(correctionOf(128_000_000n), "slew");
  assert.equal(correctionOf(128_000_001n), "step");
  assert.equal(correctionOf(-128_000_000n), "slew");
  assert.equal(correctionOf(-128_000_001n), "step");
});

Deno.test("pollDelayMs() stays between 64 and 1024 s, retryDelayMs() grows to 64 s", () => {
  assert.equal(pollDelayMs(() => 0), 64_000);
  assert.ok(pollDelayMs(() => 0.999999) <= 1_024_000);
  const delays = [1, 2, 3, 6, 7, 50, 5_000].map((failures) => retryDelayMs(failures, () => 0.5));
  assert.deepEqual(delays, [1_000, 2_000, 4_000, 32_000, 64_000, 64_000, 64_000]);
});

Deno.test("Timed reports two servers that disagree, and does not step the clock", async () => {
  const fixture = new Fixture();
  fixture.answer = async (server) => measurement(server, server === "b" ? DAY_NS : 0n);
  fixture.timed.configure({ servers: ["a", "b"], ...ON });
  await flushMicrotasks();
  const { problems } = fixture;
  await fixture.timed.close();
  assert.deepEqual(problems.map(({ code }) => code), ["time.noMajority"]);
  assert.ok(!fixture.done.some((line) => line.startsWith("step")));
});
