// @size ci
import assert from "node:assert/strict";
import {
  checkHealth,
  forfeitLeadership,
  listMembers,
  memberLabel,
  memberNamed,
  memberStatus,
  removeMember,
} from "./mod.ts";
import { retryUntilAccepted, TestEtcd, testsWith } from "./testing.ts";

const testWithEtcd = testsWith("etcd");

const clientsOf = (cluster: TestEtcd) => async (urls: readonly string[]) =>
  cluster.client(...urls.map((clientUrl) => ({ clientUrl })));

testWithEtcd(
  "forfeitLeadership() moves the leader and removeMember() removes a member in a cluster of three",
  async () => {
    await using cluster = await TestEtcd.make();
    const a = await cluster.start({ name: "a" });
    await cluster.healthy(a);
    const b = await cluster.join("b", [a]);
    const c = await cluster.join("c", [a, b]);
    using etcd = cluster.client(a);
    const members = await listMembers(etcd);
    assert.deepEqual(members.map(({ name, learner }) => [name, learner]), [
      ["a", false],
      ["b", false],
      ["c", false],
    ]);
    const at = clientsOf(cluster);
    const next = await forfeitLeadership(etcd, at);
    assert.ok(next === "b" || next === "c");
    assert.equal(await forfeitLeadership(etcd, at), undefined);
    const status = await memberStatus(etcd);
    assert.equal(status.leader, memberNamed(members, next).id);
    assert.equal(status.memberId, memberNamed(members, "a").id);
    assert.ok(status.dbSizeBytes > 0n);
    await retryUntilAccepted(() => removeMember(etcd, memberNamed(members, "c").id));
    // If "c" was the leader, the others elect a new one now.
    const left = await retryUntilAccepted(() => listMembers(etcd));
    assert.deepEqual(left.map(({ name }) => name), ["a", "b"]);
    assert.throws(
      () => memberNamed(members, "z"),
      /Cannot find etcd member "z": the members are a/,
    );
    await c.stop();
    // The first member is unreachable, so the client uses the next one.
    using both = cluster.client({ clientUrl: "https://127.0.0.1:1" }, b);
    await checkHealth(both);
  },
);

testWithEtcd("forfeitLeadership() skips a member that is down", async () => {
  await using cluster = await TestEtcd.make();
  const a = await cluster.start({ name: "a" });
  await cluster.healthy(a);
  const b = await cluster.join("b", [a]);
  await cluster.join("c", [a, b]);
  await b.stop();
  using etcd = cluster.client(a);
  assert.equal(await forfeitLeadership(etcd, clientsOf(cluster)), "c");
  assert.equal((await memberStatus(etcd)).leader, memberNamed(await listMembers(etcd), "c").id);
});

Deno.test("memberNamed() finds a member that has not started by its label and its peer URL", () => {
  const url = "https://10.5.0.4:2380";
  const member = { id: "2", name: "", peerUrls: [url], clientUrls: [], learner: true };
  const members = [{ ...member, id: "1", name: "a", peerUrls: [] }, member];
  assert.equal(memberNamed(members, memberLabel(member)).id, "2");
  assert.equal(memberNamed(members, url).id, "2");
});

Deno.test("memberNamed() refuses a name that two members have, and lists their URLs", () => {
  const members = ["1", "2"].map((id) => (
    { id, name: "a", peerUrls: [`https://10.5.0.${id}:2380`], clientUrls: [], learner: false }
  ));
  assert.throws(
    () => memberNamed(members, "a"),
    /several members have this name; .*0\.1:.*0\.2:2380$/,
  );
  assert.equal(memberNamed(members, "https://10.5.0.2:2380").id, "2");
});
