import assert from "node:assert/strict";
import { readArgs, selectFiles } from "./selection.ts";
import { allFiles, SUITES, testFiles } from "./suites.ts";

const filesFor = async (...args: string[]) =>
  [...(await selectFiles(readArgs(args))).values()].flat();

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
  for (const { paths, alone = [], chains = [] } of readArgs([]).suites) {
    for (const path of [...paths, ...alone, ...chains.flat()]) {
      await Deno.stat(new URL(`../../${path}`, import.meta.url));
    }
  }
});

Deno.test("readArgs() rejects arguments of which it would ignore one", () => {
  assert.throws(() => readArgs(["--all", "--long"]), /Cannot use --all with --long/);
  assert.throws(() => readArgs(["boot", "lib/a_test.ts"]), /Cannot run suites and files at once/);
  assert.throws(() => readArgs(["docs/a_test.ts"]), /is in no suite/);
  for (const shard of ["0/2", "3/2", "2"]) {
    assert.throws(() => readArgs([`--shard=${shard}`]), /second of four parts as 2\/4/);
  }
});

Deno.test("selectFiles() returns the named files, and rejects one that does not exist", async () => {
  assert.deepEqual(await filesFor("./tests/boot/node_test.ts", "tests/runner/run_test.ts"), [
    ...["tests/runner/run_test.ts", "tests/boot/node_test.ts"],
  ]);
  await assert.rejects(filesFor("tests/boot/nod_test.ts"), /there is no such file/);
});

Deno.test("selectFiles() leaves out the clusters that have no test for CI", async () => {
  const inCi = await filesFor("--ci");
  const has = (name: string) => inCi.includes(`tests/cluster/${name}_test.ts`);
  assert.deepEqual(["members", "live_rows", "kubeprism"].map(has), [true, true, false]);
});

Deno.test("selectFiles() puts each file into exactly one shard", async () => {
  const shards = await Promise.all([1, 2, 3].map((i) => filesFor("--all", `--shard=${i}/3`)));
  assert.deepEqual(shards.flat().toSorted(), (await filesFor("--all")).toSorted());
  assert.ok(shards.every(({ length }) => shards[0]!.length - length <= 1));
});

Deno.test("each test file below tests/ belongs to a suite", async () => {
  const known = (await Promise.all(SUITES.map(allFiles))).flat();
  assert.deepEqual((await testFiles("tests")).filter((file) => !known.includes(file)), []);
});

Deno.test("--compiled selects the suites that start a node or its daemons", () => {
  const suites = readArgs(["--compiled"]).suites.map(({ name }) => name);
  assert.deepEqual(suites, ["api", "cluster", "boot"]);
});
