import assert from "node:assert/strict";
import { deleteKey, readKey, snapshot, writeKey } from "./mod.ts";
import { TestEtcd, testsWith } from "./testing.ts";
import { checkDatabase, newestRevision, readContents } from "./database.ts";

const PAGE = 4096;

testsWith("etcd")("the files of etcd are read, and their damage is found", async () => {
  await using cluster = await TestEtcd.make();
  const member = await cluster.start({ name: "a" });
  await cluster.healthy(member);
  using etcd = cluster.client(member);
  const take = async () => await new Blob(await Array.fromAsync(snapshot(etcd))).bytes();
  const check = (bytes: Uint8Array) => {
    Deno.writeFileSync(`${cluster.directory}/file`, bytes);
    using file = Deno.openSync(`${cluster.directory}/file`);
    return checkDatabase(file, bytes.length);
  };
  const faultOf = (bytes: Uint8Array) => Object.values(check(bytes)).join();
  const empty = await take();
  assert.deepEqual(check(empty), { revision: 1n });
  // Some values need several pages.
  for (let n = 0; n < 200; n++) await writeKey(etcd, `/${n}`, "v".repeat(n * 50));
  await deleteKey(etcd, "/7");
  await writeKey(etcd, "/last", "v");
  const intact = { revision: BigInt((await readKey(etcd, "/last")).revision) };
  const full = await take();
  await member.stop();
  assert.deepEqual(check(full), intact);
  {
    using file = await Deno.open(`${cluster.directory}/file`);
    assert.equal(newestRevision(file, full.length), intact.revision);
    const { keys } = readContents(file, full.length);
    assert.deepEqual([keys.size, keys.has("/7"), keys.get("/last")], [200, false, intact.revision]);
  }
  assert.deepEqual(check(await Deno.readFile(`${cluster.directory}/a/member/snap/db`)), intact);

  assert.match(faultOf(full.subarray(0, 20 * PAGE)), /^the file is truncated after 81920 of/);
  assert.match(faultOf(full.slice().fill(0, 2 * PAGE)), /invalid header/);
  assert.match(faultOf(new TextEncoder().encode("machine: {}")), /not an etcd database/);
  // A copy that began before the writes, and ended after them.
  const torn = full.slice();
  torn.set(empty.subarray(0, 2 * PAGE));
  assert.ok("fault" in check(torn), faultOf(torn));
});
