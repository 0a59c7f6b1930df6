import assert from "node:assert/strict";
import { join } from "node:path";
import { Scratch } from "../testing.ts";
import { isOnPath, run } from "../tools.ts";
import { compressDisk } from "./disk.ts";

Deno.test({
  name: "compressDisk() writes to another file system",
  ignore: Deno.build.os !== "linux" || !await isOnPath("xz"),
  async fn() {
    await using scratch = await Scratch.make();
    const other = await Deno.makeTempDir({ dir: "/dev/shm", prefix: "mkimage-test-" });
    try {
      const [raw, output] = [join(other, "disk.raw"), join(scratch.path, "disk.raw.xz")];
      await Deno.writeTextFile(raw, "content");
      await compressDisk(raw, output);
      assert.equal(await run("xz", ["-dc", output]), "content");
    } finally {
      await Deno.remove(other, { recursive: true });
    }
  },
});
