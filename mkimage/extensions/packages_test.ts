import assert from "node:assert/strict";
import { join } from "node:path";
import { readLock } from "../lock.ts";
import { Scratch } from "../testing.ts";
import { parseExtension } from "./definition.ts";
import { lockExtensions } from "./packages.ts";

Deno.test("lockExtensions() keeps the versions of new packages until an update", async () => {
  await using scratch = await Scratch.make();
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
