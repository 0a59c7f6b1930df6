import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { parseRecord, type RecordedRun, testedCommit, withRun } from "./record.ts";

const RUN: RecordedRun = {
  file: "b_test.ts",
  size: "long",
  result: "passed",
  commit: "01234567",
  date: "2026-01-02T00:00:00Z",
  seconds: 1,
  passed: 1,
  failed: 0,
  skipped: 0,
};

Deno.test("withRun() replaces only the run of the same file and size", () => {
  const others = [{ ...RUN, file: "a_test.ts" }, { ...RUN, size: "all" }] as const;
  const failed = { ...RUN, result: "failed", date: "2026-01-03T00:00:00Z" } as const;
  const text = [RUN, ...others, failed].reduce(withRun, "");
  assert.equal(text, [...others, failed].map((run) => `${JSON.stringify(run)}\n`).join(""));
});

Deno.test("parseRecord() returns the newer run when a merge has kept two", () => {
  const older = { ...RUN, date: "2026-01-01T00:00:00Z" };
  assert.deepEqual(parseRecord(`${JSON.stringify(RUN)}\n${JSON.stringify(older)}\n`), [RUN]);
});

Deno.test("testedCommit() returns the last pushed commit, and marks further changes", async () => {
  await using cwd = await tempDir();
  const git = (...args: string[]) =>
    new Deno.Command("git", {
      args: ["-c", "user.name=a", "-c", "user.email=a@example.com", ...args],
      cwd: cwd.path,
    }).output();
  await git("init");
  await assert.rejects(testedCommit(cwd.path), /Cannot record: there is no commit/);
  await git("commit", "--allow-empty", "-m", "pushed");
  const pushed = await testedCommit(cwd.path);
  assert.match(pushed, /^[\da-f]{8}$/);
  await git("branch", "pushed");
  await git("branch", "--set-upstream-to", "pushed");
  await Deno.writeTextFile(`${cwd.path}/new.ts`, "");
  assert.equal(await testedCommit(cwd.path), `${pushed}+`);
  await git("add", ".");
  await git("commit", "-m", "local");
  assert.equal(await testedCommit(cwd.path), `${pushed}+`);
});
