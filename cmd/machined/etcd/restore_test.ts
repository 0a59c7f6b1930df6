import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { hasReplaced, readHistory, readKey, snapshot, writeKey } from "$lib/etcd/mod.ts";
import { TestEtcd, testsWith } from "$lib/etcd/testing.ts";
import { problemText } from "$lib/problems/mod.ts";
import { lastOutput, lastReason } from "$lib/service/mod.ts";
import { DataDirectory } from "./data.ts";
import { ContainerExitError } from "$lib/containerd/mod.ts";
import { restoreProblem } from "./faults.ts";
import { observeCluster } from "./replacement.ts";
import { restoreContainer, restoredRevision } from "./restore.ts";
import { etcdutl, restoreMember, takeSnapshot } from "./testing.ts";

const testWithEtcd = testsWith("etcd", "etcdutl");
const { signal } = new AbortController();

function restore(cluster: TestEtcd, { skipHashCheck }: { skipHashCheck: boolean }) {
  const spec = restoreContainer({ name: "b", address: "10.5.0.2" }, { skipHashCheck, bump: 1 });
  return etcdutl(cluster, "b", spec);
}

Deno.test("restoredRevision() uses the clock, unless that is not above the known revisions", () => {
  const nowMs = Date.parse("2027-01-01T00:00:00Z");
  const now = nowMs * 1_000;
  assert.equal(restoredRevision(nowMs, 2_000_000_017), now);
  assert.equal(restoredRevision(nowMs, now - 5), now);
  for (const known of [now, now + 86_400_000_000]) {
    assert.equal(restoredRevision(nowMs, known), known + 1_000_000_000);
  }
});

testWithEtcd(
  "restoreSnapshot() starts above all earlier revisions, without a survivor",
  async () => {
    await using cluster = await TestEtcd.make();
    const original = await cluster.start({ name: "a" });
    await cluster.healthy(original);
    using etcd = cluster.client(original);
    await writeKey(etcd, "/kept", "value");
    const access = { local: async () => cluster.client(original), at: () => assert.fail() };
    const origin = await observeCluster(access, signal);
    const oldest = await takeSnapshot(cluster, original);
    let seen = (await readKey(etcd, "/kept")).revision;
    await original.stop();
    let latest = oldest;
    // The second restore takes a snapshot of a restored cluster, and the third an older one again.
    for (
      const [name, pick] of Object.entries({
        b: () => oldest,
        c: () => latest,
        d: () => oldest,
      })
    ) {
      await using member = await restoreMember(cluster, name, pick());
      using restored = cluster.client(member);
      const { value, revision } = await readKey(restored, "/kept");
      assert.equal(value, "value");
      assert.ok(BigInt(revision) > BigInt(seen), `${name}: ${revision} after ${seen}`);
      assert.ok(hasReplaced(await readHistory(restored), origin));
      for (let n = 0; n < 20; n++) await writeKey(restored, `/later/${n}`, "");
      const watch = { create_request: { key: btoa("/kept"), start_revision: seen } };
      const limit = { signal: AbortSignal.timeout(60_000) };
      // This ends only if etcd cancels a watch from before the restore.
      for await (const answer of restored.stream<{ canceled?: boolean }>("watch", watch, limit)) {
        if (answer.canceled) break;
      }
      seen = (await readKey(restored, "/kept")).revision;
      latest = await takeSnapshot(cluster, member);
    }
  },
);

testWithEtcd(
  "restoreSnapshot() stays above an earlier restore if the clock is behind",
  async () => {
    await using cluster = await TestEtcd.make();
    await using original = await cluster.start({ name: "a" });
    await cluster.healthy(original);
    const bytes = await takeSnapshot(cluster, original);
    const future = (Date.now() + 86_400_000) * 1_000;
    const last = { id: "7", restoreRevision: future, replaced: ["5"], peers: [] };
    await using member = await restoreMember(cluster, "b", bytes, { last });
    using etcd = cluster.client(member);
    assert.ok(Number((await readKey(etcd, "any")).revision) > future);
    assert.deepEqual((await readHistory(etcd)).replaced, ["5", "7"]);
  },
);

testWithEtcd(
  "restoreContainer() refuses an incomplete snapshot unless skipHashCheck is set",
  async () => {
    await using cluster = await TestEtcd.make();
    const member = await cluster.start({ name: "a" });
    await cluster.healthy(member);
    using etcd = cluster.client(member);
    const bytes = await new Blob(await Array.fromAsync(snapshot(etcd))).bytes();
    const path = `${cluster.directory}/snapshot`;
    await Deno.writeFile(path, bytes.subarray(0, -32));
    assert.notEqual((await restore(cluster, { skipHashCheck: false })).code, 0);
    await new DataDirectory(`${cluster.directory}/b`).wipe();
    assert.equal((await restore(cluster, { skipHashCheck: true })).code, 0);
  },
);

testWithEtcd("restoreProblem() explains why etcdutl refuses a file", async () => {
  await using cluster = await TestEtcd.make();
  const member = await cluster.start({ name: "a" });
  await cluster.healthy(member);
  using etcd = cluster.client(member);
  const bytes = await new Blob(await Array.fromAsync(snapshot(etcd))).bytes();
  const copy = bytes.subarray(0, -32);
  const explain = async (file: Uint8Array, skipHashCheck = true) => {
    await new DataDirectory(`${cluster.directory}/b`).wipe();
    await Deno.writeFile(`${cluster.directory}/snapshot`, file);
    const { code, text } = await restore(cluster, { skipHashCheck });
    const last = lastOutput(text.split("\n").reduce(lastReason));
    const problem = restoreProblem(new ContainerExitError(`code ${code}${last}`, last.slice(2)));
    assert.equal(problem.code, "etcd.restoreFailed");
    return problemText(problem);
  };
  assert.match(await explain(copy, false), /no checksum.*add --recover-skip-hash-check$/);
  assert.match(await explain(bytes.slice().fill(1, -1), false), /damaged \(checksum mismatch/);
  const renamed = Buffer.from(
    Buffer.from(copy).toString("latin1").replaceAll("key", "kez"),
    "latin1",
  );
  assert.match(await explain(renamed), /^the snapshot is damaged \(failed to find a bucket\)/);
  for (
    const file of [
      copy.slice().fill(0, 2 * 4096),
      copy.subarray(0, 2 * 4096),
      new Uint8Array(50_000),
      new Uint8Array(5),
    ]
  ) assert.match(await explain(file), /^the snapshot is damaged \(.+\); use a different snapshot/);
  const full = new ContainerExitError("code 2", "panic: no space left on device");
  assert.doesNotMatch(restoreProblem(full).detail, /damaged/);
});
