import assert from "node:assert/strict";
import { aborted } from "$lib/clock/mod.ts";
import { type Problem, ProblemError, problemId, problemRemedy } from "$lib/problems/mod.ts";
import type { ProcessActivity } from "./hang.ts";
import { ServiceManager } from "./manager.ts";
import { FakeClock } from "./testing.ts";

const MINUTE_MS = 60_000;
const ASLEEP: ProcessActivity = { states: ["S", "S"], cpuSeconds: 7, isOverloaded: false };
const STOPPED = { ...ASLEEP, states: ["T", "T"] };

/** Starts a service whose process answers until `hang()`, and again after it was killed. */
async function running({ isStarting = false, clock = new FakeClock() } = {}) {
  let activity = () => ASLEEP;
  let killed = new AbortController();
  const it = {
    isSilent: isStarting,
    fault: undefined as Error | undefined,
    faultAfterMs: 0,
    warnings: [] as Problem[],
    kills: [] as number[],
    checks: 0,
    replaceProcess: () => {},
  };
  const manager = new ServiceManager({
    clock,
    processes: {
      activity: () => Promise.resolve(activity()),
      kill() {
        it.kills.push(clock.monotonic());
        it.isSilent = false;
        killed.abort();
      },
    },
  });
  manager.load({
    id: "etcd",
    async run(signal, report) {
      killed = new AbortController();
      report.running("started", 42);
      it.replaceProcess = () => report.running("started again", 43);
      await aborted(AbortSignal.any([signal, killed.signal]));
      if (!signal.aborted) throw new Error("terminated by SIGKILL");
    },
    health: {
      periodMs: 20_000,
      timeoutMs: 15_000,
      async check(signal) {
        it.checks++;
        if (it.faultAfterMs > 0) await clock.sleep(it.faultAfterMs, signal);
        if (it.fault) throw it.fault;
        if (!it.isSilent) return it.warnings;
        await aborted(signal);
        signal.throwIfAborted();
      },
    },
  });
  manager.start();
  await clock.advance(2_000);
  return {
    it,
    clock,
    manager,
    ids: () => manager.problems().map(problemId),
    hang(how: () => ProcessActivity) {
      it.isSilent = true;
      activity = how;
    },
    [Symbol.asyncDispose]: () => manager.stop(),
  };
}

Deno.test("Supervisor restarts a stopped process, also under load, and reports that for an hour", async () => {
  await using node = await running();
  const { clock, it, ids, manager } = node;
  node.hang(() => ({ ...STOPPED, isOverloaded: true }));
  await clock.advance(40_000);
  assert.deepEqual(ids(), ["service.hung/etcd", "service.down/etcd"]);
  assert.match(problemRemedy(manager.problems()[0]!), /"talosctl service etcd restart"/);
  assert.equal(it.kills.length, 0);
  await clock.advance(40_000);
  assert.equal(it.kills.length, 1);
  assert.ok(manager.status("etcd")?.up);
  assert.ok(!manager.status("etcd")?.events.some(({ message }) => /terminated/.test(message)));
  await clock.advance(58 * MINUTE_MS);
  assert.deepEqual(ids(), ["service.restarted/etcd"]);
  await clock.advance(3 * MINUTE_MS);
  assert.deepEqual(ids(), []);
});

Deno.test("Supervisor restarts a healthy service whose new process hangs at once", async () => {
  await using node = await running();
  node.it.replaceProcess();
  node.hang(() => STOPPED);
  await node.clock.advance(80_000);
  assert.equal(node.it.kills.length, 1);
});

Deno.test("Supervisor restarts a process that does no work after minutes, and later each time", async () => {
  await using node = await running();
  const { clock, it } = node;
  const minutes: number[] = [];
  for (let round = 0; round < 3; round++) {
    const startMs = clock.monotonic();
    node.hang(() => ASLEEP);
    await clock.advance(10 * MINUTE_MS);
    minutes.push(Math.floor((it.kills[round]! - startMs) / MINUTE_MS));
  }
  assert.deepEqual(minutes, [2, 4, 8]);
});

const SLOW: Record<string, (nowMs: number) => ProcessActivity> = {
  "on an overloaded node": () => ({ ...ASLEEP, isOverloaded: true }),
  "that waits for a CPU": () => ({ ...ASLEEP, states: ["S", "R"] }),
  "that waits for its disk": () => ({ ...ASLEEP, states: ["S", "D"] }),
  "that uses a little CPU time": (nowMs) => ({ ...ASLEEP, cpuSeconds: nowMs / 1_000 * 0.002 }),
  "that a debugger has stopped": () => ({ ...ASLEEP, states: ["t", "t"] }),
};
for (const [what, activity] of Object.entries(SLOW)) {
  Deno.test(`Supervisor does not kill a silent process ${what}`, async () => {
    await using node = await running();
    node.hang(() => activity(node.clock.monotonic()));
    await node.clock.advance(6 * MINUTE_MS);
    assert.deepEqual([node.it.kills, node.ids()], [[], ["service.down/etcd"]]);
    const remedy = problemRemedy(node.manager.problems()[0]!);
    assert.match(remedy, /^the service may just be busy: see "talosctl logs etcd"; [^"]*$/);
  });
}

Deno.test("Supervisor does not kill a process that has not been healthy yet", async () => {
  await using node = await running({ isStarting: true });
  await node.clock.advance(6 * MINUTE_MS);
  assert.deepEqual(node.it.kills, []);
});

Deno.test("Supervisor does not kill a process that answers with an error", async () => {
  await using node = await running();
  node.it.fault = new ProblemError({ code: "etcd.noQuorum", subject: "", detail: "no leader" });
  await node.clock.advance(6 * MINUTE_MS);
  assert.deepEqual([node.it.kills, node.ids()], [[], ["etcd.noQuorum", "service.down/etcd"]]);
});

Deno.test("Supervisor does not count the time in which the machine was suspended", async () => {
  await using node = await running();
  node.hang(() => ASLEEP);
  await node.clock.advance(40_000);
  node.clock.pause(60 * MINUTE_MS);
  await node.clock.advance(20_000);
  assert.deepEqual(node.it.kills, []);
});

Deno.test("Supervisor restarts a stopped process whatever the error of its check is", async () => {
  await using node = await running();
  node.hang(() => STOPPED);
  node.it.fault = new Error("connection closed");
  await node.clock.advance(MINUTE_MS);
  assert.equal(node.it.kills.length, 1);
});

Deno.test("Supervisor restarts an idle process whose check fails at a time limit of its own", async () => {
  await using node = await running();
  Object.assign(node.it, { fault: new Error("deadline exceeded"), faultAfterMs: 14_000 });
  await node.clock.advance(4 * MINUTE_MS);
  assert.equal(node.it.kills.length, 1);
});

/** A clock with which the pause between two checks lasts as long as on a node at rest. */
class RestingClock extends FakeClock {
  override sleep(ms: number, signal?: AbortSignal): Promise<void> {
    return super.sleep(ms === 20_000 ? 90_000 : ms, signal);
  }
}

/** Returns the IDs of the problems that are known four seconds after `checkHealth()`. */
async function checked({ clock, manager }: Awaited<ReturnType<typeof running>>) {
  const limit = new AbortController();
  const checking = manager.checkHealth(limit.signal);
  await clock.advance(4_000);
  limit.abort();
  const silent = await checking;
  return [...manager.problems(), ...silent].map(problemId);
}

const SILENT: Record<string, readonly [ProcessActivity, readonly string[]]> = {
  "names a stopped process": [STOPPED, ["service.hung/etcd", "service.down/etcd"]],
  "names a process that does no work": [ASLEEP, ["service.down/etcd"]],
  "does not name a busy process": [{ ...ASLEEP, states: ["R"] }, []],
};
for (const [what, [activity, expected]] of Object.entries(SILENT)) {
  Deno.test(`checkHealth() at rest ${what} before the check has timed out`, async () => {
    await using node = await running({ clock: new RestingClock() });
    node.hang(() => activity);
    await node.clock.advance(30_000);
    assert.deepEqual(node.ids(), []);
    assert.deepEqual(await checked(node), expected);
  });
}

Deno.test("checkHealth() at rest records a failure that has begun since the last check", async () => {
  await using node = await running({ clock: new RestingClock() });
  node.it.fault = new ProblemError({ code: "etcd.noQuorum", subject: "", detail: "no leader" });
  await node.clock.advance(30_000);
  assert.deepEqual(await checked(node), ["etcd.noQuorum", "service.down/etcd"]);
});

Deno.test("checkHealth() ends a warning whose cause is gone, without waiting for the period", async () => {
  await using node = await running();
  node.it.warnings = [{ code: "network.gatewaySilent", subject: "10.0.2.9", detail: "silent" }];
  await node.clock.advance(20_000);
  assert.deepEqual(await checked(node), ["network.gatewaySilent/10.0.2.9"]);
  node.it.warnings = [];
  assert.deepEqual(await checked(node), []);
});

Deno.test("refreshHealth() at rest starts one check for each period", async () => {
  await using node = await running({ clock: new RestingClock() });
  for (let second = 0; second < 50; second += 5) {
    await node.clock.advance(5_000);
    node.manager.refreshHealth();
  }
  assert.equal(node.it.checks, 3);
});
