import assert from "node:assert/strict";
import { eventually } from "$lib/clock/testing.ts";
import { Latest } from "./latest.ts";
import { LogStore } from "./logs.ts";
import { ServiceManager } from "./manager.ts";
import {
  lastOutput,
  lastReason,
  type LaunchedProcess,
  type ProcessLauncher,
  processRunner,
} from "./process_runner.ts";

/** Starts real processes with Deno.Command. The spec is the argument list. */
const launcher: ProcessLauncher<readonly string[]> = {
  launch([command = "", ...args]): Promise<LaunchedProcess> {
    const child = new Deno.Command(command, {
      args,
      stdin: "piped",
      stdout: "piped",
      stderr: "piped",
    }).spawn();
    return Promise.resolve({
      pid: child.pid,
      stdin: child.stdin,
      stdout: child.stdout,
      stderr: child.stderr,
      status: child.status,
      kill: (signal) => child.kill(signal),
    });
  },
};

function setup(script: string, more: { input?: Latest<string>; graceMs?: number } = {}) {
  const logs = new LogStore();
  const manager = new ServiceManager({ backoffMs: 50 });
  manager.load({
    id: "job",
    run: processRunner({
      launcher,
      spec: ["/bin/sh", "-c", script],
      name: "/bin/job",
      log: logs.writer("job"),
      ...more,
    }),
  });
  const lines = () => new TextDecoder().decode(logs.tail("job")).split("\n").slice(0, -1);
  const messages = () => manager.status("job")!.events.map((e) => `${e.state}: ${e.message}`);
  return { manager, lines, messages };
}

Deno.test("processRunner() logs stdout and stderr by line, including a last line without line feed", async () => {
  const { manager, lines } = setup("echo one; printf three; echo two >&2; exec sleep 60");
  manager.start();
  await eventually(() => lines().length === 2);
  await manager.stop();
  assert.deepEqual(lines().sort(), ["one", "three", "two"]);
});

Deno.test("processRunner() restarts a process that was killed, and reports the signal", async () => {
  const { manager, lines, messages } = setup("echo $$; kill -KILL $$");
  manager.start();
  await eventually(() => lines().length >= 3);
  await manager.stop();
  assert.equal(new Set(lines()).size, lines().length, "each time another process");
  assert.match(messages()[1]!, /^Running: Started process \/bin\/job \(PID \d+\)$/);
  assert.match(
    messages()[2]!,
    /^Waiting: .*\/bin\/job was terminated by SIGKILL; .*dmesg.* OOM kill, restarting/,
  );
});

Deno.test("processRunner() restarts a process that exited with code 0, and reports the code", async () => {
  const { manager, lines, messages } = setup("echo up");
  manager.start();
  await eventually(() => lines().length >= 2);
  await manager.stop();
  assert.match(messages()[2]!, /^Waiting: .*\/bin\/job exited with code 0.*, restarting/);
});

Deno.test("processRunner() reports the last output of a process that failed", async () => {
  const { manager, messages } = setup("echo starting; echo disk is full; exit 3");
  const isFailed = (message: string) => message.includes("exited with code 3: disk is full");
  manager.start();
  await eventually(() => messages().some(isFailed));
  await manager.stop();
});

Deno.test("processRunner() stops with SIGTERM and lets the process exit by itself", async () => {
  const { manager, lines, messages } = setup(
    "trap 'echo bye; exit 0' TERM; echo up; while :; do sleep 0.05; done",
  );
  manager.start();
  await eventually(() => lines().includes("up"));
  await manager.stop();
  assert.deepEqual(lines(), ["up", "bye"]);
  assert.match(messages().at(-2)!, /^Stopping: Sending SIGTERM to process \/bin\/job \(PID \d+\)$/);
  assert.equal(messages().at(-1), "Finished: Service exited normally");
});

Deno.test("processRunner() kills a process that ignores SIGTERM after the grace time", async () => {
  const { manager, lines, messages } = setup(
    "trap '' TERM; echo up; while :; do sleep 0.05; done",
    {
      graceMs: 100,
    },
  );
  manager.start();
  await eventually(() => lines().includes("up"));
  await manager.stop();
  assert.match(messages().at(-2)!, /^Stopping: Sending SIGKILL/);
});

Deno.test("processRunner() does not wait for a grandchild that holds the output open", async () => {
  // It outlasts the time limit of eventually().
  const { manager, lines } = setup("sleep 90 & echo $!; exit 1");
  manager.start();
  await eventually(() => lines().length >= 2);
  await manager.stop();
  for (const line of lines()) {
    assert.match(line, /^\d+$/);
    try {
      Deno.kill(Number(line), "SIGKILL");
    } catch {
      // The process and its pipe may be gone.
    }
  }
});

Deno.test("processRunner() writes the newest input at each start and later ones as they arrive", async () => {
  const input = new Latest<string>();
  const { manager, lines } = setup(
    "while read -r line; do echo got $line; [ $line != die ] || exit 1; done",
    {
      input,
    },
  );
  input.set("superseded");
  input.set("one");
  manager.start();
  await eventually(() => lines().includes("got one"));
  input.set("two");
  await eventually(() => lines().includes("got two"));
  input.set("die");
  await eventually(() => lines().filter((line) => line === "got die").length === 2);
  input.set("three");
  await eventually(() => lines().includes("got three"));
  await manager.stop();
  assert.ok(!lines().includes("got superseded"));
});

Deno.test("processRunner() stops a process that never reads its stdin", async () => {
  const input = new Latest("x".repeat(1_000_000));
  const { manager } = setup("exec sleep 60", { input, graceMs: 5_000 });
  manager.start();
  await manager.waitUp(["job"], { timeoutMs: 60_000 });
  await manager.stop();
  assert.equal(manager.status("job")?.state, "Finished");
});

Deno.test("processRunner() retries a failed launch", async () => {
  const manager = new ServiceManager({ backoffMs: 20 });
  let launches = 0;
  const failing: ProcessLauncher<undefined> = {
    launch() {
      launches++;
      throw new Error("Cannot launch: no memory");
    },
  };
  manager.load({
    id: "job",
    run: processRunner({ launcher: failing, spec: undefined, name: "job", log: () => {} }),
  });
  manager.start();
  await eventually(() => launches > 2);
  assert.match(
    manager.status("job")!.events.at(1)!.message,
    /Cannot launch: no memory, restarting/,
  );
  await manager.stop();
});

Deno.test("lastOutput() returns the message and the error of a log line in JSON", () => {
  assert.equal(lastOutput(" plain text "), ": plain text");
  assert.equal(lastOutput(""), "");
  assert.equal(lastOutput("{ not JSON"), ": { not JSON");
  assert.equal(
    lastOutput('{"ts":1,"msg":"command failed","err":"no such flag"}'),
    ": command failed: no such flag",
  );
  assert.equal(
    lastOutput('{"level":"fatal","msg":"cannot bind","error":"in use"}'),
    ": cannot bind: in use",
  );
  assert.equal(lastOutput('{"msg":"bye"}'), ": bye");
});

Deno.test("lastReason() returns the panic of a Go program instead of its stack trace", () => {
  const lines = ["started", "panic: nil map", "", "goroutine 1 [running]:", "\tmain.go:9 +0x17"];
  assert.equal(lines.reduce(lastReason), "panic: nil map");
  assert.equal(["started", "no such flag"].reduce(lastReason), "no such flag");
});

Deno.test("lastReason() returns the log entry before a stack trace that has no panic", () => {
  const trace = ["main.(*tx).Put", "\tmain/tx.go:9", "runtime.main", "\truntime/proc.go:290", ""];
  const entry =
    '2026-01-02T03:04:05Z\tfatal\tmain/tx.go:9\tfailed to find a bucket\t{"stack": "x"}';
  const reason = ["started", entry, ...trace].reduce(lastReason);
  assert.equal(lastOutput(reason), ": failed to find a bucket");
  assert.equal(["no config", "goroutine 1 [running]:", ...trace].reduce(lastReason), "no config");
  assert.equal(["SIGBUS: bus error", ...trace, "rax 0x0"].reduce(lastReason), "SIGBUS: bus error");
});
