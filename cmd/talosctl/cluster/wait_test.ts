// @isolated It replaces the clock or the timers.
import assert from "node:assert/strict";
import { getProcessRef } from "./process.ts";
import { lastLines, StartProgress, waitForMaintenance } from "./wait.ts";

Deno.test("lastLines() returns the end of a console without control characters", () => {
  const console = "first\r\n\x1b[1;31msecond\x1b[0m\n\n\x07third\x00\n   \n";
  assert.deepEqual(lastLines(console, 2), ["second", "third"]);
  assert.deepEqual(lastLines("", 5), []);
});

Deno.test("waitForMaintenance() does not time out when the wall clock jumps, as after a suspend of the host", async () => {
  const { now } = Date;
  let sleptMs = 0;
  Date.now = () => now() + sleptMs;
  const user = new AbortController();
  using progress = new StartProgress({ signal: user.signal });
  try {
    const waiting = waitForMaintenance("127.0.0.1", {
      qemu: await getProcessRef("qemu", Deno.pid),
      progress,
      console: () => Promise.resolve(""),
      emptyConsoleMs: 600_000,
      say() {},
    });
    sleptMs = 3_600_000;
    setTimeout(() => user.abort(new Error("enough")), 1_000);
    await assert.rejects(waiting, /enough/);
  } finally {
    Date.now = now;
  }
});

for (
  const [what, console, want] of [
    [
      "fails when the console stays empty",
      "\x1b[2J\x1b[01;01H",
      /^the console is still empty after 100ms$/,
    ],
    [
      "fails when the firmware starts no kernel",
      "BdsDxe: starting\r\n",
      /^still no kernel .* after 600ms$/,
    ],
    [
      "keeps waiting after a kernel has started",
      "BdsDxe: starting\r\n[    0.000000] Linux version 6\r\n",
      /^enough$/,
    ],
  ] as const
) {
  Deno.test(`waitForMaintenance() ${what}`, async () => {
    const user = new AbortController();
    using progress = new StartProgress({ signal: user.signal });
    const timer = setTimeout(() => user.abort(new Error("enough")), 8_000);
    const waiting = waitForMaintenance("127.0.0.1", {
      qemu: await getProcessRef("qemu", Deno.pid),
      progress,
      console: () => Promise.resolve(console),
      emptyConsoleMs: 100,
      say() {},
    });
    await assert.rejects(waiting, { message: want });
    clearTimeout(timer);
  });
}
