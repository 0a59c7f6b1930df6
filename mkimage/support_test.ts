import assert from "node:assert/strict";
import { shippedSeries, supportFault } from "./support.ts";

/** A fixed day, because no test may start to fail as time passes. */
const CHECKED_ON = "2026-12-30";

Deno.test("shippedSeries() all have a row, and had support when the table was checked", async () => {
  for (const name of await shippedSeries()) assert.equal(supportFault(name, CHECKED_ON), undefined);
});

Deno.test("supportFault() refuses a series from the day after its support", () => {
  assert.equal(supportFault("containerd 2.2", "2026-11-06"), undefined);
  assert.match(supportFault("containerd 2.2", "2026-11-07")!, /its support ended on 2026-11-06/);
});

Deno.test("supportFault() says when a date is an estimate, or is missing", () => {
  assert.match(supportFault("Go 1.26", "2030-01-01")!, /release of 1\.28, which we expected by/);
  assert.match(supportFault("Go 1.1", CHECKED_ON)!, /it has no support end date/);
});
