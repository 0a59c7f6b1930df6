import assert from "node:assert/strict";
import { compareVersions } from "./kubernetes.ts";

Deno.test("compareVersions() compares numbers, with and without a v", () => {
  const sorted = ["1.35.12", "v1.36", "1.9.0", "v1.35.4"].sort(compareVersions);
  assert.deepEqual(sorted, ["1.9.0", "v1.35.4", "1.35.12", "v1.36"]);
  assert.equal(compareVersions("v1.35.4", "1.35.4"), 0);
});
