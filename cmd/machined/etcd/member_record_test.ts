import assert from "node:assert/strict";
import { createCa, renewCa } from "$lib/pki/mod.ts";
import { temporaryDirectory } from "../api/testing.ts";
import { MemberRecord } from "./data.ts";

const now = new Date();
const CAS = await Promise.all(
  [0, 1, 2].map(() => createCa({ kind: "ecdsa-p256", subject: { commonName: "etcd" }, now })),
);
const ca = (index: number) => CAS[index]!.crt;

Deno.test("MemberRecord remembers the membership in a cluster with the same CA", async () => {
  await using dir = await temporaryDirectory();
  const memberRecord = () => new MemberRecord(dir.path, () => true);
  assert.equal(await memberRecord().wasMember(ca(1)), false);
  const first = memberRecord();
  await first.record(ca(1));
  assert.equal(await memberRecord().wasMember(ca(1)), true);
  assert.equal(
    await memberRecord().wasMember(ca(1) + ca(2)),
    true,
    "a CA rotation",
  );
  assert.equal(await memberRecord().wasMember(await renewCa(CAS[1]!, now)), true, "the same key");
  assert.equal(await memberRecord().wasMember(ca(2)), false, "another cluster");
});

Deno.test("MemberRecord writes nothing until STATE is mounted", async () => {
  await using dir = await temporaryDirectory();
  let isMounted = false;
  const memberRecord = new MemberRecord(dir.path, () => isMounted);
  await memberRecord.record(ca(1));
  assert.deepEqual(await Array.fromAsync(Deno.readDir(dir.path)), []);
  isMounted = true;
  await memberRecord.record(ca(1));
  assert.equal(await memberRecord.wasMember(ca(1)), true);
});
