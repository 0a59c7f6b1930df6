import assert from "node:assert/strict";
import { planProcesses, readArgs, runQueue } from "./run.ts";
import { filesOf, SLOW } from "./suites.ts";

Deno.test("readArgs() selects every suite in size quick, and in size ci with CI=true", () => {
  const { size, suites } = readArgs([]);
  assert.equal(size, "quick");
  assert.deepEqual(suites.map(({ name }) => name), [
    ...["unit", "spec", "api", "image", "cluster", "boot"],
  ]);
  assert.equal(readArgs([], true).size, "ci");
  assert.equal(readArgs(["--all"]).size, "all");
});

Deno.test("readArgs() runs all tests of a selected suite, and its long ones with --long", () => {
  const { size, suites } = readArgs(["boot", "unit"]);
  assert.equal(size, "all");
  assert.deepEqual(suites.map(({ name }) => name), ["unit", "boot"]);
  assert.equal(readArgs(["boot", "--long"], true).size, "long");
  assert.equal(readArgs(["boot", "--ci"]).size, "ci");
});

Deno.test("readArgs() rejects an unknown suite and an unknown option", () => {
  assert.throws(() => readArgs(["bot"]), /Cannot run suite "bot": the suites are unit, spec/);
  assert.throws(() => readArgs(["--fast"]), /Cannot use option "--fast": use --all/);
});

Deno.test("readArgs() returns suites whose paths exist", async () => {
  for (const { paths, quick = [], ci = [], alone = [], chains = [] } of readArgs([]).suites) {
    for (const path of [...paths, ...quick, ...ci, ...alone, ...chains.flat()]) {
      await Deno.stat(new URL(`../${path}`, import.meta.url));
    }
  }
});

Deno.test("filesOf() leaves out slow files in size quick only", async () => {
  const unit = { name: "unit", required: false, paths: ["a_test.ts", ...SLOW] };
  assert.deepEqual(await filesOf(unit, "quick"), ["a_test.ts"]);
  assert.deepEqual(await filesOf(unit, "ci"), unit.paths);
  assert.deepEqual(await filesOf(unit, "all"), unit.paths);
  for (const path of SLOW) await Deno.stat(new URL(`../${path}`, import.meta.url));
});

Deno.test("runQueue() runs one item at a time until the other process has ended", async () => {
  const other = Promise.withResolvers<void>();
  const running = { now: 0, most: 0 };
  const most: number[] = [];
  await runQueue([1, 2, 3, 4, 5, 6], { jobs: 2, other: other.promise }, async (item) => {
    running.most = Math.max(running.most, ++running.now);
    await new Promise((resolve) => setTimeout(resolve, 10));
    running.now--;
    most.push(running.most);
    if (item === 2) other.resolve();
  });
  assert.deepEqual(most, [1, 1, 2, 2, 2, 2]);
  // It does not wait for the other process at the end.
  await runQueue([1], { jobs: 2, other: new Promise(() => {}) }, () => Promise.resolve());
});

Deno.test("planProcesses() starts one process per isolated file and keeps chains together", () => {
  const suite = { isolated: true, alone: ["big"], chains: [["c", "a"], ["x"]] };
  assert.deepEqual(planProcesses(["d", "b", "a", "big", "c"], suite), {
    alone: [[["big"]]],
    queue: [[["c"], ["a"]], [["d"]], [["b"]]],
  });
});

Deno.test("planProcesses() distributes other files over twice as many processes as run concurrently", () => {
  const files = ["a", "b", "c", "d", "e"];
  assert.deepEqual(planProcesses(files, { jobs: 2 }).queue, [[["a", "e"]], [["b"]], [["c"]], [[
    "d",
  ]]]);
  assert.deepEqual(planProcesses(files, {}).queue, [[files]]);
});
