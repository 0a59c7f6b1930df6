import assert from "node:assert/strict";
import { changesBefore } from "./changes.ts";
import type { NodeReport } from "./evidence.ts";

function isSuspected(field: string, code: string): boolean {
  const report = { node: "a", answer: { changes: [{ kind: "configuration", fields: [field] }] } };
  return changesBefore(report as unknown as NodeReport, code, 0).length > 0;
}

Deno.test("changesBefore() blames a new installer image only for problems with installing it", () => {
  assert.equal(isSuspected("machine.install.image", "endpoint.unreachable"), false);
  assert.equal(isSuspected("machine.install.image", "etcd.noQuorum"), false);
  assert.equal(isSuspected("machine.install.image", "boot.failed"), true);
  assert.equal(isSuspected("machine.install.extraKernelArgs", "endpoint.unreachable"), true);
});
