import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { verifyManifest } from "$lib/image/mod.ts";
import { developmentKeys, makeKeys, publicKeyOf, signWith } from "./keys.ts";

const mode = async (path: string) => ((await Deno.stat(path)).mode ?? 0) & 0o777;

Deno.test("makeKeys() creates a private key with mode 0600", async () => {
  await using scratch = await tempDir();
  const files = await makeKeys(join(scratch.path, "keys"));
  assert.equal(await mode(files.privateKey), 0o600);
  assert.equal(await mode(join(scratch.path, "keys")), 0o700);
  assert.match(await Deno.readTextFile(files.publicKey), /^-----BEGIN PUBLIC KEY-----\n/);
  assert.equal(await publicKeyOf(files.privateKey), await Deno.readTextFile(files.publicKey));
});

Deno.test("makeKeys() never overwrites a key", async () => {
  await using scratch = await tempDir();
  const { privateKey } = await makeKeys(scratch.path);
  const before = await Deno.readTextFile(privateKey);
  await assert.rejects(makeKeys(scratch.path), /already exists/);
  assert.equal(await Deno.readTextFile(privateKey), before);
});

Deno.test("developmentKeys() creates one key when several builds start together", async () => {
  await using scratch = await tempDir();
  const all = await Promise.all([1, 2, 3, 4].map(() => developmentKeys(scratch.path)));
  const keys = await Promise.all(all.map(({ privateKey }) => publicKeyOf(privateKey)));
  assert.equal(new Set(keys).size, 1);
  for (const { publicKey } of all) assert.equal(await Deno.readTextFile(publicKey), keys[0]);
  assert.equal((await Array.fromAsync(Deno.readDir(scratch.path))).length, 2);
});

Deno.test("signWith() creates a signature that the node accepts", async () => {
  await using scratch = await tempDir();
  const { privateKey } = await makeKeys(scratch.path);
  const manifest = {
    schema: 1,
    version: "v0",
    layout: "portable",
    kernel: "6.1",
    verity: { rootHash: "ab".repeat(32), salt: "", blockSizeBytes: 4096, dataBlocks: 1 },
    parts: [],
    packages: {},
  };
  const bytes = new TextEncoder().encode(JSON.stringify(manifest));
  const signature = await signWith(privateKey, bytes);
  assert.equal(signature.length, 64);
  assert.deepEqual(
    await verifyManifest(bytes, signature, await publicKeyOf(privateKey)),
    manifest,
  );
});

Deno.test("signWith() rejects a key that other users can read", async () => {
  await using scratch = await tempDir();
  const { privateKey } = await makeKeys(scratch.path);
  await Deno.chmod(privateKey, 0o640);
  await assert.rejects(signWith(privateKey, new Uint8Array(1)), /other users can read it/);
});
