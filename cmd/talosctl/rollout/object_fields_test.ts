import assert from "node:assert/strict";
import { changesText, fieldChanges, removalPatch } from "./object_fields.ts";

Deno.test("changesText() names added, changed and removed fields without their values", () => {
  const before = { data: { a: "old", b: "gone", c: "same" }, list: [1] };
  const after = { data: { a: "new", c: "same" }, list: [1, 2], labels: { constructor: "x" } };
  assert.equal(
    changesText(fieldChanges(before, after)),
    "changed data.a, removed data.b, changed list, added labels.constructor",
  );
});

Deno.test("removalPatch() removes only the added fields that the manifest sets", () => {
  const metadata = { name: "login", labels: { "example.com/a": "1" } };
  const manifest = { apiVersion: "v1", kind: "Secret", metadata, stringData: { a: "1", b: "1" } };
  const before = { metadata: { name: "login" }, data: { a: "MA==" } };
  const after = { metadata, data: { a: "MQ==", b: "MQ==", byHand: "MQ==" } };
  assert.deepEqual(removalPatch(fieldChanges(before, after), manifest), [
    { op: "remove", path: "/metadata/labels/example.com~1a" },
    { op: "remove", path: "/data/b" },
  ]);
});
