// @isolated It replaces the clock or the timers.
import assert from "node:assert/strict";
import { endProcess, isRunning, startedAt } from "$lib/process/mod.ts";
import { getProcessRef } from "./process.ts";

Deno.test("endProcess() ends the process", async () => {
  const child = new Deno.Command("sleep", { args: ["60"] }).spawn();
  const process = await getProcessRef("qemu", child.pid);
  assert.ok(await isRunning(process));
  await endProcess(process);
  assert.equal(await isRunning(process), false);
  assert.equal((await child.status).signal, "SIGTERM");
});

Deno.test("endProcess() waits for a process even if the clock is set ahead", async () => {
  const child = new Deno.Command("sh", {
    args: ["-c", "trap 'sleep 0.3; exit 7' TERM; echo ready; while :; do sleep 0.1; done"],
    stdout: "piped",
  }).spawn();
  const reader = child.stdout.getReader();
  await reader.read();
  const { now } = Date;
  let aheadMs = 0;
  Date.now = () => now() + (aheadMs += 3_600_000);
  try {
    await endProcess(await getProcessRef("qemu", child.pid), 60_000);
  } finally {
    Date.now = now;
  }
  await reader.cancel();
  assert.equal((await child.status).code, 7);
});

Deno.test("endProcess() kills a process that ignores SIGTERM", async () => {
  const child = new Deno.Command("sh", {
    args: ["-c", "trap '' TERM; echo ready; while :; do sleep 0.1; done"],
    stdout: "piped",
  }).spawn();
  const reader = child.stdout.getReader();
  await reader.read();
  await endProcess(await getProcessRef("qemu", child.pid), 300);
  await reader.cancel();
  assert.equal((await child.status).signal, "SIGKILL");
});

Deno.test("endProcess() does not end another process with the same PID", async () => {
  const child = new Deno.Command("sleep", { args: ["60"] }).spawn();
  const process = await getProcessRef("qemu", child.pid);
  await endProcess({ ...process, started: `${Number(process.started) - 1}` });
  assert.ok(await isRunning(process));
  child.kill("SIGKILL");
  await child.status;
  await endProcess(process);
  assert.equal(await startedAt(child.pid), undefined);
});
