import assert from "node:assert/strict";
import { readKey, writeKey } from "$lib/etcd/mod.ts";
import { TestEtcd, testsWith } from "$lib/etcd/testing.ts";
import { exists } from "$lib/files/mod.ts";
import { type DiskSnapshotDeps, snapshotFromDisk } from "./disk_snapshot.ts";
import { restoreMember } from "./testing.ts";

function runWith(program: string): DiskSnapshotDeps["run"] {
  return async ({ args: [, ...args] }, onLine, signal) => {
    const child = new Deno.Command(program, { args, signal, stderr: "piped" }).spawn();
    let output = "";
    for await (const text of child.stderr.pipeThrough(new TextDecoderStream())) {
      output += text;
      onLine(output);
    }
    await child.status;
    assert.ok(signal.aborted, output);
  };
}

testsWith("etcd", "etcdutl")(
  "snapshotFromDisk() has the writes that are only in the log of a member without a quorum",
  async () => {
    await using cluster = await TestEtcd.make();
    // The database file is written once an hour, as if the power had failed before each write.
    const flags = ["--backend-batch-interval=1h"];
    const member = await cluster.start({ name: "a", flags });
    await cluster.healthy(member);
    const other = await cluster.join("b", [member]);
    using etcd = cluster.client(member);
    for (let n = 0; n < 10; n++) await writeKey(etcd, `/key/${n}`, "only in the log");
    // The log records that an entry is committed together with the next one.
    await writeKey(etcd, "/next", "");
    other.freeze();
    member.freeze();
    const data = { path: `${cluster.directory}/a` };
    const database = await Deno.readTextFile(`${data.path}/member/snap/db`);
    assert.ok(!database.includes("/key/9"));

    const deps = {
      data,
      whileStopped: (work: () => Promise<void>) => work(),
      run: runWith(cluster.program),
    };
    const parts = await Array.fromAsync(snapshotFromDisk(deps, new AbortController().signal));
    assert.equal(await exists(`${data.path}.copy`), false);
    assert.equal(await Deno.readTextFile(`${data.path}/member/snap/db`), database);
    using restored = cluster.client(
      await restoreMember(cluster, "c", await new Blob(parts).bytes()),
    );
    assert.equal((await readKey(restored, "/key/9")).value, "only in the log");
  },
);
