import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { type EndingDeps, endMachine, otherProcesses } from "./shutdown.ts";

function setup(overrides: Partial<EndingDeps> = {}): { deps: EndingDeps; calls: string[] } {
  const calls: string[] = [];
  let nowMs = 0;
  const deps: EndingDeps = {
    log: (line) => calls.push(line),
    clock: {
      now: () => nowMs,
      monotonic: () => nowMs,
      sleep: (ms) => Promise.resolve(void (nowMs += ms)),
    },
    shutdownMode: "poweroff",
    killAll: (signal) => calls.push(signal),
    others: () => 0,
    sync: () => Promise.resolve(void calls.push("sync")),
    reboot: (command) => calls.push(command),
    ...overrides,
  };
  return { deps, calls };
}

const FAILED = { kind: "failed", error: new Error("x") } as const;

Deno.test("endMachine() stops processes and syncs disks before a requested reboot", async () => {
  const { deps, calls } = setup();
  await endMachine({ kind: "requested", action: "reboot" }, deps);
  assert.deepEqual(calls, ["rebooting in 0 seconds", "SIGTERM", "sync", "RESTART"]);
});

Deno.test("endMachine() powers off, or halts with the kernel argument for it", async () => {
  for (const [shutdownMode, command] of [["poweroff", "POWER_OFF"], ["halt", "HALT"]] as const) {
    const { deps, calls } = setup({ shutdownMode });
    await endMachine({ kind: "requested", action: "shutdown" }, deps);
    assert.equal(calls.at(-1), command);
  }
});

Deno.test("endMachine() counts down after a failure", async () => {
  const { deps, calls } = setup();
  await endMachine(FAILED, deps);
  assert.equal(calls.filter((line) => line.startsWith("rebooting in")).length, 11);
  assert.equal(calls.at(-1), "RESTART");
});

Deno.test("endMachine() kills processes that ignore SIGTERM and does not wait for a hanging disk", async () => {
  const { deps, calls } = setup({ others: () => 3, sync: () => new Promise(() => {}) });
  await endMachine({ kind: "requested", action: "reboot" }, deps);
  assert.deepEqual(calls.slice(-2), ["SIGKILL", "RESTART"]);
});

Deno.test("otherProcesses() counts processes without reading their command lines", async () => {
  await using dir = await tempDir();
  for (const name of ["1", "2", "7", "8", "sys"]) await Deno.mkdir(`${dir.path}/${name}`);
  for (const pid of ["1", "7", "8"]) await Deno.symlink("/bin/pod", `${dir.path}/${pid}/exe`);
  assert.equal(otherProcesses(dir.path), 2);
});
