import assert from "node:assert/strict";
import { EtcdClient, hasReplaced } from "$lib/etcd/mod.ts";
import { type RunningMember, TestEtcd, testsWith } from "$lib/etcd/testing.ts";
import { ClusterRecord, type KnownCluster } from "./cluster_record.ts";
import { findReplacement, observeCluster, replacedProblem } from "./replacement.ts";
import { restoreMember, takeSnapshot } from "./testing.ts";

Deno.test("hasReplaced() orders restores, so that two clusters never replace each other", () => {
  const original = { id: "1", restoreRevision: 0, replaced: [] };
  const first = { id: "2", restoreRevision: 10, replaced: ["1", "3"] };
  const second = { id: "3", restoreRevision: 20, replaced: ["1", "2"] };
  const fromOldBackup = { id: "4", restoreRevision: 30, replaced: ["1"] };
  const foreign = { id: "9", restoreRevision: 40, replaced: ["8"] };
  const all = [original, first, second, fromOldBackup, foreign];
  const pairs = all.flatMap((a) =>
    all.filter((b) => hasReplaced(a, b)).map((b) => `${a.id}>${b.id}`)
  );
  assert.deepEqual(pairs, ["2>1", "3>1", "3>2", "4>1", "4>2", "4>3"]);
});

testsWith("etcd", "etcdutl")("findReplacement() believes only a restored peer", async (test) => {
  await using cluster = await TestEtcd.make();
  const old = await cluster.start({ name: "old" });
  await cluster.healthy(old);
  const access = {
    local: async () => cluster.client(old),
    at: async (endpoints: readonly string[]) =>
      new EtcdClient({ endpoints, ca: cluster.ca.crt, client: cluster.leaf }),
  };
  const own = await observeCluster(access, AbortSignal.timeout(60_000));
  const backup = await takeSnapshot(cluster, old);
  const restored = await restoreMember(cluster, "restored", backup);
  const state = { read: async () => undefined, write: async () => {} };
  const clusterRecord = new ClusterRecord(`${cluster.directory}/old`, state);
  const find = (limitMs = 60_000) =>
    findReplacement({ access, clusterRecord }, AbortSignal.timeout(limitMs));
  const withPeers = (members: readonly RunningMember[], known: KnownCluster = own) => {
    const peers = members.map(({ name, clientUrl }) => ({ name, clientUrls: [clientUrl] }));
    return clusterRecord.save({ ...known, peers });
  };

  await test.step("a restore on a machine that is no peer stops nothing", async () => {
    await withPeers([old]);
    assert.equal(await find(), undefined);
  });

  await test.step("a peer that has replaced another cluster stops nothing", async () => {
    await withPeers([restored], { ...own, id: "1" });
    assert.equal(await find(), undefined);
  });

  await test.step("a server with a certificate of another CA stops nothing", async () => {
    await using foreign = await TestEtcd.make();
    await withPeers([await restoreMember(foreign, "liar", backup)]);
    assert.equal(await find(), undefined);
  });

  await test.step("a silent peer delays the answer only until the limit", async () => {
    await withPeers([restored]);
    restored.freeze();
    assert.equal(await find(300), undefined);
    restored.thaw();
  });

  await test.step("a restored peer is found beside a silent one, and is remembered", async () => {
    await withPeers([old, restored]);
    old.freeze();
    assert.equal((await find())?.peer, "restored");
    old.thaw();
    await restored.stop();
    const problem = replacedProblem("old", (await find())!);
    assert.deepEqual([problem.code, problem.subject], ["etcd.replaced", "old"]);
    assert.match(problem.detail, /^etcd was restored on restored/);
  });
});
