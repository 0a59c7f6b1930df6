import assert from "node:assert/strict";
import { systemClock } from "./mod.ts";
import { nextTickMs, Polls } from "./polls.ts";

Deno.test("nextTickMs() puts polls on common ticks, never earlier than their period", () => {
  const next = (periodMs: number) => nextTickMs(30_040, periodMs, 30_000);
  assert.deepEqual(
    [1_000, 5_000, 15_000, 20_000, 60_000, 300_000].map(next),
    [60_000, 60_000, 90_000, 120_000, 150_000, 330_040],
  );
});

/** Returns whether a pause of a millisecond ends before a longer timer that is set after it. */
function endsSoon(pause: Promise<void>): Promise<boolean> {
  const over = new AbortController();
  return Promise.race([
    pause.then(() => true),
    systemClock.sleep(30, over.signal).then(() => false),
  ])
    .finally(() => over.abort());
}

const HOUR_MS = 3_600_000;

Deno.test("Polls keeps the period without any activity, and soon after one", async () => {
  const polls = new Polls({ quietMs: HOUR_MS, tickMs: HOUR_MS });
  assert.ok(await endsSoon(polls.pause(1)));
  polls.noteActivity();
  assert.ok(await endsSoon(polls.pause(1)));
});

Deno.test("Polls waits longer at rest, until there is activity or an abort", async () => {
  const polls = new Polls({ quietMs: 0, tickMs: HOUR_MS });
  const over = new AbortController();
  polls.noteActivity();
  const short = polls.pause(1);
  const long = polls.pause(60_000, over.signal);
  assert.equal(await endsSoon(short), false);
  polls.noteActivity();
  assert.deepEqual([await endsSoon(short), await endsSoon(long)], [true, false]);
  over.abort();
  assert.ok(await endsSoon(long));
});
