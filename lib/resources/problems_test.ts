import assert from "node:assert/strict";
import { type Controller, type Kind, shared, weak } from "$lib/cosi/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { currentProblems, ProblemResource, putProblems } from "./problems.ts";

const Found: Kind<Problem[]> = { namespace: "test", type: "Founds.test.dev" };
const SILENT: Problem = { code: "network.gatewaySilent", subject: "eth0", detail: "first" };

function reporting(...names: string[]) {
  const time = { wallMs: 1_000_000, monotonicMs: 0 };
  const clock = { now: () => time.wallMs, monotonic: () => time.monotonicMs };
  const world = new ControllerHarness(names.map((name): Controller => ({
    name,
    inputs: [weak(Found)],
    outputs: [shared(ProblemResource)],
    async run(rt) {
      for await (const pass of rt.passes()) {
        await putProblems(pass, await pass.find(Found, "all") ?? [], clock);
      }
    },
  })));
  const report = async (...problems: Problem[]) => {
    await world.put(Found, "all", problems);
    await world.settled();
  };
  return { world, time, clock, report };
}

Deno.test("putProblems() keeps the start of a problem when its detail and the wall clock change", async () => {
  const { world, time, clock, report } = reporting("a");
  await using _ = world;
  await report(SILENT);
  Object.assign(time, { wallMs: 500_000, monotonicMs: 60_000 });
  await report({ ...SILENT, detail: "second" });
  const [found] = await currentProblems(world.state, { clock });
  assert.deepEqual([found?.id, found?.detail, found?.sinceMs], [
    "network.gatewaySilent/eth0",
    "second",
    440_000,
  ]);
  await report();
  assert.deepEqual(await currentProblems(world.state, { clock }), []);
});

Deno.test("putProblems() lets two controllers report the same problem", async () => {
  const { world, clock, report } = reporting("a", "b");
  await using _ = world;
  await report(SILENT);
  assert.equal((await currentProblems(world.state, { clock, unconfirmed: true })).length, 1);
  assert.deepEqual(world.lines, []);
});

Deno.test("currentProblems() hides a problem during its grace period", async () => {
  const { world, time, clock, report } = reporting("a");
  await using _ = world;
  await report(SILENT);
  assert.deepEqual(await currentProblems(world.state, { clock }), []);
  time.monotonicMs = 60_000;
  assert.equal((await currentProblems(world.state, { clock })).length, 1);
});
