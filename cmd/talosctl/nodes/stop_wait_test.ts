import assert from "node:assert/strict";
import type { MachineStage } from "$lib/resources/mod.ts";
import { type BootState, followStop, type Stop } from "./stop_wait.ts";

function state(bootId: string | undefined, stage?: MachineStage, reason = ""): BootState {
  const unmetConditions = reason ? [{ name: "services", reason }] : [];
  return { bootId, machine: stage && { stage, status: { ready: !reason, unmetConditions } } };
}

/** Asserts that the wait ends with the last of the states. Null is no answer. */
async function follow(end: Stop["end"], ...states: (BootState | null)[]): Promise<void> {
  const look = async () => states.shift() ?? assert.fail();
  const options = { say() {}, signal: new AbortController().signal, pollMs: 0, timeoutMs: 10_000 };
  await followStop({ action: "reboot", end }, states[0]!, look, options);
  assert.deepEqual(states, []);
}

Deno.test("followStop() waits until the next boot is ready, also without its ID", async () => {
  for (const [first, next] of [["a", "b"], []]) {
    const start = [state(first, "rebooting"), null, state(next, "booting")];
    await follow("booted", ...start);
    await follow("ready", ...start, state(next, "running", "etcd"), state(next, "running"));
  }
});

Deno.test("followStop() waits for the next boot of a node without a status", () =>
  follow("ready", state("a"), null, state("a"), state("b")));

Deno.test("followStop() does not take one lost call for a shutdown", () =>
  follow("stopped", state("a", "shutting down"), null, state("a", "shutting down"), null, null));

Deno.test("followStop() fails when the node gives up", () =>
  assert.rejects(follow("ready", state("a", "rebooting"), state("a", "running")), /canceled/));

Deno.test("followStop() says that the node is draining, and which pod it waits for", async () => {
  const before = state("a", "rebooting");
  const draining = (drain: string) => ({ ...before, machine: { ...before.machine!, drain } });
  const states = [draining(""), draining("pod a/b is terminating"), before, state("b")];
  const lines: string[] = [];
  const say = (line: string) => void lines.push(line);
  const options = { say, signal: new AbortController().signal, pollMs: 0, timeoutMs: 10_000 };
  await followStop(
    { action: "reboot", end: "booted" },
    before,
    async () => states.shift()!,
    options,
  );
  assert.deepEqual(lines.slice(0, 3), [
    "the node is draining",
    "the node is draining: pod a/b is terminating",
    "the node is rebooting",
  ]);
});
