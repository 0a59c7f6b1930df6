import assert from "node:assert/strict";
import { judgeEtcdChange } from "./etcd_version.ts";

Deno.test("judgeEtcdChange() allows an upgrade only without a trial, and no downgrade", () => {
  assert.match(JSON.stringify(judgeEtcdChange("etcd:v3.7.1", "3.6")), /rolled back.*"skipTrial"/);
  const downgrade = JSON.stringify(judgeEtcdChange("etcd:v3.6.17", "3.7"));
  assert.match(downgrade, /Cannot downgrade etcd/);
  assert.doesNotMatch(downgrade, /skipTrial/);
});

Deno.test("judgeEtcdChange() allows a return to the version of the data", () => {
  assert.deepEqual(judgeEtcdChange("etcd:v3.6.17", "3.6"), []);
  assert.deepEqual(judgeEtcdChange("etcd:v3.7.1", "3.7"), []);
});
