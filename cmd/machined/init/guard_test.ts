// @isolated It replaces the clock or the timers.
import assert from "node:assert/strict";
import { inOwnProcess, lacksPath, testUnless } from "$ffi/testing.ts";
import { describeError, extendWatchdog, feedWatchdog } from "./guard.ts";

Deno.test("guardProcess() survives throws in timers, microtasks and promises", async () => {
  const script = `
    import { guardProcess } from ${JSON.stringify(new URL("./guard.ts", import.meta.url).href)};
    guardProcess((line) => console.log(line.split(" | ")[0]));
    setTimeout(() => { throw new Error("timer"); });
    queueMicrotask(() => { throw new Error("microtask"); });
    Promise.reject(new Error("promise"));
    setTimeout(() => Deno.exit(7), 200);`;
  const { code, stdout } = await new Deno.Command(Deno.execPath(), {
    args: ["eval", script],
    stderr: "null",
  }).output();
  assert.equal(code, 7);
  const lines = new TextDecoder().decode(stdout).trim().split("\n").toSorted();
  assert.deepEqual(lines, [
    "uncaught error: Error: microtask",
    "uncaught error: Error: timer",
    "unhandled rejection: Error: promise",
  ]);
});

Deno.test("describeError() formats the causes on one line of limited length", () => {
  const text = describeError(new Error("outer", { cause: new Error("inner") }));
  assert.match(text, /^Error: outer .*caused by: Error: inner/);
  assert.ok(!text.includes("\n"));
  assert.equal(describeError("x".repeat(5000)).length, 2000);
  assert.equal(describeError(undefined), "");
});

Deno.test("feedWatchdog() finds a watchdog whose driver was loaded after the first call", () => {
  const calls: string[] = [];
  let loaded = false;
  const arm = () => {
    if (!loaded) throw new Error("ENOENT");
    return {
      timeout: 30,
      setTimeout: (seconds: number) => calls.push(`timeout ${seconds}`),
      feed: () => void calls.push("feed"),
    };
  };
  const feed = () => feedWatchdog(() => {}, () => false, () => undefined, arm);
  assert.equal(feed(), undefined);
  loaded = true;
  const timer = feed();
  clearInterval(timer);
  assert.notEqual(timer, undefined);
  assert.deepEqual(calls, ["timeout 60", "feed"]);
});

Deno.test("feedWatchdog() follows the configured timeout, and returns to that of the boot", () => {
  const watchdog = {
    timeout: 300,
    setTimeout: (seconds: number): number => watchdog.timeout = seconds,
    feed() {},
  };
  let configuredMs: number | undefined;
  let tick = () => {};
  const { setInterval } = globalThis;
  Object.assign(globalThis, { setInterval: (work: () => void) => tick = work });
  feedWatchdog(() => {}, () => false, () => configuredMs, () => watchdog);
  Object.assign(globalThis, { setInterval });
  const timeouts = [120_000, 10_000, undefined].map((ms) => {
    configuredMs = ms;
    tick();
    return watchdog.timeout;
  });
  assert.deepEqual(timeouts, [120, 60, 300]);
});

Deno.test("extendWatchdog() allows at least five minutes, until the timeout is restored", () => {
  for (const [usual, extended] of [[60, 300], [600, 600]] as const) {
    const watchdog = {
      timeout: usual as number,
      setTimeout: (seconds: number): number => watchdog.timeout = seconds,
      feed() {},
      [Symbol.dispose]() {},
    };
    const restore = extendWatchdog(() => watchdog);
    assert.equal(watchdog.timeout, extended);
    restore();
    assert.equal(watchdog.timeout, usual);
  }
});

testUnless(
  lacksPath("/proc/self/task", "/bin/sh"),
  "keepReaping() reaps an orphan that it had to leave at its SIGCHLD, and then stops trying",
  async () => {
    const result = await inOwnProcess(`
      import { prctl, Reaper } from "$ffi/process.ts";
      import { pollUntil, systemClock } from "$lib/clock/mod.ts";
      import { keepReaping } from ${JSON.stringify(new URL("./guard.ts", import.meta.url).href)};
      prctl("SET_CHILD_SUBREAPER", 1);
      const reaper = new Reaper();
      let sweeps = 0;
      keepReaping({
        reap: () => (sweeps++, reaper.reap()),
        hasEndedChild: () => reaper.hasEndedChild(),
      });
      const limits = { pauseMs: 20, limitMs: 20_000 };
      const hold = reaper.hold();
      await new Deno.Command("/bin/sh", { args: ["-c", "sleep 0.1 &"] }).output();
      const wasLeft = await pollUntil(() => reaper.hasEndedChild(), limits);
      await systemClock.sleep(200);
      hold[Symbol.dispose]();
      const wasReaped = await pollUntil(() => !reaper.hasEndedChild(), limits);
      await systemClock.sleep(200);
      sweeps = 0;
      await systemClock.sleep(1_200);
      console.log(JSON.stringify({ wasLeft, wasReaped, sweeps }));
      Deno.exit(0);`);
    assert.deepEqual(result, { wasLeft: true, wasReaped: true, sweeps: 0 });
  },
);
