import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { testVolume } from "../config/testing.ts";
import { SavedTime } from "./saved_time.ts";

const MINUTE_MS = 60_000;

/** A machine whose clocks the test sets. Each boot reads the same STATE volume. */
class Machine implements AsyncDisposable {
  nowMs = Date.parse("2026-05-01T00:00:00Z");
  monotonicMs = 0;
  isClockRight = true;

  constructor(readonly directory: string) {}

  boot(reset = false): SavedTime {
    return new SavedTime({
      volume: testVolume(this.directory),
      isClockRight: () => this.isClockRight,
      built: "2026-04-01T00:00:00Z",
      reset,
      clock: { ...systemClock, now: () => this.nowMs, monotonic: () => this.monotonicMs },
      log: assert.fail,
    });
  }

  pass(ms: number): void {
    this.nowMs += ms;
    this.monotonicMs += ms;
  }

  get now(): string {
    return new Date(this.nowMs).toISOString();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Deno.remove(this.directory, { recursive: true });
  }
}

const earliest = ({ notBeforeMs }: SavedTime) => new Date(notBeforeMs.value!).toISOString();

Deno.test("SavedTime saves the time while the clock is right, and never an earlier one", async () => {
  await using machine = new Machine(await Deno.makeTempDir());
  machine.isClockRight = false;
  const first = machine.boot();
  assert.equal(earliest(first), "2026-04-01T00:00:00.000Z");
  assert.equal(await first.update(), false);
  machine.isClockRight = true;
  assert.equal(await first.update(), true);
  machine.pass(30 * MINUTE_MS);
  assert.equal(await first.update(), true);
  assert.equal(earliest(first), machine.now);
  assert.equal(await Deno.readTextFile(`${machine.directory}/time`), `${machine.now}\n`);
  // The next boot uses a time server that is three days behind, until STATE is mounted.
  const saved = machine.now;
  machine.nowMs -= 3 * 24 * 60 * MINUTE_MS;
  const second = machine.boot();
  assert.equal(await second.update(), false);
  assert.equal(earliest(second), saved);
  // A reset removes the saved time at once, so it also applies after an immediate reboot.
  assert.equal(await machine.boot(true).update(), true);
  assert.equal(earliest(machine.boot()), "2026-04-01T00:00:00.000Z");
  const third = machine.boot();
  assert.equal(await third.update(), true);
  assert.equal(earliest(third), "2026-04-01T00:00:00.000Z");
});

Deno.test("SavedTime does not save a wrong time that is corrected before the next check", async () => {
  await using machine = new Machine(await Deno.makeTempDir());
  const time = machine.boot();
  const yearsMs = 20 * 365 * 24 * 60 * MINUTE_MS;
  machine.nowMs += yearsMs;
  assert.equal(await time.update(), true);
  machine.nowMs -= yearsMs;
  machine.pass(30 * MINUTE_MS);
  assert.equal(await time.update(), true);
  assert.equal(earliest(time), "2026-05-01T00:30:00.000Z");
  // The same when the clock was right before.
  machine.nowMs += yearsMs;
  machine.pass(30.5 * MINUTE_MS + 0.25);
  assert.equal(await time.update(), true);
  assert.equal(earliest(time), "2026-05-01T01:00:30.000Z");
});
