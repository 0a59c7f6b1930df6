import assert from "node:assert/strict";
import { buildReason } from "./built_image.ts";

Deno.test("buildReason() returns a reason only for a missing or outdated image", () => {
  assert.equal(buildReason(undefined, 5), "there is none in dist/");
  assert.equal(buildReason(4, 5), "it is older than its sources");
  assert.equal(buildReason(5, 5), undefined);
});
