// @isolated It changes the global BUILD.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { BLOCK_BYTES, fileResponse, openRelease, trustedKey } from "./mod.ts";
import { signedFolder } from "./testing.ts";

const kernel = new Uint8Array(randomBytes(3 * BLOCK_BYTES + 7));
const changed = kernel.with(BLOCK_BYTES + 1, kernel[BLOCK_BYTES + 1]! ^ 1);

Deno.test("openRelease() refuses a changed byte, also if it was signed again", async () => {
  await using folder = await tempDir();
  const key = await signedFolder(folder.path, { kernel });
  await Deno.writeFile(join(folder.path, "kernel"), changed);
  await assert.rejects(openRelease(folder.path, key), /Cannot trust kernel: its SHA-256/);
  await signedFolder(folder.path);
  await assert.rejects(openRelease(folder.path, key), /signed with a different key/);
  await assert.rejects(openRelease(join(folder.path, "kernel"), key), /specify the directory/);
});

Deno.test("openRelease() offers only the signed files", async () => {
  await using folder = await tempDir();
  const key = await signedFolder(folder.path, { one: "1", empty: "" });
  await Deno.rename(join(folder.path, "one"), join(folder.path, "two"));
  using release = await openRelease(folder.path, key);
  assert.equal((await release.file("empty").bytes()).length, 0);
  assert.throws(() => release.file("one"), /download it into that directory/);
  assert.throws(() => release.file("two"), /built without this file/);
});

Deno.test("trustedKey() takes the key of the flag or of the build, never the folder's", async () => {
  await using work = await tempDir();
  const folder = join(work.path, "release");
  const path = join(work.path, "release.pub");
  const key = await signedFolder(folder);
  await assert.rejects(trustedKey(folder, undefined), /it has no built-in key; .* --key FILE/);
  await Deno.symlink(join(folder, "signing.pub"), path);
  await assert.rejects(trustedKey(folder, path), /inside the release directory/);
  await Deno.remove(path);
  await Deno.writeTextFile(path, "text");
  await assert.rejects(trustedKey(folder, path), /release.pub: not an Ed25519 public key;/);
  await Deno.writeTextFile(path, key);
  Reflect.set(globalThis, "BUILD", { signingKey: "built in" });
  using _ = { [Symbol.dispose]: () => void Reflect.deleteProperty(globalThis, "BUILD") };
  assert.equal(await trustedKey(folder, path), key);
  assert.equal(await trustedKey(folder, undefined), "built in");
});

Deno.test("fileResponse() sends ranges, and no block that changed after the check", async () => {
  await using folder = await tempDir();
  using release = await openRelease(folder.path, await signedFolder(folder.path, { kernel }));
  const errors: Error[] = [];
  await using server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen() {} },
    (request) => fileResponse(request, release.file("kernel"), (error) => errors.push(error)),
  );
  const get = async (range: string, method = "GET") => {
    const options = { method, headers: { range }, signal: AbortSignal.timeout(60_000) };
    const answer = await fetch(`http://127.0.0.1:${server.addr.port}`, options);
    return [answer.status, Number(answer.headers.get("content-length")), await answer.bytes()];
  };
  const whole = [200, kernel.length, kernel];
  assert.deepEqual(await get(""), whole);
  assert.deepEqual(await get("bytes=1-2,4-5"), whole);
  assert.deepEqual(await get("", "HEAD"), [200, kernel.length, new Uint8Array()]);
  assert.deepEqual(await get("bytes=5-300004"), [206, 300_000, kernel.slice(5, 300_005)]);
  assert.deepEqual(await get("bytes=9-"), [206, kernel.length - 9, kernel.slice(9)]);
  assert.deepEqual(await get("bytes=-9"), [206, 9, kernel.slice(-9)]);
  assert.equal((await get(`bytes=${kernel.length}-`))[0], 416);

  const path = join(folder.path, "kernel");
  for (const content of [changed, kernel.slice(0, 9)]) {
    await Deno.writeFile(path, content);
    await assert.rejects(get(""), TypeError);
    assert.match(errors.pop()!.message, /^Cannot serve kernel: the file has changed/);
    assert.throws(() => release.file("kernel").read(BLOCK_BYTES, true), /has changed/);
  }
  await Deno.writeFile(path, kernel);
  await Deno.remove(path);
  await Deno.writeFile(path, changed);
  assert.deepEqual(await get(""), whole);
});
