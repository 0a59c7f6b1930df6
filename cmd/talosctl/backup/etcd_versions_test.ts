import assert from "node:assert/strict";
import { oldestNodes, refuseOldEtcd } from "./etcd_versions.ts";

const MIXED = new Map([["a", "etcd:v3.7.1"], ["b", "etcd:3.6.17-0"], ["c", "etcd:v3.6.8"]]);

Deno.test("oldestNodes() returns the nodes with the lowest minor version", () => {
  assert.deepEqual(oldestNodes(MIXED), ["b", "c"]);
  assert.deepEqual(oldestNodes(new Map([["a", "etcd:latest"]])), ["a"]);
});

Deno.test("refuseOldEtcd() names every node whose etcd is older than the backup", () => {
  refuseOldEtcd(MIXED, { what: "a.db", version: "3.6" });
  assert.throws(
    () => refuseOldEtcd(MIXED, { what: "a.db", version: "3.7" }),
    /erased\n {2}b: a\.db requires etcd 3\.7.*\n {2}c: .*under cluster\.etcd$/,
  );
});
