import assert from "node:assert/strict";
import { listMembers } from "$lib/etcd/mod.ts";
import { TestEtcd, testsWith } from "$lib/etcd/testing.ts";
import { reportAddress } from "./member.ts";

const testWithEtcd = testsWith("etcd");

testWithEtcd(
  "reportAddress() replaces a peer URL whose address the machine no longer has",
  async () => {
    await using cluster = await TestEtcd.make();
    const member = await cluster.start({ name: "a" });
    await cluster.healthy(member);
    using etcd = cluster.client(member);
    const urls = async () => (await listMembers(etcd)).flatMap(({ peerUrls }) => peerUrls);
    const signal = AbortSignal.timeout(60_000);
    await reportAddress(etcd, ["10.5.0.7"], signal);
    assert.deepEqual(await urls(), ["https://10.5.0.7:2380"]);
    // The peer URL stays while the machine has its address, even if that is no longer the first
    // one.
    await reportAddress(etcd, ["10.5.0.8", "10.5.0.7"], signal);
    assert.deepEqual(await urls(), ["https://10.5.0.7:2380"]);
  },
);
