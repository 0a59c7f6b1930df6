import assert from "node:assert/strict";
import { RESULTS, STATUS } from "./record.ts";
import { statusDocs, subject } from "./status.ts";

Deno.test("subject() returns the first clause of a file's comment", () => {
  assert.equal(subject("/** Tests that a node boots. It is slow. */"), "A node boots");
  assert.equal(
    subject("/**\n * Tests Talos 1.x on a\n * disk: it boots.\n */"),
    "Talos 1.x on a disk",
  );
  assert.equal(subject("import a;\n/** Not the subject. */"), "");
});

Deno.test("statusDocs() shows CI, the recorded run, whether that is old, or that there is none", async () => {
  const run = {
    file: "tests/cluster/trial_test.ts",
    size: "long",
    result: "passed",
    commit: "01234567+",
    date: "2026-01-02T03:04:05Z",
    seconds: 600,
    passed: 5,
    failed: 0,
    skipped: 1,
  };
  const { [RESULTS]: page = "", [STATUS]: summary = "" } = await statusDocs(JSON.stringify(run));
  const cells = (name: string) => page.split(`(../tests/${name}_test.ts) `)[1]?.split("\n")[0];
  assert.equal(
    cells("cluster/trial"),
    "| CI | passed, 1 skipped, 2026-01-02, `01234567+`, 10 min |",
  );
  assert.equal(cells("boot/tamper"), "| not run | not run |");
  assert.equal(cells("boot/secure_boot"), "|  | not run |");
  assert.match(summary, /outside CI:\*\* 1 passed, 0 passed before .*, 0 failed, \d{3} not run\./);
  const changed = await statusDocs(JSON.stringify({ ...run, sources: "other" }));
  assert.match(changed[RESULTS]!, /\| CI \| old: passed, 1 skipped, 2026-01-02,/);
  assert.match(changed[STATUS]!, /outside CI:\*\* 0 passed, 1 passed before /);
});

Deno.test("statusDocs() keeps a compiled run apart from the portable one", async () => {
  const run = {
    file: "tests/boot/tamper_test.ts",
    size: "all",
    commit: "1",
    seconds: 1,
    skipped: 0,
  };
  const record = [
    { ...run, result: "passed", date: "2026-01-02T00:00:00Z" },
    { ...run, result: "failed", date: "2026-01-03T00:00:00Z", layout: "compiled" },
  ].map((one) => JSON.stringify(one)).join("\n");
  const [portable = "", compiled = ""] = (await statusDocs(record))[RESULTS]!.split("## Compiled");
  assert.match(portable, /tamper_test\.ts\) \| passed, 2026-01-02/);
  assert.match(compiled, /tamper_test\.ts\) \| \*\*failed\*\*, 2026-01-03/);
});
