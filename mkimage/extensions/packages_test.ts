import assert from "node:assert/strict";
import { join } from "node:path";
import { type Arch, ARCHS } from "$lib/arch/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { readLock } from "../lock.ts";
import { parseExtension } from "./definition.ts";
import { lockExtensions } from "./packages.ts";

Deno.test("lockExtensions() keeps the versions of new packages until an update", async () => {
  await using scratch = await tempDir();
  const lock = await readLock();
  const own = parseExtension(join(scratch.path, "own.yaml"), "packages: [libc6, tool]");
  const locked = async (version: string, update: boolean) => {
    const newest = () => Promise.resolve({ version, sha256: version.repeat(64) });
    return (await lockExtensions(lock, [own], { newest, update })).debian;
  };
  assert.equal((await locked("1", false))["tool"]?.version, "1");
  assert.equal((await locked("2", false))["tool"]?.version, "1");
  const updated = await locked("3", true);
  assert.deepEqual([updated["tool"]?.version, updated["libc6"]], ["3", lock.debian["libc6"]]);
});

Deno.test("lockExtensions() has versions for each architecture, and rejects a wrong one", async () => {
  await using scratch = await tempDir();
  const locked = async (arch: Arch, text: string) => {
    const own = parseExtension(join(scratch.path, "own.yaml"), text);
    const newest = () => Promise.resolve({ version: arch.name, sha256: "0".repeat(64) });
    return (await lockExtensions(await readLock(arch), [own], { newest, update: false })).debian;
  };
  for (const arch of Object.values(ARCHS)) {
    assert.equal((await locked(arch, "packages: [tool]"))["tool"]?.version, arch.name);
  }
  await assert.rejects(locked(ARCHS.arm64, "architectures: [amd64]"), /only supports amd64/);
});
