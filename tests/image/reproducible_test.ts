/** Tests that two builds of the image have the same bytes. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { hashFile } from "../../mkimage/files.ts";
import { CACHE, ROOT } from "../../mkimage/paths.ts";
import { run } from "../../mkimage/tools.ts";

// The test compresses the image twice, which takes minutes.
if (Deno.env.get("TEST_SIZE") === "long") {
  Deno.test("mkimage image creates identical files from the same commit in two directories", async () => {
    await using scratch = await tempDir();
    const commit = (await run("git", ["-C", ROOT, "rev-parse", "HEAD"])).trim();
    const builds: Record<string, string>[] = [];
    for (const name of ["first", "second-place"]) {
      const source = join(scratch.path, name);
      await Deno.mkdir(source);
      const archive = join(scratch.path, `${name}.tar`);
      await run("git", ["-C", ROOT, "archive", "--output", archive, commit]);
      await run("tar", ["-xf", archive, "-C", source]);
      await run(Deno.execPath(), ["run", "-A", "mkimage/main.ts", "image"], {
        cwd: source,
        env: { SOURCE_DATE_EPOCH: "1700000000", MKIMAGE_CACHE: CACHE },
      });
      builds.push(await hashes(join(source, "dist")));
    }
    assert.ok(Object.keys(builds[0]!).length >= 8);
    assert.deepEqual(builds[0], builds[1]);
  });
}

/** Returns the SHA-256 of each file below `directory`, by relative path. */
async function hashes(directory: string, below = ""): Promise<Record<string, string>> {
  const found: Record<string, string> = {};
  for await (const { name, isDirectory } of Deno.readDir(join(directory, below))) {
    const path = join(below, name);
    if (isDirectory) Object.assign(found, await hashes(directory, path));
    else found[path] = (await hashFile(join(directory, path))).sha256;
  }
  return found;
}
