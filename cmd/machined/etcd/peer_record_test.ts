import assert from "node:assert/strict";
import { createCa, renewCa } from "$lib/pki/mod.ts";
import { temporaryDirectory } from "../api/testing.ts";
import { PeerRecord } from "./data.ts";

const now = new Date();
const CAS = await Promise.all(
  [0, 1, 2].map(() => createCa({ kind: "ecdsa-p256", subject: { commonName: "etcd" }, now })),
);
const ca = (index: number) => CAS[index]!.crt;

Deno.test("PeerRecord records other members of the same cluster until they are removed", async () => {
  await using dir = await temporaryDirectory();
  const peerRecord = () => new PeerRecord(dir.path, () => true);
  assert.equal(await peerRecord().hadPeers(ca(1)), false);
  const first = peerRecord();
  await first.record(ca(1), false);
  assert.equal(await peerRecord().hadPeers(ca(1)), false);
  await first.record(ca(1), true);
  assert.equal(await peerRecord().hadPeers(ca(1)), true);
  assert.equal(
    await peerRecord().hadPeers(ca(1) + ca(2)),
    true,
    "a CA rotation",
  );
  assert.equal(await peerRecord().hadPeers(await renewCa(CAS[1]!, now)), true, "the same key");
  assert.equal(await peerRecord().hadPeers(ca(2)), false, "another cluster");
  await first.record(ca(1), false);
  assert.equal(await peerRecord().hadPeers(ca(1)), false);
});

Deno.test("PeerRecord writes nothing until STATE is mounted", async () => {
  await using dir = await temporaryDirectory();
  let isMounted = false;
  const peerRecord = new PeerRecord(dir.path, () => isMounted);
  await peerRecord.record(ca(1), true);
  assert.deepEqual(await Array.fromAsync(Deno.readDir(dir.path)), []);
  isMounted = true;
  await peerRecord.record(ca(1), true);
  assert.equal(await peerRecord.hadPeers(ca(1)), true);
});
