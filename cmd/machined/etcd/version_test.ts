// @size ci
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { IMPLICIT_ETCD_IMAGE, NEWER_ETCD_IMAGE } from "$lib/config/mod.ts";
import { listMembers, memberStatus, readKey, writeKey } from "$lib/etcd/mod.ts";
import { type RunningMember, TestEtcd, testsWith } from "$lib/etcd/testing.ts";
import { problemIn } from "$lib/problems/mod.ts";
import { DataDirectory } from "./data.ts";
import { prepareMember } from "./member.ts";
import { restoreMember, takeSnapshot } from "./testing.ts";

const testWithBoth = testsWith("etcd@3.6", "etcd@3.7");
const LINE = `set "image: ${NEWER_ETCD_IMAGE}" under cluster.etcd`;

/** Starts a member, and waits until its data has this storage version. */
async function start(cluster: TestEtcd, name: string, version: string): Promise<RunningMember> {
  const member = await cluster.start({ name, version });
  await cluster.healthy(member);
  using etcd = cluster.client(member);
  const data = new DataDirectory(`${cluster.directory}/${name}`);
  const signal = AbortSignal.timeout(60_000);
  while (await data.storageVersion() !== version) {
    await systemClock.sleep(100, signal);
    signal.throwIfAborted();
  }
  assert.equal((await memberStatus(etcd)).storageVersion, `${version}.0`);
  return member;
}

/** Prepares the member `name` on a node with this image, next to the running member `other`. */
function prepare(cluster: TestEtcd, name: string, image: string, other: RunningMember) {
  return prepareMember({
    identity: { name, address: "127.0.0.9" },
    image,
    data: new DataDirectory(`${cluster.directory}/${name}`),
    access: {
      others: async () => [other.clientUrl],
      at: async () => cluster.client(other),
      endpointAnswers: async () => true,
    },
    newCluster: "never",
    wasMember: false,
    clock: systemClock,
    log: () => {},
    findCluster: async () => undefined,
    countPreceding: async () => 0,
  }, AbortSignal.timeout(60_000));
}

function isTooOld(error: unknown): boolean {
  const problem = problemIn(error);
  return problem?.code === "etcd.versionTooOld" && problem.detail.endsWith(LINE);
}

testWithBoth("prepareMember() adds a member to a 3.7 cluster only if it runs 3.7", async () => {
  await using cluster = await TestEtcd.make();
  const first = await start(cluster, "a", "3.7");
  using etcd = cluster.client(first);
  await assert.rejects(prepare(cluster, "b", IMPLICIT_ETCD_IMAGE, first), isTooOld);
  assert.equal((await listMembers(etcd)).length, 1);
  await prepare(cluster, "b", NEWER_ETCD_IMAGE, first);
  assert.equal((await listMembers(etcd)).length, 2);
});

testWithBoth("prepareMember() refuses 3.6 once an upgrade has converted the data", async () => {
  await using cluster = await TestEtcd.make();
  const old = await start(cluster, "a", "3.6");
  await old.stop();
  await prepare(cluster, "a", IMPLICIT_ETCD_IMAGE, old);
  await prepare(cluster, "a", NEWER_ETCD_IMAGE, old);
  await (await start(cluster, "a", "3.7")).stop();
  await assert.rejects(prepare(cluster, "a", IMPLICIT_ETCD_IMAGE, old), isTooOld);
});

for (const from of ["3.6", "3.7"]) {
  testWithBoth(`restoreSnapshot() restores a snapshot from etcd ${from} with 3.7`, async () => {
    await using cluster = await TestEtcd.make();
    const original = await start(cluster, "a", from);
    using etcd = cluster.client(original);
    await writeKey(etcd, "/kept", "value");
    const bytes = await takeSnapshot(cluster, original);
    using restored = cluster.client(await restoreMember(cluster, "b", bytes, { version: "3.7" }));
    assert.equal((await readKey(restored, "/kept")).value, "value");
  });
}

testWithBoth("restoreSnapshot() with 3.6 refuses a 3.7 snapshot and writes nothing", async () => {
  await using cluster = await TestEtcd.make();
  const bytes = await takeSnapshot(cluster, await start(cluster, "a", "3.7"));
  await assert.rejects(restoreMember(cluster, "b", bytes, { version: "3.6" }), {
    message: `the snapshot requires etcd 3.7, but the configuration selects 3.6; ${LINE}`,
  });
  await assert.rejects(Deno.stat(`${cluster.directory}/b`), Deno.errors.NotFound);
});
