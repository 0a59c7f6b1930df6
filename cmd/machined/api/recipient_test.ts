import assert from "node:assert/strict";
import { EXPECTED_NODE_HEADER } from "$lib/access/mod.ts";
import { recipientFault } from "./recipient.ts";

function accepts(nodeName: string, expected: string): boolean {
  const headers = new Headers({ [EXPECTED_NODE_HEADER]: expected });
  return recipientFault(headers, { nodeName, addresses: [], virtualIps: [] }) === undefined;
}

Deno.test("recipientFault() accepts a node's name with or without its domain", () => {
  assert.ok(accepts("w-1.east.example", "w-1.east.example"));
  assert.ok(accepts("w-1.east.example", "w-1"));
});

Deno.test("recipientFault() refuses a name that is only similar", () => {
  assert.ok(!accepts("w-10", "w-1"));
  assert.ok(!accepts("w-1", "w-10"));
  assert.ok(!accepts("w-1.east.example", "w-1.west.example"));
});
