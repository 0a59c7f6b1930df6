import assert from "node:assert/strict";
import { pollUntil } from "$lib/clock/mod.ts";
import {
  checkHealth,
  deleteKey,
  EtcdError,
  readKey,
  readLocalKeys,
  removeMember,
  snapshot,
  untilChanged,
  withMutex,
  writeKey,
} from "./mod.ts";
import { TestEtcd, testsWith } from "./testing.ts";

const testWithEtcd = testsWith("etcd");

testWithEtcd(
  "readKey() returns the value of writeKey(), and untilChanged() resolves when it is deleted",
  async () => {
    await using cluster = await TestEtcd.make();
    const member = await cluster.start({ name: "a" });
    await cluster.healthy(member);
    using etcd = cluster.client(member);
    assert.equal((await readKey(etcd, "initialized")).value, undefined);
    await writeKey(etcd, "initialized", "true");
    const { value, revision } = await readKey(etcd, "initialized");
    assert.equal(value, "true");
    const signal = AbortSignal.timeout(30_000);
    const changed = untilChanged(etcd, "initialized", { revision, signal });
    await deleteKey(etcd, "initialized");
    await changed;
    assert.equal(signal.aborted, false);
    assert.equal((await readKey(etcd, "initialized")).value, undefined);
  },
);

testWithEtcd("EtcdClient reports the error of etcd, or that no member is reachable", async () => {
  await using cluster = await TestEtcd.make();
  const member = await cluster.start({ name: "a" });
  await cluster.healthy(member);
  using etcd = cluster.client(member);
  await assert.rejects(removeMember(etcd, "12345"), (error) => {
    assert.ok(error instanceof EtcdError);
    assert.match(error.message, /Cannot call etcd cluster\/member\/remove: .*member not found/);
    return true;
  });
  await member.stop();
  await assert.rejects(checkHealth(etcd, { timeoutMs: 5_000 }), /Cannot reach "https:\/\/127/);
});

testWithEtcd(
  "withMutex() runs callers one after the other, also when a holder fails, and times out after waitMs",
  async () => {
    await using cluster = await TestEtcd.make();
    const member = await cluster.start({ name: "a" });
    await cluster.healthy(member);
    const name = "talos:v1:testMutex";
    let inside = 0;
    let most = 0;
    const turns: number[] = [];
    const work = async (turn: number) => {
      inside++;
      most = Math.max(most, inside);
      await new Promise((resolve) => setTimeout(resolve, 20));
      turns.push(turn);
      inside--;
      if (turn === 2) throw new Error("the third fails");
    };
    const clients = Array.from({ length: 6 }, () => cluster.client(member));
    const results = await Promise.allSettled(
      clients.map((etcd, turn) => withMutex(etcd, { name }, () => work(turn))),
    );
    assert.equal(most, 1);
    assert.deepEqual(turns.toSorted(), [0, 1, 2, 3, 4, 5]);
    assert.equal(results.filter(({ status }) => status === "rejected").length, 1);
    const [first, second] = clients;
    assert.ok(first && second);
    await withMutex(first, { name }, async () => {
      const late = withMutex(second, { name, waitMs: 300 }, () => Promise.resolve());
      await assert.rejects(
        late,
        /Cannot lock "talos:v1:testMutex": still held by another client after 0.3 s/,
      );
      // `waitMs` limits the total wait, not the wait at each endpoint.
      using tenEndpoints = cluster.client(...new Array<typeof member>(10).fill(member));
      const begunMs = performance.now();
      await assert.rejects(
        withMutex(tenEndpoints, { name, waitMs: 2_000 }, () => Promise.resolve()),
      );
      assert.ok(performance.now() - begunMs < 15_000);
    });
    await withMutex(second, { name }, () => Promise.resolve());
    for (const client of clients) client[Symbol.dispose]();
  },
);

testWithEtcd("withMutex() aborts the work when the lease expires", async () => {
  await using cluster = await TestEtcd.make();
  const member = await cluster.start({ name: "a" });
  await cluster.healthy(member);
  using etcd = cluster.client(member);
  await withMutex(etcd, { name: "m", ttlSeconds: 6 }, async (signal) => {
    await member.stop();
    await new Promise<void>((resolve) => signal.addEventListener("abort", () => resolve()));
    assert.match(String(signal.reason), /lock's lease has expired/);
  });
});

testWithEtcd("withMutex() stops waiting when the waiter's lease is gone", async () => {
  await using cluster = await TestEtcd.make();
  const member = await cluster.start({ name: "a" });
  await cluster.healthy(member);
  using etcd = cluster.client(member);
  const leases = async () =>
    (await etcd.call<{ leases: { ID: string }[] }>("lease/leases", {})).leases.map(({ ID }) => ID);
  await withMutex(etcd, { name: "m" }, async () => {
    const [own] = await leases();
    const options = { name: "m", ttlSeconds: 3, waitMs: 20_000 };
    const waiting = withMutex(etcd, options, () => Promise.resolve());
    const countKeys = async () => (await readLocalKeys(etcd, "m/")).values.size;
    await pollUntil(async () => await countKeys() === 2, { pauseMs: 20 });
    await etcd.call("lease/revoke", { ID: (await leases()).find((id) => id !== own) });
    const startMs = performance.now();
    await assert.rejects(waiting, /lock's lease has expired/);
    assert.ok(performance.now() - startMs < 10_000);
  });
});

testWithEtcd("snapshot() yields a whole database with its checksum", async () => {
  await using cluster = await TestEtcd.make();
  const member = await cluster.start({ name: "a" });
  await cluster.healthy(member);
  using etcd = cluster.client(member);
  await writeKey(etcd, "big", "x".repeat(300_000));
  const bytes = await new Blob(await Array.fromAsync(snapshot(etcd))).bytes();
  const sum = bytes.subarray(bytes.length - 32);
  const digest = await crypto.subtle.digest("SHA-256", bytes.subarray(0, bytes.length - 32));
  assert.equal(sum.toHex(), new Uint8Array(digest).toHex());
  assert.ok(bytes.length > 300_000);
});

testWithEtcd("withMutex() aborts its holder before etcd expires the lease", async () => {
  await using cluster = await TestEtcd.make();
  const member = await cluster.start({ name: "a" });
  await cluster.healthy(member);
  using etcd = cluster.client(member);
  const ttlSeconds = 12;
  const held = withMutex(etcd, { name: "held", ttlSeconds }, async (lost) => {
    // The lease is renewed after four seconds. After that the member does not respond.
    await new Promise((resolve) => setTimeout(resolve, 6_000));
    member.freeze();
    const frozenMs = performance.now();
    await new Promise((resolve) => lost.addEventListener("abort", resolve, { once: true }));
    return (performance.now() - frozenMs) / 1_000;
  });
  await new Promise((resolve) => setTimeout(resolve, 2_000));
  const seconds = await held;
  assert.ok(seconds > 6 && seconds < ttlSeconds, `aborted after ${seconds.toFixed(2)} s`);
});
