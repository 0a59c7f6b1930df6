import assert from "node:assert/strict";
import { claimedNames, memberNames } from "./member_names.ts";

function claims(name: string, address: string, year = 2026) {
  const addresses = [{ type: "ExternalIP", address: "192.0.2.1" }, { type: "InternalIP", address }];
  const metadata = { name, creationTimestamp: `${year}-01-01T00:00:00Z` };
  return claimedNames({ apiVersion: "v1", kind: "Node", metadata, status: { addresses } });
}

Deno.test("memberNames() gives a Node its full and its short name", () => {
  assert.deepEqual(memberNames([...claims("w1.lan", "10.0.0.7"), ...claims("w2", "no address")]), [
    { name: "w1.lan", address: "10.0.0.7" },
    { name: "w1", address: "10.0.0.7" },
  ]);
});

Deno.test("memberNames() does not let a new Node take the name of an older one", () => {
  const later = [...claims("w1", "10.0.0.8", 2027), ...claims("w1.evil", "10.0.0.8", 2027)];
  const names = memberNames([...later, ...claims("w1.lan", "10.0.0.7")]);
  assert.deepEqual(names.filter(({ name }) => name === "w1"), [{
    name: "w1",
    address: "10.0.0.7",
  }]);
});
