import assert from "node:assert/strict";
import { join, resolve } from "node:path";
import { type TempDir, tempDir } from "$lib/files/mod.ts";
import { until } from "$lib/grpc/testing.ts";
import { planProcesses, runQueue } from "./queue.ts";
import { SUITES } from "./suites.ts";

Deno.test("runQueue() runs one item at a time until the other process has ended", async () => {
  const other = Promise.withResolvers<void>();
  const running = { now: 0, most: 0 };
  const most: number[] = [];
  await runQueue([1, 2, 3, 4, 5, 6], { jobs: 2, others: [other.promise] }, async (item) => {
    running.most = Math.max(running.most, ++running.now);
    await new Promise((resolve) => setTimeout(resolve, 10));
    running.now--;
    most.push(running.most);
    if (item === 2) other.resolve();
  });
  assert.deepEqual(most, [1, 1, 2, 2, 2, 2]);
  // It does not wait for the other process at the end.
  await runQueue([1], { jobs: 2, others: [new Promise(() => {})] }, () => Promise.resolve());
});

Deno.test("runQueue() runs two items at a time while the second of two others runs", async () => {
  const others = [Promise.resolve(), new Promise(() => {})];
  const running = { now: 0, most: 0 };
  await runQueue([1, 2, 3, 4, 5, 6], { jobs: 4, others }, async () => {
    running.most = Math.max(running.most, ++running.now);
    await new Promise((resolve) => setTimeout(resolve, 10));
    running.now--;
  });
  assert.equal(running.most, 2);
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

const RUNNER = ["run", "-A", "--config", resolve("deno.json"), resolve("tests/runner/run.ts")];

/** Creates a checkout whose only tests are these files of the suite `unit`. */
async function repositoryWith(files: Record<string, string>): Promise<TempDir> {
  const cwd = await tempDir();
  for (const path of SUITES.flatMap(({ paths }) => paths)) {
    await Deno.mkdir(join(cwd.path, path), { recursive: true });
  }
  for (const [path, text] of Object.entries(files)) {
    await Deno.writeTextFile(join(cwd.path, path), text);
  }
  return cwd;
}

async function runWith(files: Record<string, string>, ...flags: string[]) {
  await using cwd = await repositoryWith(files);
  const args = [...RUNNER, ...flags, ...Object.keys(files)];
  const { code, stdout } = await new Deno.Command(Deno.execPath(), {
    args,
    cwd: cwd.path,
    env: { CI: "" },
  }).output();
  const text = new TextDecoder().decode(stdout).trimEnd();
  return { code, text, last: text.split("\n").at(-1) };
}

const PASSES = 'Deno.test("works", () => {});\n';
const SKIPS = 'Deno.test.ignore("a() mounts (skipped: needs root)", () => {});\n';
const FAILS = `Deno.test("breaks", () => {
  throw new Error(Array.from({ length: 99 }, (_, line) => "line " + line).join("\\n"));
});`;
const CRASHES = 'Deno.test("crashes", () => Deno.kill(Deno.pid, "SIGKILL"));';

Deno.test("the runner prints a line for each file, the reasons for skips, and no passed test", async () => {
  const { code, text, last } = await runWith({ "lib/a_test.ts": PASSES + SKIPS });
  assert.match(text, /^ +[\d.]+ s {2}lib\/a_test.ts: 1 passed, 1 skipped\n/);
  assert.match(text, /1 +needs root/);
  assert.doesNotMatch(text, /works/);
  assert.deepEqual([code, last], [0, "1 passed, 0 failed, 1 skipped"]);
});

Deno.test("the runner prints failures in full, and counts files that crash or do not load", async () => {
  const { code, text, last } = await runWith({
    "lib/a_test.ts": PASSES + FAILS,
    "lib/b_test.ts": PASSES + CRASHES,
    "lib/c_test.ts": 'throw new Error("cannot load");',
  });
  assert.match(text, /line 0\n[^]*line 98\n/);
  assert.match(text, /^crashes \.\.\./m);
  assert.match(text, /cannot load/);
  assert.doesNotMatch(text, /works/);
  assert.deepEqual([code, last], [1, "1 passed, 3 failed, 0 skipped"]);
});

Deno.test("the runner stops its tests when it receives SIGTERM", async () => {
  const holdsLock = `Deno.test("holds a lock for a minute", async () => {
    const file = await Deno.create("lock");
    await file.lock(true);
    await file.write(new Uint8Array(1));
    await new Promise((resolve) => setTimeout(resolve, 60_000));
    file.close();
  });`;
  await using cwd = await repositoryWith({ "lib/a_test.ts": holdsLock, lock: "" });
  using lock = await Deno.open(join(cwd.path, "lock"));
  const runner = new Deno.Command(Deno.execPath(), {
    args: [...RUNNER, "lib/a_test.ts"],
    cwd: cwd.path,
    env: { CI: "" },
    stdout: "null",
  }).spawn();
  await until("the test has the lock", () => lock.statSync().size > 0, 60_000);
  runner.kill("SIGTERM");
  await runner.status;
  await until("the test has stopped", () => lock.tryLockSync(), 20_000);
});

Deno.test("the runner runs files as one module, unless they are isolated", async () => {
  const counts = (expected: number) =>
    `Deno.test("counts", () => {
      globalThis.runs = (globalThis.runs ?? 0) + 1;
      if (globalThis.runs !== ${expected}) throw new Error("wrong group");
    });`;
  const { code, text, last } = await runWith({
    "lib/a_test.ts": counts(1),
    "lib/b_test.ts": `// @isolated It counts.\n${counts(1)}`,
    "lib/c_test.ts": counts(2),
  });
  assert.doesNotMatch(text, /again/);
  assert.deepEqual([code, last], [0, "3 passed, 0 failed, 0 skipped"]);
});

const REJECTS = 'Deno.test("leaks", () => void Promise.reject(new Error("not handled")));';
const WAITS = 'Deno.test("waits", () => new Promise((resolve) => setTimeout(resolve, 50)));';

for (
  const [fault, source] of [["a failed test", FAILS], ["a crash", CRASHES], [
    "an uncaught error",
    REJECTS + WAITS,
  ]]
) {
  Deno.test(`the runner names only the file of a group that has ${fault}`, async () => {
    const files = { "lib/a_test.ts": PASSES, "lib/b_test.ts": source!, "lib/c_test.ts": WAITS };
    const { code, text } = await runWith(files);
    const errors = text.split("errors of all failed tests:")[1] ?? "";
    assert.match(errors, /lib\/b_test.ts/);
    assert.doesNotMatch(errors, /[ac]_test.ts|group_test/);
    assert.equal(code, 1);
  });
}

Deno.test("the runner names a file that fails only because of another one", async () => {
  const { code, text, last } = await runWith({
    "lib/a_test.ts": 'Deno.test("replaces", () => void (Date.now = () => 0));',
    "lib/b_test.ts": 'Deno.test("reads", () => { if (!Date.now()) throw new Error("no time"); });',
  });
  assert.match(text, /no time[^]*passed only when repeated: lib\/b_test.ts\n/);
  assert.deepEqual([code, last], [0, "2 passed, 0 failed, 0 skipped"]);
});

Deno.test("the runner does not let a file shorten the sleeps of its group", async () => {
  const { code, text } = await runWith({
    "lib/a_test.ts": PASSES,
    "lib/b_test.ts": `import { shortenSleeps } from "${
      import.meta.resolve("$lib/clock/testing.ts")
    }";
      shortenSleeps(10);`,
  });
  assert.match(text, /may need "\/\/ @isolated"[^]*lib\/b_test.ts/);
  assert.equal(code, 0);
});
