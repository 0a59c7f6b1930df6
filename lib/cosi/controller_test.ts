import assert from "node:assert/strict";
import { type Controller, exclusive, type Pass, shared, strong, weak } from "./controller.ts";
import { ControllerEngine } from "./engine.ts";
import { isStateError, type Kind, type StateFault } from "./resource.ts";
import { MemoryState } from "./memory_state.ts";
import { ControllerHarness } from "./testing.ts";

const In: Kind<{ n: number }> = { namespace: "test", type: "Ins.test.example.org" };
const Out: Kind<{ n: number }> = { namespace: "test", type: "Outs.test.example.org" };
const Other: Kind<{ n: number }> = { namespace: "test", type: "Others.test.example.org" };

type Body = (pass: Pass, count: number) => Promise<void> | void;

/** Returns a controller that runs `body` in each pass. */
function controller(body: Body, change: Partial<Controller> = {}): Controller & { passes: number } {
  return {
    name: "test.Controller",
    inputs: [weak(In)],
    outputs: [exclusive(Out)],
    passes: 0,
    async run(rt) {
      for await (const pass of rt.passes()) await body(pass, ++this.passes);
    },
    ...change,
  };
}

/** Puts an output with twice the number of each input. */
async function double(pass: Pass): Promise<void> {
  for (const { metadata, spec } of await pass.list(In)) {
    await pass.put(Out, metadata.id, { n: spec.n * 2 });
  }
}

Deno.test("Controller updates its outputs with its inputs and removes those it no longer puts", async () => {
  await using world = new ControllerHarness(controller(double));
  await world.put(In, "a", { n: 1 });
  await world.until(Out, "a", (spec) => spec?.n === 2);
  await world.put(In, "a", { n: 5 });
  await world.until(Out, "a", (spec) => spec?.n === 10);
  await world.remove(In, "a");
  await world.until(Out, "a", (spec) => spec === undefined);
  assert.deepEqual(world.lines, []);
});

Deno.test("Controller runs at most three passes for 500 changes in quick succession", async () => {
  const subject = controller(double);
  await using world = new ControllerHarness(subject);
  await world.settled();
  const before = subject.passes;
  for (let i = 0; i < 500; i++) await world.put(In, `${i}`, { n: i });
  await world.until(Out, "499");
  await world.settled();
  assert.ok(subject.passes - before <= 3, `${subject.passes - before} passes`);
});

Deno.test("Controller that throws keeps its outputs, is retried and then continues", async () => {
  const subject = controller(async (pass, count) => {
    await pass.put(Out, "kept", { n: 1 });
    if (count === 1) return await pass.put(Out, "first", { n: 1 });
    if (count < 5) throw new Error("Cannot do it: not yet");
  });
  await using world = new ControllerHarness(subject);
  await world.until(Out, "first");
  await world.put(In, "a", { n: 1 });
  await waitFor(() => world.lines.length > 0);
  assert.ok(await world.find(Out, "first"), "a failed pass drops nothing");
  await world.until(Out, "first", (spec) => spec === undefined);
  assert.equal(world.lines.length, 3);
  assert.match(world.lines[0]!, /^test\.Controller: failed, retrying in \S+s: Cannot do it: not/);
  assert.equal(world.engine.failures("test.Controller"), 0);
  assert.equal(world.engine.errors().size, 0);
});

Deno.test("Controller that always throws or hangs is retried with growing delays and affects no other", async () => {
  const bad = (name: string, run: Controller["run"]): Controller => ({
    name,
    inputs: [weak(In)],
    outputs: [],
    run,
  });
  let tries = 0;
  const startMs = performance.now();
  await using world = new ControllerHarness([
    bad("test.Throws", () => {
      tries++;
      throw new Error("thrown at once");
    }),
    bad("test.Rejects", async (rt) => {
      for await (const _ of rt.passes()) await Promise.reject("not even an error");
    }),
    bad("test.Hangs", async (rt) => {
      for await (const _ of rt.passes()) await new Promise(() => {});
    }),
    controller(double),
  ], { passLimitMs: 100, backoff: { initialMs: 20, maximumMs: 160, random: () => 0.5 } });
  for (let n = 1; n <= 20; n++) {
    await world.put(In, "a", { n });
    await world.until(Out, "a", (spec) => spec?.n === n * 2);
    await new Promise((resolve) => setTimeout(resolve, 25));
  }
  const waits = world.lines.filter((line) => line.startsWith("test.Throws: failed"))
    .map((line) => Number(/in (\d+)ms/.exec(line)?.[1]));
  assert.deepEqual(waits.slice(0, 6), [20, 40, 80, 160, 160, 160].slice(0, waits.length));
  await waitFor(() => tries >= 4);
  const elapsedMs = performance.now() - startMs;
  assert.ok(tries <= 5 + elapsedMs / 160, `${tries} tries in ${elapsedMs} ms`);
  assert.equal(String(world.engine.errors().get("test.Throws")), "Error: thrown at once");
  assert.ok(world.lines.some((line) => /^test\.Rejects: failed.*: not even/.test(line)));
  assert.ok(world.lines.some((line) => /^test\.Hangs: failed.*longer than 100ms/.test(line)));
});

Deno.test("Controller that wakes itself continuously is slowed down and blocks no other", async () => {
  const spinner: Controller & { passes: number } = {
    name: "test.Spinner",
    inputs: [],
    outputs: [exclusive(Other)],
    passes: 0,
    async run(rt) {
      for await (const pass of rt.passes()) {
        await pass.put(Other, "n", { n: ++this.passes });
        rt.wake();
      }
    },
  };
  // Two controllers that wake each other through their outputs loop without calling wake().
  const pair = (name: string, from: Kind<{ n: number }>, to: Kind<{ n: number }>) =>
    controller(async (pass) => {
      const n = (await pass.find(from, "n"))?.n ?? 0;
      await pass.put(to, "n", { n: n + 1 });
    }, { name, inputs: [weak(from)], outputs: [exclusive(to)] });
  const ping: Kind<{ n: number }> = { namespace: "test", type: "Pings.test.example.org" };
  const pong: Kind<{ n: number }> = { namespace: "test", type: "Pongs.test.example.org" };
  const startMs = performance.now();
  await using world = new ControllerHarness([
    spinner,
    pair("test.Ping", pong, ping),
    pair("test.Pong", ping, pong),
    controller(double),
  ], { pace: { burst: 20, perSecond: 100 } });
  await new Promise((resolve) => setTimeout(resolve, 500));
  const pings = (await world.find(ping, "n"))!.n;
  const elapsedMs = performance.now() - startMs;
  const maximum = 30 + elapsedMs / 10;
  assert.ok(spinner.passes <= maximum, `${spinner.passes} passes in ${elapsedMs} ms`);
  assert.ok(pings <= 2 * maximum, `${pings} updates in ${elapsedMs} ms`);
  // A busy host may delay single updates.
  let fastestMs = Infinity;
  for (let n = 1; fastestMs >= 200 && n <= 50; n++) {
    const before = performance.now();
    await world.put(In, "a", { n });
    await world.until(Out, "a", (spec) => spec?.n === n * 2);
    fastestMs = Math.min(fastestMs, performance.now() - before);
  }
  assert.ok(fastestMs < 200, `${fastestMs} ms`);
  await waitFor(() => world.lines.includes("test.Spinner: running too often; throttling"));
});

Deno.test("Controller that hangs cannot write after its pass was abandoned", async () => {
  const late = Promise.withResolvers<unknown>();
  const subject = controller(async (pass, count) => {
    if (count > 1) return pass.keepOutputs();
    await new Promise((resolve) => setTimeout(resolve, 250));
    await pass.put(Out, "late", { n: 1 }).then(late.resolve, late.resolve);
  });
  await using world = new ControllerHarness(subject, { passLimitMs: 100 });
  assert.ok(isStateError(await late.promise, "refused"));
  assert.equal(await world.find(Out, "late"), undefined);
});

Deno.test("Controller is not restarted while two of its abandoned runs hang", async () => {
  const hanging: (() => void)[] = [];
  const subject = controller(() => new Promise<void>((resolve) => hanging.push(resolve)));
  await using world = new ControllerHarness(subject, { passLimitMs: 20 });
  await waitFor(() => world.lines.some((line) => line.endsWith("2 stuck runs to finish")));
  await new Promise((resolve) => setTimeout(resolve, 200));
  assert.equal(hanging.length, 2);
  hanging[0]!();
  await waitFor(() => hanging.length === 3);
});

Deno.test("Controller cannot access kinds that it did not declare", async () => {
  const refused: StateFault[] = [];
  const subject = controller(async (pass) => {
    const actions = [
      () => pass.find(Other, "x"),
      () => pass.list(Other),
      () => pass.find(In, "other id"),
      () => pass.list(In),
      () => pass.put(Other, "x", { n: 1 }),
      () => pass.addFinalizer(In, "a"),
    ];
    for (const action of actions) {
      await action().catch((error) => {
        if (isStateError(error, "refused")) refused.push("refused");
      });
    }
    await pass.find(In, "a");
    await pass.list(Out);
    await pass.put(Out, "done", { n: refused.length });
  }, { inputs: [weak(In, "a")] });
  await using world = new ControllerHarness(subject);
  assert.deepEqual(await world.until(Out, "done"), { n: 6 });
});

Deno.test("Controller can keep its finalizer on a strong input until its output is destroyed", async () => {
  const subject = controller(async (pass) => {
    for (const { metadata: { id, phase }, spec } of await pass.list(In)) {
      if (phase === "running") {
        await pass.addFinalizer(In, id);
        await pass.put(Out, id, spec);
      } else {
        await pass.drop(Out, id);
        if (!await pass.resource(Out, id)) await pass.removeFinalizer(In, id);
      }
    }
  }, { inputs: [strong(In)] });
  await using world = new ControllerHarness(subject);
  await world.put(In, "a", { n: 1 });
  await world.until(Out, "a");
  const finalizers = async () => (await world.state.resource(In, "a"))?.metadata.finalizers;
  await world.state.addFinalizer(Out, "a", "test");
  await world.state.teardown(In, "a");
  await world.settled();
  assert.equal((await world.state.resource(Out, "a"))?.metadata.phase, "tearingDown");
  assert.deepEqual(await finalizers(), ["test.Controller"]);
  await world.state.removeFinalizer(Out, "a", "test");
  await world.settled();
  assert.equal(await world.state.resource(Out, "a"), undefined);
  assert.deepEqual(await finalizers(), []);
});

Deno.test("Controller recreates an output after the finalizers of the old one are removed", async () => {
  await using world = new ControllerHarness(controller(double));
  await world.put(In, "a", { n: 1 });
  await world.until(Out, "a");
  await world.state.addFinalizer(Out, "a", "test");
  await world.remove(In, "a");
  await world.settled();
  assert.equal((await world.state.resource(Out, "a"))?.metadata.phase, "tearingDown");
  await world.put(In, "a", { n: 7 });
  await world.settled();
  assert.equal((await world.find(Out, "a"))?.n, 2, "still the old one, because of its finalizer");
  await world.state.removeFinalizer(Out, "a", "test");
  await world.until(Out, "a", (spec) => spec?.n === 14);
  assert.equal((await world.state.resource(Out, "a"))?.metadata.version, 1);
  assert.deepEqual(world.lines, []);
});

Deno.test("Controller can replace an output by a new one in one pass", async () => {
  const subject = controller(async (pass) => {
    const n = (await pass.find(In, "a"))?.n ?? 0;
    if (n === 2) await pass.drop(Out, "a");
    await pass.put(Out, "a", { n });
    await pass.drop(Out, "never there");
  });
  await using world = new ControllerHarness(subject);
  const seen: string[] = [];
  const over = new AbortController();
  const reading = (async () => {
    for await (const { type, resource } of world.state.watch(Out, { signal: over.signal })) {
      seen.push(`${type} ${resource.metadata.version}`);
    }
  })();
  for (const n of [1, 2]) {
    await world.put(In, "a", { n });
    await world.until(Out, "a", (spec) => spec?.n === n);
  }
  await world.settled();
  over.abort();
  await reading;
  assert.match(seen.slice(-2).join(), /^destroyed [12],created 1$/);
});

Deno.test("Controller can keep its outputs and request a pass after a delay", async () => {
  const subject = controller(async (pass, count) => {
    if (count === 1) await pass.put(Out, "a", { n: 1 });
    if (count === 2) pass.keepOutputs();
    if (count < 3) pass.requeueAfter(20);
  });
  await using world = new ControllerHarness(subject);
  await waitFor(() => subject.passes === 2);
  assert.ok(await world.find(Out, "a"));
  await world.until(Out, "a", (spec) => spec === undefined);
  await world.settled();
  assert.equal(subject.passes, 3);
});

Deno.test("ControllerEngine rejects conflicting owners, duplicate names and two exclusive outputs", () => {
  const engine = new ControllerEngine({ state: new MemoryState() });
  engine.register(controller(double));
  for (
    const change of [
      { name: "test.Controller", outputs: [] },
      { name: "test.Second", outputs: [exclusive(Out)] },
      { name: "test.Second", outputs: [shared(Out)] },
      { name: "test.Second", outputs: [exclusive(In), exclusive(Other)] },
    ]
  ) {
    assert.throws(() => engine.register(controller(double, change)), (error) => {
      return isStateError(error, "conflict");
    });
  }
  engine.register(controller(double, { name: "test.A", outputs: [shared(Other)] }));
  engine.register(controller(double, { name: "test.B", outputs: [shared(Other)] }));
  engine.register(controller(double, { name: "test.C", outputs: [exclusive(In)], inputs: [] }));
  assert.deepEqual(engine.edges().slice(0, 3), [
    { controller: "test.Controller", type: "manages", kind: Out },
    { controller: "test.Controller", type: "weak", kind: In },
    { controller: "test.A", type: "manages", kind: Other },
  ]);
});

Deno.test("ControllerEngine rejects a strong input that no controller manages", async () => {
  const engine = new ControllerEngine({ state: new MemoryState() });
  engine.register(controller(double, { inputs: [strong(In)] }));
  await assert.rejects(engine.run(new AbortController().signal), /no controller manages test\/Ins/);
});

Deno.test("ControllerEngine stops even if a controller ignores its signal", async () => {
  const over = new AbortController();
  const engine = new ControllerEngine({ state: new MemoryState() });
  engine.register(controller(double, { run: () => new Promise(() => {}) }));
  const running = engine.run(over.signal);
  setTimeout(() => over.abort(), 10);
  await running;
});

async function waitFor(holds: () => boolean): Promise<void> {
  const end = performance.now() + 60_000;
  while (!holds()) {
    assert.ok(performance.now() < end, "the condition was not met within a minute");
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
}
