import assert from "node:assert/strict";
import { join } from "node:path";
import { type TempDir, tempDir } from "$lib/files/mod.ts";
import { openRelease } from "$lib/release/mod.ts";
import { makeKeys, publicKeyOf } from "../keys.ts";
import { ROOT } from "../paths.ts";
import { run } from "../tools.ts";
import { writeChecksums } from "./checksums.ts";

/** Writes a release whose file `two` was not downloaded. */
async function smallRelease({ path }: TempDir) {
  const key = await makeKeys(join(path, "new"));
  const previous = await makeKeys(join(path, "old"));
  const directory = join(path, "release");
  const write = (name: string, text: string) => Deno.writeTextFile(join(directory, name), text);
  await Deno.mkdir(directory);
  for (const name of ["one", "two"]) await write(name, name);
  await Deno.copyFile(key.publicKey, join(directory, "signing.pub"));
  await writeChecksums(directory, key.privateKey, previous.privateKey);
  await Deno.remove(join(directory, "two"));
  const verify = async ({ privateKey } = key) => {
    using release = await openRelease(directory, await publicKeyOf(privateKey));
    return {
      verified: [...release.files.keys()],
      absent: release.absent,
      unknown: release.unknown,
    };
  };
  return { directory, previous, write, verify };
}

Deno.test("openRelease() accepts either key, and names the files it cannot check", async () => {
  await using scratch = await tempDir();
  const { previous, write, verify } = await smallRelease(scratch);
  await write("three", "");
  const expected = { verified: ["one", "signing.pub"], absent: ["two"], unknown: ["three"] };
  assert.deepEqual(await verify(), expected);
  assert.deepEqual(await verify(previous), expected);
  await assert.rejects(verify(await makeKeys(scratch.path)), /signed with a different key/);
});

Deno.test("openRelease() refuses a directory without files or without a list", async () => {
  await using scratch = await tempDir();
  const { directory, verify } = await smallRelease(scratch);
  for (const name of ["one", "signing.pub"]) await Deno.remove(join(directory, name));
  await assert.rejects(verify(), /contains none of the files/);
  await Deno.remove(join(directory, "sha256sum.txt"));
  await assert.rejects(verify(), /sha256sum\.txt and \S+ are both required; download them/);
});

Deno.test("openRelease() and the commands in docs/install.md notice changes", async () => {
  await using scratch = await tempDir();
  const { directory: cwd, write, verify } = await smallRelease(scratch);
  const page = await Deno.readTextFile(join(ROOT, "docs", "install.md"));
  const [commands = ""] = /^openssl pkeyutl.*\nsha256sum.*$/m.exec(page) ?? [];
  const verifyByHand = () => run("sh", ["-ec", commands], { cwd });
  assert.match(await verifyByHand(), /Verified Successfully\none: OK/);
  await write("one", "changed");
  await assert.rejects(verify(), /Cannot trust one: its SHA-256/);
  await assert.rejects(verifyByHand(), /did NOT match/);
  await write("sha256sum.txt", await run("sha256sum", ["one"], { cwd }));
  await assert.rejects(verify(), /Cannot trust sha256sum\.txt/);
  await assert.rejects(verifyByHand());
});
