import assert from "node:assert/strict";
import { generateKeyPairSync } from "node:crypto";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { makeKeys } from "../keys.ts";
import { run } from "../tools.ts";
import { cleanCommit, releaseKey, requireEmpty } from "./checks.ts";

Deno.test("releaseKey() accepts only a private key that is not the development key", async () => {
  await using scratch = await tempDir();
  const development = join(scratch.path, "development");
  const copy = join(scratch.path, "copy");
  const { privateKey, publicKey } = await makeKeys(join(scratch.path, "release"));
  assert.equal(await releaseKey(privateKey, development), privateKey);
  await assert.rejects(releaseKey(undefined, development), /without --key FILE/);
  await assert.rejects(releaseKey(copy, development), /Cannot sign with .* No such file/);
  await assert.rejects(releaseKey(publicKey, development), /not a private Ed25519 key/);
  await Deno.copyFile((await makeKeys(development)).privateKey, copy);
  await assert.rejects(releaseKey(copy, development), /it is the development key/);
  const other = generateKeyPairSync("ec", { namedCurve: "P-256" }).privateKey;
  await Deno.writeTextFile(copy, other.export({ type: "pkcs8", format: "pem" }).toString());
  await assert.rejects(releaseKey(copy, development), /not a private Ed25519 key/);
  await Deno.chmod(privateKey, 0o644);
  await assert.rejects(releaseKey(privateKey, development), /other users can read it/);
});

Deno.test("cleanCommit() refuses changed and new files, but not ignored ones", async () => {
  await using scratch = await tempDir();
  const root = scratch.path;
  const user = ["-c", "user.name=a", "-c", "user.email=a@example.com"];
  const git = (...args: string[]) => run("git", ["-C", root, ...user, ...args]);
  await assert.rejects(cleanCommit(root), /run this in a Git clone/);
  await git("init");
  await git("config", "status.showUntrackedFiles", "no");
  await Deno.writeTextFile(join(root, ".gitignore"), "ignored\n");
  await git("add", ".");
  await git("commit", "--no-gpg-sign", "--no-verify", "-m", "first");
  await Deno.writeTextFile(join(root, "ignored"), "");
  assert.equal(await cleanCommit(root), (await git("rev-parse", "HEAD")).trim());
  await Deno.writeTextFile(join(root, "new.ts"), "");
  await assert.rejects(cleanCommit(root), /uncommitted changes in new\.ts;/);
  await Deno.writeTextFile(join(root, ".gitignore"), "ignored\nnew.ts\n");
  await assert.rejects(cleanCommit(root), /uncommitted changes in \.gitignore;/);
});

Deno.test("requireEmpty() refuses a directory with files", async () => {
  await using scratch = await tempDir();
  for (const path of [scratch.path, join(scratch.path, "new")]) await requireEmpty(path);
  await Deno.writeTextFile(join(scratch.path, "file"), "");
  await assert.rejects(requireEmpty(scratch.path), /it is not empty/);
});
