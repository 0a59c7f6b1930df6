import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { Code } from "@connectrpc/connect";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { addMember, listMembers } from "$lib/etcd/mod.ts";
import { TestEtcd, testsWith } from "$lib/etcd/testing.ts";
import { putControlPlane } from "../testing.ts";
import { ETCD_SECRETS, EtcdSecrets, ROOT_ETCD, RootSecrets } from "$lib/resources/mod.ts";
import { EtcdAccess } from "../etcd/access.ts";
import { DataDirectory, SnapshotFile } from "../etcd/data.ts";
import { etcdApi } from "./etcd.ts";
import { assertRpcError, clientOf } from "./testing.ts";

const testWithEtcd = testsWith("etcd");

/** Starts a real etcd member and returns the etcd API of its control plane node. */
async function setUp(options: { worker?: boolean } = {}) {
  const cluster = await TestEtcd.make();
  const member = await cluster.start({ name: "a" });
  await cluster.healthy(member);
  const state = new ControllerHarness([]);
  await putControlPlane(state);
  await state.put(RootSecrets, ROOT_ETCD, { etcdCA: cluster.ca });
  await state.put(EtcdSecrets, ETCD_SECRETS, { etcdPeer: cluster.leaf });
  const stopped: string[] = [];
  const bootstrap = { requested: true };
  const data = new DataDirectory(`${cluster.directory}/a`);
  const snapshotFile = new SnapshotFile(`${cluster.directory}/snapshot`);
  const handlers = etcdApi({
    access: new EtcdAccess({
      state: state.state,
      addresses: () => [],
      localUrl: member.clientUrl,
    }),
    data,
    snapshotFile,
    disk: {
      data,
      whileStopped: () => Promise.reject(new Error("the disk was read")),
      run: () => Promise.resolve(),
    },
    services: {
      async stop(id) {
        stopped.push(id);
        await member.stop();
      },
    },
    handOver: async () => new DisposableStack(),
    bootstrap,
    hostname: () => "a",
    isControlPlane: () => !options.worker,
  });
  return {
    cluster,
    member,
    client: clientOf(handlers),
    data,
    snapshotFile,
    stopped,
    bootstrap,
    async [Symbol.asyncDispose]() {
      await state[Symbol.asyncDispose]();
      await cluster[Symbol.asyncDispose]();
    },
  };
}

testWithEtcd(
  "etcdApi() lists a single member, and refuses to remove an unknown one or to forfeit leadership",
  async () => {
    await using node = await setUp();
    const { client } = node;
    assert.deepEqual((await client.etcdMemberList({ queryLocal: true })).messages[0]?.members, [
      "a",
    ]);
    assert.deepEqual((await client.etcdMemberList({})).messages[0]?.members, ["a"]);
    const status = (await client.etcdStatus({})).messages[0]?.memberStatus;
    assert.equal(status?.leader, status?.memberId);
    assert.equal(status?.isLearner, false);
    await assertRpcError(
      client.etcdRemoveMember({ member: "b" }),
      Code.NotFound,
      /Cannot find etcd member "b"/,
    );
    await assertRpcError(
      client.etcdForfeitLeadership({}),
      Code.Unavailable,
      /there is no other voting member/,
    );
  },
);

testWithEtcd("etcdApi() names the unhealthy members only on request", async () => {
  await using node = await setUp();
  using etcd = node.cluster.client(node.member);
  const { member } = await addMember(etcd, "https://127.0.0.1:1", { learner: true });
  const unhealthy = async (checkHealth: boolean) =>
    (await node.client.etcdMemberList({ queryLocal: true, checkHealth })).messages[0]?.unhealthy;
  assert.deepEqual(await unhealthy(true), [BigInt(member.id)]);
  assert.deepEqual(await unhealthy(false), []);
});

testWithEtcd("etcdApi() does not let the last member leave", async () => {
  await using node = await setUp();
  await assertRpcError(
    node.client.etcdLeaveCluster({}),
    Code.FailedPrecondition,
    /"a" is its only member/,
  );
  assert.deepEqual(node.stopped, []);
  assert.equal(await node.data.holdsMember(), true);
});

testWithEtcd("etcdApi() leaves the cluster and removes the local data", async () => {
  await using node = await setUp();
  const { client, cluster, member, bootstrap } = node;
  const other = await cluster.join("b", [member]);
  await client.etcdLeaveCluster({});
  assert.deepEqual(node.stopped, ["etcd"]);
  assert.equal(await node.data.holdsMember(), false);
  assert.equal(bootstrap.requested, false);
  await cluster.healthy(other);
  using etcd = cluster.client(other);
  assert.deepEqual((await listMembers(etcd)).map(({ name }) => name), ["b"]);
});

testWithEtcd("etcdApi() downloads and uploads a snapshot", async () => {
  await using node = await setUp();
  const parts: Uint8Array<ArrayBuffer>[] = [];
  for await (const { bytes } of node.client.etcdSnapshot({})) parts.push(new Uint8Array(bytes));
  const bytes = await new Blob(parts).bytes();
  const sum = createHash("sha256").update(bytes.subarray(0, -32)).digest();
  assert.deepEqual(Uint8Array.from(sum), bytes.slice(-32));
  await node.client.etcdRecover((async function* () {
    for (const part of parts) yield { bytes: part };
  })());
  assert.deepEqual(await Deno.readFile(node.snapshotFile.path), bytes);
});

testWithEtcd("etcdApi() on a worker refers to the control planes", async () => {
  await using node = await setUp({ worker: true });
  const { client } = node;
  for (const call of [() => client.etcdMemberList({}), () => client.etcdLeaveCluster({})]) {
    await assertRpcError(call(), Code.FailedPrecondition, /select a control plane node/);
  }
});

testWithEtcd("etcdApi() on a node without a member explains what is missing", async () => {
  await using node = await setUp();
  await node.member.stop();
  await assertRpcError(node.client.etcdStatus({}), Code.Unavailable, /Cannot reach/);
  await node.data.wipe();
  await assertRpcError(
    node.client.etcdStatus({}),
    Code.FailedPrecondition,
    /waiting to be bootstrapped/,
  );
  await assertRpcError(
    node.client.etcdRecover((async function* () {})()),
    Code.InvalidArgument,
    /the snapshot: it is empty/,
  );
});

testWithEtcd("etcdApi() shows member details, disarms alarms and defragments", async () => {
  await using node = await setUp();
  const { client } = node;
  const [member] = (await client.etcdMemberList({})).messages[0]!.details;
  assert.deepEqual([member?.hostname, member?.clientUrls], ["a", [node.member.clientUrl]]);
  using etcd = node.cluster.client(node.member);
  const alarm = { action: "ACTIVATE", memberID: String(member!.id), alarm: "NOSPACE" };
  await etcd.call("maintenance/alarm", alarm);
  const alarms = async (method: "etcdAlarmList" | "etcdAlarmDisarm") =>
    (await client[method]({})).messages[0]?.memberAlarms.map((one) => [one.memberId, one.alarm]);
  assert.deepEqual(await alarms("etcdAlarmList"), [[member!.id, 1]]);
  await client.etcdDefragment({});
  assert.deepEqual(await alarms("etcdAlarmDisarm"), [[member!.id, 1]]);
  assert.deepEqual(await alarms("etcdAlarmList"), []);
  await assertRpcError(client.etcdRemoveMemberByID({ memberId: 255n }), Code.NotFound, /member ff/);
});
