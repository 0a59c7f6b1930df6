import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { type EtcdClient, writeKey } from "$lib/etcd/mod.ts";
import { TestEtcd, testsWith } from "$lib/etcd/testing.ts";
import { type MemberDatabase, nextStep, SpaceRepair, type SpaceStep } from "./space.ts";

const testWithEtcd = testsWith("etcd");
const GIB = 2 ** 30;
const DATABASE: MemberDatabase = {
  memberId: "1",
  memberName: "a",
  sizeBytes: 2 * GIB,
  usedBytes: GIB,
  quotaBytes: 2 * GIB,
};
const SMALL = { ...DATABASE, sizeBytes: GIB };

function stepOf(own: MemberDatabase, others: readonly MemberDatabase[], freeGib = 10): SpaceStep {
  const databases = [own, ...others].toSorted((a, b) => a.memberName < b.memberName ? -1 : 1);
  return nextStep({ databases, ownId: own.memberId, availableBytes: freeGib * GIB });
}

function obstacleOf(step: SpaceStep): string {
  return typeof step === "object" ? step.obstacle : step;
}

Deno.test("nextStep() defragments one member after the other, and then disarms the alarm", () => {
  const b = { ...DATABASE, memberId: "2", memberName: "b" };
  assert.equal(stepOf(DATABASE, [b]), "defragment");
  assert.equal(obstacleOf(stepOf(b, [DATABASE])), "a has to defragment its database first");
  assert.equal(stepOf(b, [SMALL]), "defragment");
  assert.equal(stepOf(SMALL, [{ ...b, sizeBytes: GIB }]), "disarm");
});

Deno.test("nextStep() does not defragment without disk space, or if the data itself is too large", () => {
  for (const freeGib of [1, 0.5]) {
    const obstacle = obstacleOf(stepOf(DATABASE, [], freeGib));
    assert.match(obstacle, /needs 1280 MiB of free space on \/var/);
  }
  const large = { ...DATABASE, usedBytes: 1.9 * GIB };
  assert.match(
    obstacleOf(stepOf(large, [])),
    /takes up 1946 MiB of the 2048 MiB quota: delete objects/,
  );
});

/** A member whose data needs its whole quota. Adds the method of each call to `calls`. */
function overfull(calls: string[]): EtcdClient {
  const responses: Readonly<Record<string, unknown>> = {
    "maintenance/status": {
      header: { member_id: "1" },
      errors: ["memberID:1 alarm:NOSPACE "],
      dbSize: String(2 * GIB),
      dbSizeInUse: String(2 * GIB),
    },
    "kv/range": { header: { revision: "9" } },
    "cluster/member/list": { members: [{ ID: "1", name: "a" }] },
  };
  return {
    call(method: string) {
      calls.push(method);
      return Promise.resolve(responses[method] ?? {});
    },
    [Symbol.dispose]() {},
  } as unknown as EtcdClient;
}

Deno.test("SpaceRepair compacts only once during repeated health checks", async () => {
  const calls: string[] = [];
  const member = () => Promise.resolve(overfull(calls));
  const repair = new SpaceRepair({
    access: { local: member, at: member },
    extraArgs: () => ({}),
    availableBytes: () => 10 * GIB,
  });
  const signal = AbortSignal.timeout(60_000);
  const count = (method: string) => calls.filter((one) => one === method).length;
  while (count("cluster/member/list") < 3) {
    signal.throwIfAborted();
    assert.match(
      (await repair.check(signal))?.detail ?? "",
      /^etcd is rejecting writes .*alarm NOSPACE/,
    );
    await systemClock.sleep(1);
  }
  assert.equal(count("kv/compaction"), 1);
});

testWithEtcd("SpaceRepair makes etcd writable again after its database was full", async () => {
  await using cluster = await TestEtcd.make();
  const quota = String(16 * 2 ** 20);
  const flags = [`--quota-backend-bytes=${quota}`];
  const member = await cluster.start({ name: "a", flags });
  await cluster.healthy(member);
  using etcd = cluster.client(member);
  const text = "x".repeat(2 ** 20);
  await assert.rejects(async () => {
    for (let count = 0; count < 100; count++) await writeKey(etcd, "big", text);
  }, /database space exceeded/);
  const repair = new SpaceRepair({
    access: {
      local: () => Promise.resolve(cluster.client(member)),
      at: (urls) => Promise.resolve(cluster.client(...urls.map((clientUrl) => ({ clientUrl })))),
    },
    extraArgs: () => ({ "quota-backend-bytes": quota }),
    availableBytes: () => GIB,
  });
  const signal = AbortSignal.timeout(60_000);
  const problem = await repair.check(signal);
  assert.equal(problem?.code, "etcd.databaseFull");
  assert.match(problem.detail, /^etcd is rejecting writes .*alarm NOSPACE/);
  while (await repair.check(signal) !== undefined) await systemClock.sleep(100, signal);
  for (let count = 0; count < 5; count++) await writeKey(etcd, "big", text);
});
