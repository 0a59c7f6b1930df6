import assert from "node:assert/strict";
import { aborted, systemClock } from "$lib/clock/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { ProblemError } from "$lib/problems/mod.ts";
import { currentProblems, InvalidSetting, ProblemResource } from "$lib/resources/mod.ts";
import { inProcess, Latest, ServiceManager, Wake } from "$lib/service/mod.ts";
import { FakeClock } from "$lib/service/testing.ts";
import { ConfigStore, SavedConfig } from "./config/store.ts";
import { testConfig } from "./testing.ts";
import {
  configSource,
  controllerSource,
  readerController,
  serviceSource,
  serviceWarning,
  sourcesController,
  stageSource,
} from "./problems.ts";
import { Stage } from "./init/console.ts";

const isGone = (spec: unknown) => spec === undefined;

Deno.test("configSource() lists and logs the invalid values of the running configuration only", async () => {
  const store = new ConfigStore();
  const log: string[] = [];
  await using world = new ControllerHarness([
    sourcesController([configSource(store)]),
    readerController({ log: (line) => void log.push(line), onRoots() {} }),
  ]);
  const { config } = await testConfig();
  const id = "machine.certSANs[1]";
  const invalid = [{ path: ["machine", "certSANs", 1], message: `${id}: not a name`, line: 7 }];
  store.running.set({ text: "a", config, invalid });
  assert.deepEqual(await world.until(InvalidSetting, id), { line: 7, problem: "not a name" });
  assert.match(await serviceWarning("machined", world.state), /^machine.certSANs\[1\]: not a name/);
  store.running.set({ text: "b", config });
  await world.until(InvalidSetting, id, isGone);
  assert.deepEqual(log.map((line) => line.replace(/: .*/, "")), [
    `problem config.invalidValue/${id}`,
    `problem config.invalidValue/${id} is resolved`,
  ]);
});

Deno.test("configSource() reports a STATE volume that has failed, until it is mounted", async () => {
  await using directory = await tempDir();
  const saved = new SavedConfig(directory.path);
  const { running, refusedDisks } = new ConfigStore();
  const source = configSource({ running, refusedDisks, saved });
  saved.fail("Cannot mount STATE: I/O error");
  assert.deepEqual(source.problems(), [
    { code: "disk.stateUnusable", subject: "", detail: "Cannot mount STATE: I/O error" },
  ]);
  await saved.open("/dev/vda5");
  assert.deepEqual(source.problems(), []);
});

Deno.test("stageSource() reports a failed sequence until it is tried again", () => {
  const stage = new Stage();
  const source = stageSource(stage, { current: new Latest(), inMaintenance: false });
  stage.follow({ kind: "sequence", name: "boot", action: "STOP", error: new Error("no /var") });
  assert.deepEqual(source.problems(), [{ code: "boot.failed", subject: "", detail: "no /var" }]);
  stage.follow({ kind: "sequence", name: "boot", action: "START" });
  assert.deepEqual(source.problems(), []);
});

Deno.test("serviceSource() reports a service that cannot be prepared", async () => {
  await using directory = await tempDir();
  const services = new ServiceManager();
  const prepare = () => Deno.mkdir(`${directory.path}/missing/data`);
  services.load({ id: "a", prepare, run: inProcess(aborted) });
  await using world = new ControllerHarness(
    sourcesController([serviceSource(services, new Latest())]),
  );
  services.start();
  const problem = await world.until(ProblemResource, "service.startFailed/a");
  await services.stop();
  assert.match(
    problem?.detail ?? "",
    /^Cannot access \S+\/missing\/data: no such file or directory$/,
  );
});

Deno.test("serviceSource() reports that timed is down only if there is a configuration", () => {
  const down = ["networkd", "timed"].map((
    subject,
  ) => ({ code: "service.down", subject, detail: "" } as const));
  const running = new Latest<unknown>();
  const source = serviceSource({ problems: () => down, problemsChanged: new Wake() }, running);
  const subjects = () => source.problems().map(({ subject }) => subject);
  assert.deepEqual(subjects(), ["networkd"]);
  running.set({});
  assert.deepEqual(subjects(), ["networkd", "timed"]);
});

Deno.test("serviceSource() names the service that keeps exiting as the cause for its dependents", async () => {
  const services = new ServiceManager({ backoffMs: 5 });
  let isBroken = true;
  const run = inProcess((signal) => systemClock.sleep(60_000, signal));
  services.load({
    id: "a",
    run: inProcess((signal) =>
      isBroken ? Promise.reject(new Error("unknown flag")) : systemClock.sleep(60_000, signal)
    ),
    health: { initialDelayMs: 20, check: async () => {} },
  }, { id: "b", dependsOn: ["a"], run });
  await using world = new ControllerHarness(
    sourcesController([serviceSource(services, new Latest())]),
  );
  services.start();
  assert.equal((await world.until(ProblemResource, "service.exited/a"))?.detail, "unknown flag");
  // The controller writes and removes one problem after the other.
  const ids = ["service.exited/a", "service.down/a", "service.down/b"];
  for (const id of ids) await world.until(ProblemResource, id);
  const found = await currentProblems(world.state, { unconfirmed: true });
  assert.deepEqual(found.map(({ id, explains }) => [id, ...explains]), [
    ["service.down/a", "service.down/b"],
    ["service.down/b"],
    ["service.exited/a", "service.down/a"],
  ]);
  isBroken = false;
  await services.waitUp(["b"]);
  for (const id of ids) await world.until(ProblemResource, id, isGone);
  assert.deepEqual(await currentProblems(world.state, { unconfirmed: true }), []);
  await services.stop();
});

Deno.test("controllerSource() reports the cause of a controller's error until it works again", async () => {
  const changed = new Wake();
  let error: Error | undefined = new Error("broken");
  await using world = new ControllerHarness({
    name: "test.Controller",
    inputs: [],
    outputs: [],
    async run(rt) {
      for await (const _ of rt.passes()) if (error) throw error;
    },
  }, { onErrors: () => changed.notify() });
  world.engine.register(sourcesController([controllerSource(world.engine, changed)]));
  await world.until(ProblemResource, "controller.failing/test.Controller");
  error = new ProblemError({ code: "manifest.fetchFailed", subject: "", detail: "404" });
  await world.until(ProblemResource, "manifest.fetchFailed");
  error = undefined;
  await world.until(ProblemResource, "manifest.fetchFailed", isGone);
});

Deno.test("readerController() logs a problem only when its grace period is over", async () => {
  const clock = new FakeClock();
  const log: string[] = [];
  await using world = new ControllerHarness(
    readerController({ log: (line) => void log.push(line), onRoots() {}, clock }),
    { clock },
  );
  const problem = { code: "network.noCarrier", subject: "eth0", detail: "no cable" } as const;
  await world.put(ProblemResource, "a", { ...problem, startedMs: clock.monotonic() });
  await clock.advance(9_000);
  assert.deepEqual(log, []);
  await clock.advance(1_000);
  assert.match(log.join(), /^problem network.noCarrier\/eth0: no cable; check the cable/);
});
