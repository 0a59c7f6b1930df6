import assert from "node:assert/strict";
import { fromBinary } from "@bufbuild/protobuf";
import { aborted } from "$lib/clock/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { ServiceStateEvent_Action, ServiceStateEventSchema } from "$proto/machine/machine_pb.ts";
import { EventRing } from "./events.ts";
import { ServiceManager, type ServiceManagerOptions } from "./manager.ts";
import { MAX_STATE_EVENTS } from "./record.ts";
import { inProcess, type Service, SkipService } from "./service.ts";
import { FakeClock, settle } from "./testing.ts";

function setup(options: ServiceManagerOptions = {}) {
  const clock = new FakeClock();
  return { clock, manager: new ServiceManager({ clock, ...options }) };
}

/** A service that runs until stopped and records its start and end. */
function longRunning(id: string, trace: string[] = [], more: Partial<Service> = {}): Service {
  return {
    id,
    run: inProcess(async (signal) => {
      trace.push(`+${id}`);
      await aborted(signal);
      trace.push(`-${id}`);
    }),
    ...more,
  };
}

function states(manager: ServiceManager, id: string): string[] {
  return (manager.status(id)?.events ?? []).map((event) => event.state);
}

Deno.test("ServiceManager starts dependencies first and stops them last", async () => {
  const { manager } = setup();
  const trace: string[] = [];
  manager.load(
    longRunning("apid", trace, { dependsOn: ["networkd"] }),
    longRunning("networkd", trace, { dependsOn: ["machined"] }),
    longRunning("machined", trace),
  );
  manager.start();
  await manager.waitUp(["apid", "networkd", "machined"]);
  await manager.stop();
  assert.deepEqual(trace, ["+machined", "+networkd", "+apid", "-apid", "-networkd", "-machined"]);
});

Deno.test("ServiceManager.stop() stops a service and its dependents only", async () => {
  const { manager } = setup();
  manager.load(longRunning("a"), longRunning("b", [], { dependsOn: ["a"] }), longRunning("c"));
  manager.start();
  await manager.waitUp(["a", "b", "c"]);
  await manager.stop("a");
  assert.deepEqual(manager.list().map((s) => s.state), ["Finished", "Finished", "Running"]);
  await manager.stop();
});

Deno.test("ServiceManager emits stopping, finished, waiting, preparing, running on restart", async () => {
  const events = new EventRing();
  const { manager } = setup({ events });
  manager.load(longRunning("a"), longRunning("timed", [], { dependsOn: ["a"] }));
  manager.start();
  await manager.waitUp(["timed"]);
  const over = new AbortController();
  const watch = events.watch({}, over.signal);
  await manager.restart("timed");
  const seen: string[] = [];
  for (let i = 0; i < 5; i++) {
    const next = await watch.next();
    assert.ok(!next.done);
    assert.equal(next.value.typeUrl, "talos/runtime/machine.ServiceStateEvent");
    const event = fromBinary(ServiceStateEventSchema, next.value.value);
    assert.equal(event.service, "timed");
    seen.push(ServiceStateEvent_Action[event.action]);
  }
  assert.deepEqual(seen, ["STOPPING", "FINISHED", "WAITING", "PREPARING", "RUNNING"]);
  over.abort();
  await manager.stop();
});

/** A service whose nth start throws after `uptimesMs[n]` milliseconds, or at once. */
function crashing(clock: FakeClock, uptimesMs: readonly number[] = []) {
  const startsMs: number[] = [];
  const origin = clock.monotonic();
  const service: Service = {
    id: "crashing",
    run: inProcess(async (signal) => {
      startsMs.push(clock.monotonic() - origin);
      await clock.sleep(uptimesMs[startsMs.length - 1] ?? 0, signal);
      throw new Error(`crash ${startsMs.length}`);
    }),
  };
  return { service, startsMs };
}

Deno.test("ServiceManager doubles the delay before each restart of a failing service", async () => {
  const { manager, clock } = setup();
  const { service, startsMs } = crashing(clock);
  manager.load(service, longRunning("calm"));
  manager.start();
  await clock.advance(800_000);
  assert.deepEqual(startsMs.map((ms) => ms / 1000), [0, 5, 15, 35, 75, 155, 315, 475, 635, 795]);
  const status = manager.status("crashing");
  assert.equal(status?.state, "Waiting");
  assert.match(status?.events.at(-1)?.message ?? "", /crash 10, restarting in 160 s/);
  assert.equal(manager.status("calm")?.state, "Running");
  await clock.advance(160_000 * MAX_STATE_EVENTS);
  assert.equal(manager.status("crashing")?.events.length, MAX_STATE_EVENTS);
  await manager.stop();
  assert.equal(manager.status("crashing")?.state, "Finished");
});

Deno.test("ServiceManager restarts after 5 s again when the service was healthy for a minute", async () => {
  const { manager, clock } = setup();
  const { service, startsMs } = crashing(clock, [0, 0, 59_000, 60_000]);
  manager.load(service);
  manager.start();
  await clock.advance(200_000);
  // Delays: 5, 10, 20 (59 s are not enough), 5, 10 and so on.
  assert.deepEqual(startsMs.map((ms) => ms / 1000), [0, 5, 15, 94, 159, 169, 189]);
  await manager.stop();
});

Deno.test("ServiceManager keeps the longer delay when a running service never becomes healthy", async () => {
  const { manager, clock } = setup();
  const { service, startsMs } = crashing(clock, [100_000, 100_000, 100_000]);
  const check = () => Promise.reject(new Error("not ready"));
  manager.load({ ...service, health: { check } });
  manager.start();
  await clock.advance(320_000);
  assert.deepEqual(startsMs.map((ms) => ms / 1000), [0, 105, 215]);
  await manager.stop();
});

Deno.test("ServiceManager.retryFailed() restarts only services that wait after a failure", async () => {
  const { manager, clock } = setup();
  const { service, startsMs } = crashing(clock);
  const trace: string[] = [];
  manager.load(service, longRunning("calm", trace));
  manager.start();
  await clock.advance(80_000);
  assert.equal(startsMs.length, 5);
  manager.retryFailed();
  await settle();
  assert.equal(startsMs.length, 6);
  assert.deepEqual(trace, ["+calm"]);
  await manager.stop();
});

Deno.test("ServiceManager.restart() does not report the stopping service as up", async () => {
  const { manager } = setup();
  const ready = Promise.withResolvers<void>();
  let starts = 0;
  manager.load({
    id: "slow",
    prepare: () => starts++ === 0 ? Promise.resolve() : ready.promise,
    run: inProcess(aborted),
  });
  manager.start();
  await manager.waitUp(["slow"]);
  await manager.restart("slow");
  assert.equal(manager.status("slow")?.state, "Preparing");
  assert.equal(manager.status("slow")?.up, false);
  ready.resolve();
  await manager.waitUp(["slow"]);
  await manager.stop();
});

Deno.test("ServiceManager reports what a service waits for before it starts, each message once", async () => {
  const { manager } = setup();
  manager.load({
    id: "etcd",
    async prepare(_signal, { preparing }) {
      for (const message of ["no route", "refused", "no route"]) preparing(message);
    },
    async run(signal, report) {
      report.preparing("pulling");
      report.running("started");
      report.preparing("pulling");
      await aborted(signal);
      report.preparing("too late");
    },
  });
  manager.start();
  await settle();
  await manager.stop();
  const events = manager.status("etcd")?.events.map(({ state, message }) => `${state}: ${message}`);
  assert.deepEqual(events?.slice(0, 6), [
    "Preparing: Preparing to start",
    "Preparing: no route",
    "Preparing: refused",
    "Preparing: pulling",
    "Running: started",
    "Preparing: pulling",
  ]);
  assert.ok(!events?.includes("Preparing: too late"));
});

Deno.test("ServiceManager.restart() rejects after the stop timeout, and starts the service once it has stopped", async () => {
  const { clock, manager } = setup();
  const ended = Promise.withResolvers<void>();
  let starts = 0;
  const run = inProcess(async (signal) => {
    starts++;
    await aborted(signal);
    await ended.promise;
  });
  manager.load({ id: "slow", run });
  manager.start();
  await manager.waitUp(["slow"]);
  const failed = assert.rejects(manager.restart("slow"), /30s; it will be restarted once it/);
  await clock.advance(31_000);
  await failed;
  assert.equal(starts, 1);
  ended.resolve();
  await settle();
  assert.equal(starts, 2);
  await manager.stop();
});

Deno.test("ServiceManager.stop() during a restart leaves the service stopped", async () => {
  const { manager } = setup();
  const trace: string[] = [];
  manager.load(longRunning("a", trace));
  manager.start();
  await manager.waitUp(["a"]);
  await Promise.all([manager.restart("a"), manager.stop()]);
  await settle();
  assert.deepEqual(trace, ["+a", "-a"]);
  assert.equal(manager.status("a")?.state, "Finished");
});

Deno.test("ServiceManager leaves a service with restart: never Failed or Finished", async () => {
  const { manager } = setup();
  manager.load(
    { id: "bad", restart: "never", run: () => Promise.reject(new Error("no disk")) },
    { id: "good", restart: "never", run: inProcess(() => Promise.resolve()) },
    longRunning("after", [], { dependsOn: ["good"] }),
  );
  manager.start();
  await manager.waitUp(["after"]);
  assert.equal(manager.status("bad")?.state, "Failed");
  assert.equal(
    manager.status("bad")?.events.at(-1)?.message,
    "Error running the service: no disk",
  );
  assert.equal(manager.status("good")?.state, "Finished");
  await manager.stop();
});

Deno.test("ServiceManager rewords a failed file operation, and keeps other system errors", async () => {
  await using directory = await tempDir();
  const path = `${directory.path}/missing/data`;
  const refused = "Connection refused (os error 111)";
  for (
    const [prepare, expected] of [
      [() => Deno.writeTextFile(path, ""), `Cannot write ${path}: no such file or directory`],
      [() => Deno.mkdir(path), `Cannot access ${path}: no such file or directory`],
      [() => Promise.reject(new Error(refused)), refused],
    ] as const
  ) {
    const { manager } = setup();
    manager.load({ id: "a", restart: "never", prepare, run: inProcess(aborted) });
    manager.start();
    while (manager.status("a")?.state !== "Failed") await settle();
    assert.equal(manager.status("a")?.events.at(-1)?.message, `Preparation failed: ${expected}`);
    const problem = manager.problems().find(({ code }) => code === "service.startFailed");
    assert.equal(problem?.detail, expected);
    await manager.stop();
  }
});

Deno.test("ServiceManager treats a skipped service as up and does not retry it", async () => {
  const { manager, clock } = setup();
  let tries = 0;
  manager.load({
    ...longRunning("udevd"),
    prepare: () => {
      tries++;
      return Promise.reject(new SkipService("not in a container"));
    },
  });
  manager.start();
  await manager.waitUp(["udevd"]);
  await clock.advance(60_000);
  assert.equal(tries, 1);
  assert.deepEqual(states(manager, "udevd"), ["Preparing", "Skipped"]);
});

Deno.test("ServiceManager reports a service as up after its first successful health check", async () => {
  const { manager, clock } = setup();
  let healthy = false;
  const check = () => healthy ? Promise.resolve() : Promise.reject(new Error("refused"));
  manager.load(longRunning("apid", [], { health: { check } }));
  manager.start();
  await settle();
  assert.equal(manager.status("apid")?.state, "Running");
  assert.equal(manager.status("apid")?.health.unknown, true);
  await clock.advance(1_000);
  assert.deepEqual(apidHealth(manager), { unknown: false, healthy: false, lastMessage: "refused" });
  assert.equal(manager.status("apid")?.up, false);
  healthy = true;
  await clock.advance(5_000);
  assert.deepEqual(apidHealth(manager), { unknown: false, healthy: true, lastMessage: "" });
  assert.equal(manager.status("apid")?.up, true);
  assert.deepEqual(
    manager.status("apid")?.events.slice(-2).map((event) => event.message),
    ["Unhealthy: refused", "Health check passed"],
  );
  await manager.stop();
  assert.equal(manager.status("apid")?.health.unknown, true);
});

Deno.test("ServiceManager removes credentials of URLs from states, health messages and logs", async () => {
  const lines: string[] = [];
  const { manager, clock } = setup({ log: (line) => void lines.push(line) });
  const fault = 'Cannot get "https://me:word@a.test/b?token=abc"';
  manager.load(
    longRunning("a", [], {
      prepare: () => Promise.reject(new Error(fault)),
    }),
    longRunning("b", [], {
      health: { check: () => Promise.reject(new Error(fault)) },
    }),
  );
  manager.start();
  await clock.advance(11_000);
  await manager.stop();
  const text = JSON.stringify([manager.list(), lines]);
  assert.match(text, /Unhealthy: .*a\.test\/b/);
  assert.doesNotMatch(text, /word|abc/);
});

Deno.test("ServiceManager reports a new warning of a healthy service once", async () => {
  const { manager, clock } = setup();
  let warning: string | undefined = "almost full";
  manager.load(longRunning("apid", [], { health: { check: () => Promise.resolve(warning) } }));
  manager.start();
  await clock.advance(11_000);
  assert.deepEqual(apidHealth(manager), {
    unknown: false,
    healthy: true,
    lastMessage: "almost full",
  });
  assert.equal(manager.status("apid")?.up, true);
  warning = undefined;
  await clock.advance(5_000);
  const messages = manager.status("apid")?.events.map((event) => event.message) ?? [];
  assert.deepEqual(messages.filter((message) => message.startsWith("Health check")), [
    "Health check warning: almost full",
    "Health check passed",
  ]);
  await manager.stop();
});

Deno.test("ServiceManager uses the shorter start period until the first successful health check", async () => {
  const { manager, clock } = setup();
  let checks = 0;
  const check = () => ++checks < 4 ? Promise.reject(new Error("refused")) : Promise.resolve();
  manager.load(
    longRunning("apid", [], { health: { initialDelayMs: 0, startPeriodMs: 250, check } }),
  );
  manager.start();
  await clock.advance(750);
  assert.equal(checks, 4);
  assert.equal(manager.status("apid")?.up, true);
  await clock.advance(4_999);
  assert.equal(checks, 4);
  await clock.advance(1);
  assert.equal(checks, 5);
  await manager.stop();
});

function apidHealth(manager: ServiceManager) {
  const { unknown, healthy, lastMessage } = manager.status("apid")!.health;
  return { unknown, healthy, lastMessage };
}

Deno.test("ServiceManager times out a hanging health check and starts no second one", async () => {
  const { manager, clock } = setup();
  let running = 0;
  manager.load(longRunning("apid", [], {
    health: {
      check: () => {
        running++;
        return new Promise(() => {});
      },
    },
  }));
  manager.start();
  await clock.advance(1_500);
  assert.equal(manager.status("apid")?.health.lastMessage, "no response within 500ms");
  await clock.advance(60_000);
  assert.equal(running, 1);
  await manager.stop();
});

Deno.test("ServiceManager does not time out a health check that completes right after the process was paused", async () => {
  const { manager, clock } = setup();
  const answer = Promise.withResolvers<void>();
  manager.load(longRunning("apid", [], { health: { check: () => answer.promise } }));
  manager.start();
  await clock.advance(1_000);
  clock.pause(60_000);
  await settle();
  answer.resolve();
  await settle();
  assert.equal(manager.status("apid")?.health.healthy, true);
  await manager.stop();
});

Deno.test("ServiceManager.waitUp() names the services that are not up after the timeout", async () => {
  const { manager, clock } = setup();
  manager.load(longRunning("apid", [], { dependsOn: ["missing"] }));
  manager.start();
  const failed = assert.rejects(
    manager.waitUp(["apid"], { timeoutMs: 2_000 }),
    /not up after 2s: apid \(Waiting: Waiting for service "missing" to be "up"\)/,
  );
  await clock.advance(2_000);
  await failed;
  await manager.stop();
});

Deno.test("ServiceManager.stop() times out for a service that ignores its signal, and stops the others", async () => {
  const { manager, clock } = setup();
  const trace: string[] = [];
  manager.load(
    { id: "stuck", dependsOn: ["base"], run: inProcess(() => new Promise(() => {})) },
    longRunning("base", trace),
  );
  manager.start();
  await manager.waitUp(["stuck"]);
  const failed = assert.rejects(
    manager.stop(),
    /Cannot stop service "stuck": still running after 30s/,
  );
  await clock.advance(61_000);
  await failed;
  assert.deepEqual(trace, ["+base", "-base"]);
});

Deno.test("ServiceManager.start() during a stop restarts the service afterwards", async () => {
  const { manager } = setup();
  const trace: string[] = [];
  manager.load(longRunning("a", trace));
  manager.start();
  await manager.waitUp(["a"]);
  const stopping = manager.stop("a");
  manager.start("a");
  manager.start("a");
  await stopping;
  await settle();
  assert.deepEqual(trace, ["+a", "-a", "+a"]);
  assert.equal(manager.status("a")?.state, "Running");
  await manager.stop();
});

Deno.test("ServiceManager keeps working when its log throws", async () => {
  const { manager } = setup({
    log: () => {
      throw new Error("console gone");
    },
  });
  manager.load(longRunning("a"));
  manager.start();
  await manager.waitUp(["a"]);
  await manager.stop();
  assert.equal(manager.status("a")?.state, "Finished");
});

Deno.test("ServiceManager.load() rejects a duplicate ID and a dependency cycle", () => {
  const { manager } = setup();
  manager.load(longRunning("a"));
  assert.throws(
    () => manager.load(longRunning("a")),
    /Cannot load service "a": it is already loaded/,
  );
  assert.throws(
    () =>
      manager.load(
        longRunning("b", [], { dependsOn: ["c"] }),
        longRunning("c", [], { dependsOn: ["b"] }),
      ),
    /dependency cycle b → c → b/,
  );
  assert.throws(() => manager.start("nosuch"), /Cannot start service "nosuch": it is not defined/);
});
