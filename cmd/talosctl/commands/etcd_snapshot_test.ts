import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { execute } from "$lib/cli/mod.ts";
import { denoHost } from "../host.ts";
import { talosctl } from "../program.ts";
import { TestNode, testPki, testTalosconfig } from "../testing/cluster.ts";
import { SNAPSHOT } from "../testing/kubernetes.ts";
import { testRoutes } from "../testing/machine.ts";
import { SnapshotCheck } from "$lib/etcd/mod.ts";
import { saveSnapshot } from "../backup/snapshot_file.ts";

async function* pieces(bytes: Uint8Array, size: number): AsyncGenerator<Uint8Array> {
  for (let at = 0; at < bytes.length; at += size) yield bytes.slice(at, at + size);
}

for (const size of [1, 31, 32, 33, 1_000, 5_000]) {
  Deno.test(`SnapshotCheck verifies the checksum in chunks of ${size} bytes`, async () => {
    const whole = new SnapshotCheck();
    for await (const piece of pieces(SNAPSHOT, size)) whole.push(piece);
    assert.deepEqual([whole.fault(), whole.size], [undefined, SNAPSHOT.length]);
    const cut = new SnapshotCheck();
    for await (const piece of pieces(SNAPSHOT.slice(0, -1), size)) cut.push(piece);
    assert.match(cut.fault() ?? "", /checksum mismatch/);
  });
}

Deno.test("saveSnapshot() keeps the previous snapshot if the new one is incomplete", async () => {
  const folder = await Deno.makeTempDir();
  const path = `${folder}/deep/db.snapshot`;
  assert.equal(await saveSnapshot(path, pieces(SNAPSHOT, 100)), SNAPSHOT.length);
  assert.equal((await Deno.stat(path)).mode! & 0o777, 0o600);
  const cut = pieces(SNAPSHOT.slice(0, 500), 100);
  await assert.rejects(saveSnapshot(path, cut), /Cannot save snapshot: checksum mismatch/);
  const broken = (async function* () {
    yield SNAPSHOT.slice(0, 10);
    throw new RangeError("the connection broke");
  })();
  await assert.rejects(saveSnapshot(path, broken), /^RangeError: the connection broke/);
  assert.deepEqual(await Deno.readFile(path), new Uint8Array(SNAPSHOT));
  assert.equal((await Array.fromAsync(Deno.readDir(`${folder}/deep`))).length, 1);
  await Deno.remove(folder, { recursive: true });
});

Deno.test("saveSnapshot() saves a whole snapshot while another call writes to the same path", async () => {
  const folder = await Deno.makeTempDir();
  const path = `${folder}/db.snapshot`;
  const other = Promise.withResolvers<void>();
  const slow = saveSnapshot(
    path,
    (async function* () {
      yield SNAPSHOT.slice(0, 10);
      await other.promise;
      yield SNAPSHOT.slice(10);
    })(),
  );
  const concurrent = (async function* () {
    yield SNAPSHOT.slice(0, 20);
    other.resolve();
    await slow;
    assert.deepEqual(await Deno.readFile(path), new Uint8Array(SNAPSHOT));
    yield SNAPSHOT.slice(20);
  })();
  await saveSnapshot(path, concurrent);
  assert.deepEqual(await Deno.readFile(path), new Uint8Array(SNAPSHOT));
  await Deno.remove(folder, { recursive: true });
});

Deno.test("saveSnapshot() keeps a symbolic link and replaces its target", async () => {
  const folder = await Deno.makeTempDir();
  const path = `${folder}/db.snapshot`;
  await Deno.mkdir(`${folder}/disk`);
  await Deno.writeTextFile(`${folder}/disk/db`, "previous");
  await Deno.symlink(`${folder}/disk/db`, path);
  await saveSnapshot(path, pieces(SNAPSHOT, 100));
  assert.ok((await Deno.lstat(path)).isSymlink);
  assert.deepEqual(await Deno.readFile(`${folder}/disk/db`), new Uint8Array(SNAPSHOT));
  assert.equal((await Array.fromAsync(Deno.readDir(`${folder}/disk`))).length, 2);
  assert.equal(await Deno.readTextFile(`${folder}/disk/db.previous-1`), "previous");
  await Deno.remove(folder, { recursive: true });
});

Deno.test("saveSnapshot() keeps the three previous files, but not an empty one", async () => {
  const folder = await Deno.makeTempDir();
  const path = `${folder}/etcd.db`;
  for (const text of ["a", "b", "c", "d", ""]) {
    await Deno.writeTextFile(path, text);
    await saveSnapshot(path, pieces(SNAPSHOT, 100));
  }
  assert.deepEqual(await Deno.readFile(path), new Uint8Array(SNAPSHOT));
  const kept = [1, 2, 3].map((age) => Deno.readTextFile(`${path}.previous-${age}`));
  assert.deepEqual(await Promise.all(kept), ["d", "c", "b"]);
  assert.equal((await Array.fromAsync(Deno.readDir(folder))).length, 4);
  await Deno.remove(folder, { recursive: true });
});

Deno.test("saveSnapshot() names a path that it cannot write", async () => {
  const refusal = /^Error: Cannot write "\/proc\/nowhere\/db": /;
  await assert.rejects(saveSnapshot("/proc/nowhere/db", pieces(SNAPSHOT, 100)), refusal);
});

Deno.test("saveSnapshot() refuses a directory before it reads the snapshot", async () => {
  const folder = await Deno.makeTempDir();
  const unread = (async function* (): AsyncGenerator<Uint8Array> {
    yield await Promise.reject(new Error("read"));
  })();
  await assert.rejects(saveSnapshot(folder, unread), {
    message: `Cannot write "${folder}": not a regular file`,
  });
  await Deno.remove(folder, { recursive: true });
});

Deno.test("etcd snapshot writes only the snapshot to stdout, and fails if it is incomplete", async () => {
  const pki = await testPki();
  const folder = await Deno.makeTempDir();
  let end = SNAPSHOT.length;
  await using node = await TestNode.start(pki, (router) => {
    testRoutes(router, {
      async *etcdSnapshot() {
        yield { bytes: SNAPSHOT.slice(0, end) };
      },
    });
  });
  const config = `${folder}/talosconfig`;
  await Deno.writeTextFile(config, testTalosconfig(pki, { endpoints: [node.endpoint] }));
  const run = async (path: string) => {
    const written: Uint8Array[] = [];
    const output = {
      out: (data: string | Uint8Array) => void written.push(Buffer.from(data as Uint8Array)),
      err: () => {},
    };
    const host = denoHost({ HOME: folder, TALOSCONFIG: config }, output);
    const code = await execute(talosctl(output, host), ["etcd", "snapshot", path], output);
    return { code, bytes: new Uint8Array(Buffer.concat(written)) };
  };
  assert.deepEqual(await run("-"), { code: 0, bytes: new Uint8Array(SNAPSHOT) });
  assert.deepEqual(await run("/dev/stdout"), { code: 0, bytes: new Uint8Array(SNAPSHOT) });
  end -= 10;
  assert.equal((await run("-")).code, 1);
  await Deno.remove(folder, { recursive: true });
});
