import assert from "node:assert/strict";
import { type LifeDeps, runUntilRequest } from "./life.ts";
import { PowerRequests } from "./init/power.ts";
import { type Sequence, Sequencer } from "./init/sequencer.ts";

type Run = (signal: AbortSignal) => void | Promise<void>;

function sequence(name: string, run: Run): Sequence {
  return { name, phases: [{ name, tasks: [{ name, run }] }] };
}

function setup(runs: Record<string, Run>) {
  const ran: string[] = [];
  /** The arguments of saveFailure(). */
  const failures: (string | undefined)[] = [];
  const power = new PowerRequests();
  const sequencer = new Sequencer({ log: () => {}, report: () => {} });
  const make = (name: string) => () =>
    sequence(name, (signal) => {
      ran.push(name);
      return runs[name]?.(signal);
    });
  const deps: LifeDeps = {
    run: (one, turn) => sequencer.run(one, turn),
    start: [make("initialize"), make("boot")],
    started: () => void ran.push("started"),
    finish: (action) => make(action)(),
    power,
    staysAfterFailure: false,
    endTrial: () => Promise.resolve(),
    saveFailure: (failure) => void failures.push(failure),
    finishMs: 60_000,
    log: () => {},
  };
  return { deps, ran, power, failures };
}

Deno.test("runUntilRequest() starts the machine and runs the requested action", async () => {
  const { deps, ran, power } = setup({ boot: () => power.request("reboot", "API") });
  assert.deepEqual(await runUntilRequest(deps), { kind: "requested", action: "reboot" });
  assert.deepEqual(ran, ["initialize", "boot", "started", "reboot"]);
});

Deno.test("runUntilRequest() skips a start sequence that is undefined", async () => {
  const { deps, ran, power } = setup({ boot: () => power.request("reboot", "API") });
  const [initialize, boot] = deps.start;
  await runUntilRequest({ ...deps, start: [initialize!, async () => undefined, boot!] });
  assert.deepEqual(ran, ["initialize", "boot", "started", "reboot"]);
});

Deno.test("runUntilRequest() starts no more sequences after one that requested a reboot", async () => {
  const { deps, ran, power } = setup({ initialize: () => power.request("reboot", "installation") });
  assert.deepEqual(await runUntilRequest(deps), { kind: "requested", action: "reboot" });
  assert.deepEqual(ran, ["initialize", "started", "reboot"]);
});

Deno.test("runUntilRequest() runs a requested action while the start hangs", async () => {
  const { deps, ran, power, failures } = setup({
    initialize: () => {
      setTimeout(() => power.request("shutdown", "SIGTERM"));
      return new Promise(() => {});
    },
  });
  assert.deepEqual(await runUntilRequest(deps), { kind: "requested", action: "shutdown" });
  assert.deepEqual(ran, ["initialize", "started", "shutdown"]);
  assert.deepEqual(failures, [undefined], "the failure of an earlier start is removed");
});

Deno.test("runUntilRequest() reports a failed start and stops there", async () => {
  const { deps, ran, failures } = setup({
    initialize: () => {
      throw new Error("no disk");
    },
  });
  const ending = await runUntilRequest(deps);
  assert.equal(ending.kind, "failed");
  assert.match((ending as { error: Error }).error.message, /no disk/);
  assert.deepEqual(failures, ['task "initialize" failed: no disk']);
  assert.deepEqual(ran, ["initialize", "started"]);
});

Deno.test("runUntilRequest() waits for a request after a failure if the machine should stay up", async () => {
  const { deps, ran, power } = setup({
    initialize: () => {
      setTimeout(() => power.request("shutdown", "power button"));
      throw new Error("no disk");
    },
  });
  const ending = await runUntilRequest({ ...deps, staysAfterFailure: true });
  assert.deepEqual(ending, { kind: "requested", action: "shutdown" });
  assert.deepEqual(ran, ["initialize", "started", "shutdown"]);
});

Deno.test("runUntilRequest() returns the requested action and saves the failure if its sequence fails", async () => {
  const { deps, power, failures } = setup({
    boot: () => power.request("reboot", "API"),
    reboot: () => {
      throw new Error("a service does not stop");
    },
  });
  assert.deepEqual(await runUntilRequest(deps), { kind: "requested", action: "reboot" });
  assert.equal(failures.at(-1), 'reboot failed: task "reboot" failed: a service does not stop');
});

Deno.test("runUntilRequest() saves the failure that caused a request before it runs the reboot sequence", async () => {
  const beforeReboot: (string | undefined)[] = [];
  const { deps, power, failures } = setup({
    reboot() {
      beforeReboot.push(...failures);
      throw new Error("a service does not stop");
    },
  });
  const started = () =>
    void setTimeout(() => power.request("reboot", "the failed reset", "reset failed: I/O error"));
  await runUntilRequest({ ...deps, started });
  assert.deepEqual(beforeReboot, [undefined, "reset failed: I/O error"]);
  assert.deepEqual(failures, [undefined, "reset failed: I/O error"]);
});

Deno.test("runUntilRequest() returns even if the reboot sequence and endTrial() hang", async () => {
  const hang = () => new Promise<void>(() => {});
  const { deps, power } = setup({ boot: () => power.request("reboot", "API"), reboot: hang });
  const logged: string[] = [];
  const log = (line: string) => void logged.push(line);
  const ending = await runUntilRequest({ ...deps, endTrial: hang, finishMs: 10, log });
  assert.deepEqual(ending, { kind: "requested", action: "reboot" });
  assert.equal(logged.filter((line) => line.endsWith("timed out after 0.01 s")).length, 2);
});

Deno.test("runUntilRequest() waits for the end of a reset that makes the start fail", async () => {
  const { deps, power } = setup({
    boot() {
      power.startWork("reset");
      setTimeout(() => power.request("shutdown", "reset"), 10);
      throw new Error("the kubelet was stopped");
    },
  });
  assert.deepEqual(await runUntilRequest(deps), { kind: "requested", action: "shutdown" });
});

Deno.test("runUntilRequest() reports a failed start when a pending reset is refused", async () => {
  const { deps, power } = setup({
    boot() {
      power.startWork("reset");
      setTimeout(() => power.endWork(), 10);
      throw new Error("no disk");
    },
  });
  assert.equal((await runUntilRequest(deps)).kind, "failed");
});

Deno.test("runUntilRequest() reports a failed start when a pending reset hangs", async () => {
  const { deps, power } = setup({
    boot() {
      power.startWork("reset", 20);
      throw new Error("no disk");
    },
  });
  assert.equal((await runUntilRequest(deps)).kind, "failed");
});

Deno.test("runUntilRequest() waits for pods beyond the time limit of the reboot sequence", async () => {
  let hasStopped = false;
  const { deps, power } = setup({
    boot: () => power.request("reboot", "API"),
    async reboot() {
      await power.waitForPods(() => new Promise((resolve) => setTimeout(resolve, 600)));
      hasStopped = true;
    },
  });
  await runUntilRequest({ ...deps, finishMs: 200 });
  assert.ok(hasStopped);
});
