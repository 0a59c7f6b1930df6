import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { verifyManifest } from "$lib/image/mod.ts";
import { developmentKeys, makeKeys, publicKeyOf, signWith } from "./keys.ts";
import { run } from "./tools.ts";

/** Deno's own cache, which the processes with another home directory keep using. */
const DENO_DIR: string = JSON.parse(await run(Deno.execPath(), ["info", "--json"])).denoDir;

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
  const all = await Promise.all([1, 2, 3, 4].map(() => developmentKeys(scratch.path, [])));
  const keys = await Promise.all(all.map(({ privateKey }) => publicKeyOf(privateKey)));
  assert.equal(new Set(keys).size, 1);
  for (const { publicKey } of all) assert.equal(await Deno.readTextFile(publicKey), keys[0]);
  assert.equal((await Array.fromAsync(Deno.readDir(scratch.path))).length, 2);
});

/** Returns the public key that a build signs with, in a process with this environment. */
async function defaultKey(env: Record<string, string>): Promise<string> {
  const script = `import { developmentKeys, publicKeyOf } from "${
    import.meta.resolve("./keys.ts")
  }";
    import { KEY_DIR } from "${import.meta.resolve("./paths.ts")}";
    console.log(await publicKeyOf((await developmentKeys(KEY_DIR)).privateKey));`;
  const unset = { MKIMAGE_CACHE: "", XDG_CACHE_HOME: "", XDG_DATA_HOME: "" };
  const text = await run(Deno.execPath(), ["eval", script], {
    env: { ...unset, DENO_DIR, ...env },
  });
  return `${text.trim()}\n`;
}

Deno.test("developmentKeys() copies the key out of the cache, so clearing it is safe", async () => {
  await using home = await tempDir();
  const cached = await makeKeys(join(home.path, ".cache/talos/keys"));
  const wanted = await publicKeyOf(cached.privateKey);
  // A build with an empty cache of its own must not create a key that takes its place.
  const MKIMAGE_CACHE = join(home.path, "other");
  assert.equal(await defaultKey({ HOME: home.path, MKIMAGE_CACHE }), wanted);
  assert.equal(await publicKeyOf(cached.privateKey), wanted);
  await Deno.remove(join(home.path, ".cache"), { recursive: true });
  assert.equal(await defaultKey({ HOME: home.path }), wanted);
  assert.equal(await mode(join(home.path, ".local/share/talos/keys/signing.key")), 0o600);
});

Deno.test("developmentKeys() creates a key in XDG_DATA_HOME, and keeps it", async () => {
  await using home = await tempDir();
  const env = { HOME: home.path, XDG_DATA_HOME: join(home.path, "data") };
  const created = await defaultKey(env);
  assert.equal(await publicKeyOf(join(home.path, "data/talos/keys/signing.key")), created);
  assert.equal(await defaultKey(env), created);
});

Deno.test("developmentKeys() keeps both keys when the cache has a different one", async () => {
  await using scratch = await tempDir();
  const own = join(scratch.path, "own");
  const cache = join(scratch.path, "cache");
  const wanted = [await makeKeys(own), await makeKeys(cache)]
    .map(({ privateKey }) => Deno.readTextFileSync(privateKey));
  const { privateKey } = await developmentKeys(own, [cache]);
  const files = await Array.fromAsync(Deno.readDir(own));
  const copy = files.find(({ name }) => name.startsWith("signing-"));
  const kept = [privateKey, join(own, copy?.name ?? "")];
  assert.deepEqual(kept.map((path) => Deno.readTextFileSync(path)), wanted);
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
