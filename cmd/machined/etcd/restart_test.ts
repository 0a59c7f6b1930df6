import assert from "node:assert/strict";
import { isOutdated } from "./service.ts";

Deno.test("isOutdated() is true for another name, a replaced address or another environment", () => {
  const started = { name: "a", address: "10.0.0.1", env: {} };
  const after = (hostname: string, addresses: string[], env = {}) =>
    isOutdated(started, { hostname, addresses }, env);
  assert.ok(after("b", ["10.0.0.1"]));
  assert.ok(after("a", ["10.0.0.2"]));
  assert.ok(after("a", ["10.0.0.1"], { GOGC: "50" }));
  assert.ok(!after("a", ["10.0.0.2", "10.0.0.1"]), "an additional address");
  assert.ok(!after("(none)", []), "a lease has ended");
});
