import assert from "node:assert/strict";
import type { RecordedRun } from "./record.ts";
import { oldRuns, sourcesHash, sourcesOf } from "./record_age.ts";

const RUN: RecordedRun = {
  file: "tests/cluster/failures/node_test.ts",
  size: "long",
  result: "passed",
  commit: "01234567+",
  date: "2026-01-02T03:04:05Z",
  seconds: 1,
  passed: 1,
  failed: 0,
  skipped: 0,
};

Deno.test("sourcesOf() includes the rows of a test, but not what starts its cluster", async () => {
  assert.ok((await sourcesOf(RUN.file)).includes("tests/cluster/failures/node.ts"));
  const sources = await sourcesOf("tests/cluster/sync_test.ts");
  assert.ok(sources.includes("tests/cluster/_sync.ts"));
  assert.ok(!sources.includes("tests/cluster/containers.ts"));
});

Deno.test("oldRuns() returns the runs of other sources, and skips a deleted test", async () => {
  const present = { ...RUN, sources: await sourcesHash(RUN.file) };
  const changed = { ...RUN, sources: "other" };
  const deleted = { ...changed, file: "tests/deleted_test.ts" };
  assert.deepEqual([...await oldRuns([present, changed, deleted], () => true)], [changed]);
});

Deno.test("oldRuns() keeps the earlier answer if Git lacks the commit", async () => {
  assert.equal((await oldRuns([RUN], () => true)).size, 1);
  assert.equal((await oldRuns([RUN], () => false)).size, 0);
});
