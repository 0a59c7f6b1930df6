import assert from "node:assert/strict";
import { retryUntilAccepted, TestEtcd, testsWith } from "$lib/etcd/testing.ts";
import { acquireUpgradeLock, checkQuorum, sizeFault } from "./quorum.ts";

const testWithEtcd = testsWith("etcd");
const signal = AbortSignal.timeout(600_000);

for (
  const [count, preserve, fault] of [
    [1, false, /^this node is the only etcd member/],
    [2, false, /^etcd has only two members/],
    [3, false, undefined],
    [1, true, undefined],
    [2, true, undefined],
  ] as const
) {
  const verb = fault ? "refuses" : "allows";
  Deno.test(`sizeFault() ${verb} ${count} members, preserve ${preserve}`, () => {
    const found = sizeFault(count, preserve);
    if (fault) assert.match(found ?? "", fault);
    else assert.equal(found, undefined);
  });
}

testWithEtcd(
  "checkQuorum() checks each member, and names the one that does not respond",
  async () => {
    await using cluster = await TestEtcd.make();
    const member = await cluster.start({ name: "a" });
    await cluster.healthy(member);
    using etcd = cluster.client(member);
    const at = () => Promise.resolve(cluster.client(member));
    await assert.rejects(
      checkQuorum(etcd, { at, preserve: false }, signal),
      /is the only etcd member/,
    );
    await checkQuorum(etcd, { at, preserve: true }, signal);
    const nowhere = () => Promise.resolve(cluster.client({ clientUrl: "https://127.0.0.1:1" }));
    await assert.rejects(
      checkQuorum(etcd, { at: nowhere, preserve: true }, signal),
      /etcd member \d+ is unhealthy, and an upgrade requires every member to be healthy: /,
    );
  },
);

testWithEtcd(
  "acquireUpgradeLock() allows one holder at a time, and releases the lock when the check fails",
  async () => {
    await using cluster = await TestEtcd.make();
    const member = await cluster.start({ name: "a" });
    await cluster.healthy(member);
    using etcd = cluster.client(member);
    const nothing = () => Promise.resolve();
    const lock = await retryUntilAccepted(() =>
      acquireUpgradeLock(etcd, nothing, { signal, waitMs: 60_000 })
    );
    await assert.rejects(
      acquireUpgradeLock(etcd, nothing, { signal, waitMs: 300 }),
      /^Error: failed to acquire upgrade lock: .*still held by another client after 0\.3 s/,
    );
    lock.release();
    const refusal = () => Promise.reject(new Error("too few members"));
    await assert.rejects(acquireUpgradeLock(etcd, refusal, { signal, waitMs: 60_000 }), {
      message: "too few members",
    });
    (await acquireUpgradeLock(etcd, nothing, { signal, waitMs: 60_000 })).release();
  },
);
