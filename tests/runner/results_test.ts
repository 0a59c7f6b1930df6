import assert from "node:assert/strict";
import {
  describeFile,
  FileResults,
  readErrors,
  readSummary,
  slowest,
  withRepetition,
} from "./results.ts";

Deno.test("readSummary() reads the totals with and without colors and skipped tests", () => {
  assert.deepEqual(readSummary("\nok | 12 passed | 0 failed (8ms)\n"), {
    passed: 12,
    failed: 0,
    skipped: 0,
  });
  assert.deepEqual(
    readSummary("\n\x1b[0m\x1b[31mFAILED\x1b[0m | 3 passed (2 steps) | 1 failed | 4 ignored (1s)"),
    { passed: 3, failed: 1, skipped: 4 },
  );
  assert.equal(readSummary("nothing"), undefined);
});

Deno.test("readErrors() returns each error with its test, shortens long errors, and omits follow-up failures", () => {
  const long = Array.from({ length: 60 }, (_, i) => `line ${i}`);
  const errors = readErrors([
    ...["a() works ... FAILED (1s)", "", "\x1b[0m\x1b[1m ERRORS \x1b[0m", ""],
    ...["a() works => ./lib/a_test.ts:3:6", "error: Error: no disk", "    at file:///a.ts:1:1", ""],
    ...["b() fails => ./lib/b_test.ts:9:6", ...long, ""],
    ...["c() fails => ./lib/c_test.ts:9:6", 'error: Error: Cannot test: "b() fails" failed', ""],
    ...["./lib/d_test.ts (uncaught error)", "error: (in promise) Error: late", ""],
    ...[" FAILURES ", "", "a() works => ./lib/a_test.ts:3:6"],
  ]).split("\n");
  assert.deepEqual(errors.slice(0, 5), [
    ...["a() works => ./lib/a_test.ts:3:6", "error: Error: no disk", "    at file:///a.ts:1:1"],
    ...["", "b() fails => ./lib/b_test.ts:9:6"],
  ]);
  assert.equal(errors.length, 4 + 40 + 1 + 3);
  assert.deepEqual(errors.slice(-4), [
    ...["[22 more lines]", "", "./lib/d_test.ts (uncaught error)"],
    "error: (in promise) Error: late",
  ]);
  assert.equal(readErrors(["ok | 1 passed | 0 failed (8ms)"]), "");
});

Deno.test("FileResults counts the tests of each file and includes the time to load it", () => {
  const results = new FileResults(1000);
  const lines = [
    [3000, "running 3 tests from ./lib/a_test.ts"],
    [4000, "first() works ... ok (1s)"],
    [4000, "steps() ..."],
    [4000, "  a step ... ok (0ms)"],
    [4500, "steps() ... ok (500ms)"],
    [5000, "second() (skipped: no root) ... ignored (0ms)"],
    [9000, "running 1 test from ./lib/b_test.ts"],
    [9500, "third() fails ... FAILED (500ms)"],
    [9600, "fourth() is slow ...'fourth() is slow' has been running for over (1m0s)"],
    [9700, " ok (1m5s)"],
    [9800, "Uncaught error from ./lib/b_test.ts FAILED"],
    [9800, "fifth() cannot run ... cancelled (0ms)"],
  ] as const;
  const ended = lines.map(([at, line]) => results.read(line, at)).filter((one) => one);
  assert.deepEqual(ended, [
    { path: "lib/a_test.ts", passed: 2, failed: 0, skipped: 1, seconds: 4 },
  ]);
  assert.deepEqual(results.end(10_000), {
    path: "lib/b_test.ts",
    passed: 1,
    failed: 3,
    skipped: 0,
    seconds: 5,
  });
});

Deno.test("slowest() sorts files by duration, and describeFile() omits zeros", () => {
  const file = (path: string, seconds: number, skipped = 0) => ({
    path,
    passed: 1,
    failed: 0,
    skipped,
    seconds,
  });
  const files = [file("a", 1), file("b", 3, 2), file("c", 2)];
  assert.deepEqual(slowest(files, 2).map(describeFile), [
    "     3.0 s  b: 1 passed, 2 skipped",
    "     2.0 s  c: 1 passed",
  ]);
});

Deno.test("withRepetition() replaces the first outcome of a file", () => {
  const sum = { passed: 10, failed: 3, skipped: 1 };
  const first = { passed: 2, failed: 2, skipped: 0 };
  const again = { passed: 3, failed: 1, skipped: 0 };
  assert.deepEqual(withRepetition(sum, first, again), { passed: 11, failed: 2, skipped: 1 });
});

Deno.test("FileResults does not count a slow step as a test", () => {
  const results = new FileResults(0);
  const lines = [
    "running 1 test from ./lib/a_test.ts",
    "steps() ...",
    "  a step ...'steps()' has been running for over (1m0s)",
    " FAILED (1m0s)",
    "steps() ... FAILED (due to 1 failed step) (1m6s)",
  ];
  for (const line of lines) results.read(line, 0);
  assert.equal(results.end(0)?.failed, 1);
});
