import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { keepIfGood, ROOTFS_LIMIT_BYTES } from "./compiled_image.ts";

Deno.test("keepIfGood() refuses an image that is too large", async () => {
  await using candidate = await tempDir();
  await using output = await tempDir();
  using file = await Deno.create(join(candidate.path, "rootfs.sqsh"));
  await file.truncate(ROOTFS_LIMIT_BYTES);
  const options = { privateKey: "unused", cache: candidate.path, say() {} };
  await assert.rejects(keepIfGood(candidate.path, output.path, options), /the limit is 80000000/);
  assert.deepEqual(await Array.fromAsync(Deno.readDir(output.path)), []);
});
