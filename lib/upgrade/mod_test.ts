import assert from "node:assert/strict";
import { type ReleaseSnapshot, type UpgradeProgress, upgradeProgress } from "./mod.ts";

const BEFORE: ReleaseSnapshot = {
  version: "v1",
  slot: "A",
  state: "permanent",
  message: "",
  bootId: "one",
};
const AFTER: ReleaseSnapshot = { ...BEFORE, version: "v2", slot: "B", bootId: "two" };
const FAULT = "v2 was tried and failed: it did not come up";

interface Case {
  readonly name: string;
  readonly before?: ReleaseSnapshot;
  readonly now: ReleaseSnapshot;
  readonly staged?: boolean;
  readonly want: UpgradeProgress["kind"];
}

for (
  const { name, before = BEFORE, now, staged = false, want } of [
    { name: "the unchanged release", now: BEFORE, want: "waiting" },
    { name: "a cancelled upgrade", now: { ...BEFORE, message: "cancelled" }, want: "failed" },
    { name: "a release on trial", now: { ...AFTER, state: "trial" }, want: "waiting" },
    { name: "a confirmed release", now: AFTER, want: "done" },
    {
      name: "a release that was rolled back",
      want: "failed",
      now: { ...BEFORE, bootId: "three", state: "rolledBack", message: FAULT },
    },
    {
      name: "a failed installer",
      want: "failed",
      now: { ...BEFORE, bootId: "two", message: "the last upgrade, to v2, failed: no space" },
    },
    {
      name: "an older failure before the reboot",
      want: "waiting",
      before: { ...BEFORE, state: "rolledBack", message: FAULT },
      now: { ...BEFORE, state: "rolledBack", message: FAULT },
    },
    {
      name: "an older failure during a staged installation",
      want: "waiting",
      staged: true,
      before: { ...BEFORE, state: "rolledBack", message: FAULT, cause: "no start" },
      now: { ...BEFORE, message: "in other words", cause: "no start", bootId: "two" },
    },
    {
      name: "a new failure during a staged installation",
      want: "failed",
      staged: true,
      before: { ...BEFORE, state: "rolledBack", message: FAULT, cause: "no start" },
      now: { ...BEFORE, message: "no space", cause: "no space", bootId: "two" },
    },
  ] as Case[]
) {
  Deno.test(`upgradeProgress() returns ${want} for ${name}`, () => {
    assert.equal(upgradeProgress(before, now, staged).kind, want);
  });
}

Deno.test("upgradeProgress() says that a machine does not run from its disk yet", () => {
  const started = { ...BEFORE, version: "", slot: "" };
  const text = "the machine has not booted from its disk yet";
  assert.deepEqual(upgradeProgress(started, started, false), { kind: "waiting", text });
});
