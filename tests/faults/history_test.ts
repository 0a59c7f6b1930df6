import assert from "node:assert/strict";
import { lossFault, orderFault } from "./history.ts";

const A = { name: "a", node: "one", revision: 12, after: 10 };
const B = { name: "b", node: "two", revision: 11, after: 10 };

Deno.test("orderFault() accepts concurrent writes in any order", () => {
  assert.equal(orderFault([A, B]), undefined);
});

Deno.test("orderFault() reports a revision that goes back or is used twice", () => {
  assert.match(orderFault([A, { ...B, after: 12 }])!, /b got revision 11 from two, after .* 12/);
  assert.match(orderFault([A, { ...B, revision: 12 }])!, /and so did a from one/);
});

Deno.test("lossFault() reports missing and changed objects, but not additional ones", () => {
  assert.equal(lossFault([A], new Map([["a", 12], ["b", 11]])), undefined);
  assert.match(lossFault([A, B], new Map([["a", 12]]))!, /^1 of 2 .* first b/);
  assert.match(lossFault([A, B], new Map([["a", 13], ["b", 11]]))!, /^1 of 2 .* first a/);
});
