// @isolated It replaces a function of the runtime.
import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { createCa } from "$lib/pki/mod.ts";
import { renewCa } from "$lib/pki/testing.ts";
import { checkOrigin, DataDirectory } from "./data.ts";

const now = new Date();
const CAS = await Promise.all(
  [0, 1, 2, 3].map(() => createCa({ kind: "ecdsa-p256", subject: { commonName: "etcd" }, now })),
);
const ca = (index: number) => CAS[index]!.crt;

/** Calls `test` with checkOrigin() for a directory that has member data after the first check. */
async function member(test: (check: (ca: string) => Promise<void>) => Promise<void>) {
  const folder = await Deno.makeTempDir();
  const path = `${folder}/etcd`;
  await Deno.mkdir(path);
  let started = false;
  await test(async (ca) => {
    await checkOrigin({ path, holdsMember: () => Promise.resolve(started) }, ca);
    started = true;
  });
  await Deno.remove(folder, { recursive: true });
}

Deno.test("checkOrigin() refuses data that was written with another CA", () =>
  member(async (check) => {
    await check(ca(1));
    await check(ca(1));
    await assert.rejects(
      check(ca(2)),
      /etcd contains data from another cluster.*talosctl copy.*talosctl reset/,
    );
    await check(ca(1));
  }));

Deno.test("checkOrigin() accepts a CA that is replaced step by step", () =>
  member(async (check) => {
    for (const bundle of [ca(1), ca(1) + ca(2), ca(2), ca(2) + ca(3)]) await check(bundle);
    await assert.rejects(check(ca(0)), /another cluster/);
    // The rollback of a configuration.
    await check(ca(1));
  }));

Deno.test("checkOrigin() accepts any certificate for the key of the CA", () =>
  member(async (check) => {
    await check(ca(1));
    await check(await renewCa(CAS[1]!, now));
  }));

Deno.test("checkOrigin() accepts a directory in which no member has started", async () => {
  const folder = await Deno.makeTempDir();
  const data = { path: `${folder}/etcd`, holdsMember: () => Promise.resolve(false) };
  await checkOrigin(data, ca(1));
  await checkOrigin(data, ca(2));
  await Deno.remove(folder, { recursive: true });
});

Deno.test("DataDirectory.wipe() leaves no member with a part of its data after a power failure", async () => {
  await using dir = await tempDir();
  const data = new DataDirectory(dir.path);
  await Deno.mkdir(`${dir.path}/member/wal`, { recursive: true });
  await Deno.writeTextFile(`${dir.path}/member/wal/0.wal`, "");
  assert.ok(await data.holdsMember());
  const { remove } = Deno;
  try {
    Deno.remove = () => Promise.reject(new Error("power failure"));
    await assert.rejects(data.wipe(), /power failure/);
  } finally {
    Deno.remove = remove;
  }
  assert.ok(!await data.holdsMember());
  await data.make();
  assert.deepEqual(await Array.fromAsync(Deno.readDir(dir.path)), []);
});
