// @isolated It changes the umask.
import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { hashFile, Tree, walkTree } from "./files.ts";
import { isOnPath, run } from "./tools.ts";
import { makeSquashfs } from "./squashfs.ts";

const ignore = !await isOnPath("mksquashfs");

async function sample(root: string, order: readonly string[]): Promise<Tree> {
  const tree = new Tree(root);
  await tree.directory("/");
  for (const name of order) await tree.write(`/etc/${name}`, name);
  await tree.write("/usr/bin/program", "#!", 0o755);
  await tree.symlink("/bin", "usr/bin");
  return tree;
}

Deno.test({
  name: "makeSquashfs() gives equal bytes for equal files, regardless of order, umask and cache",
  ignore,
  async fn() {
    await using scratch = await tempDir();
    const first = await sample(join(scratch.path, "a"), ["x", "y", "z"]);
    const before = Deno.umask(0o077);
    const second = await sample(join(scratch.path, "b"), ["z", "x", "y"]).finally(() =>
      Deno.umask(before)
    );
    await Deno.utime(second.host("/etc/x"), 1, 1);
    const images = [join(scratch.path, "1"), join(scratch.path, "2")] as const;
    await makeSquashfs(first.root, images[0], 1_000_000, join(scratch.path, "cache"));
    await makeSquashfs(second.root, images[1], 1_000_000, join(scratch.path, "other cache"));
    assert.deepEqual(await hashFile(images[0]), await hashFile(images[1]));
    const listing = await run("unsquashfs", ["-lln", images[0]]);
    const rows = listing.trim().split("\n").filter((row) => row.includes("squashfs-root"));
    assert.ok(rows.length >= 8);
    for (const row of rows) assert.match(row, /^\S+ 0\/0 .* 1970-01-12 13:46 squashfs-root/);
  },
});

Deno.test({
  name:
    "makeSquashfs() creates a smaller image with the same files when it is given a compression cache",
  ignore,
  async fn() {
    await using scratch = await tempDir();
    const tree = new Tree(join(scratch.path, "tree"));
    const large = new Uint8Array(1_500_000).map((_, i) => (i * i) >> (i >> 16 & 15));
    const sparse = new Uint8Array(900_000);
    sparse[600_000] = 1;
    const random = new Uint8Array(300_000);
    for (let i = 0; i < 5; i++) {
      crypto.getRandomValues(random.subarray(i * 60_000, (i + 1) * 60_000));
    }
    for (const [name, bytes] of Object.entries({ large, copy: large, sparse, random })) {
      await tree.write(`/${name}`, bytes);
    }
    await Deno.link(tree.host("/large"), tree.host("/hard link"));
    await tree.symlink("/link", "large");
    // Enough files for the directory to have an index.
    for (let i = 0; i < 1500; i++) await tree.write(`/many/a file with a long name ${i}`, `${i}`);

    const image = join(scratch.path, "image");
    await makeSquashfs(tree.root, image, 0);
    const { size } = await Deno.stat(image);
    await makeSquashfs(tree.root, image, 0, join(scratch.path, "cache"));
    assert.ok((await Deno.stat(image)).size < size / 2);
    const unpacked = join(scratch.path, "unpacked");
    await run("unsquashfs", ["-quiet", "-no-progress", "-d", unpacked, image]);
    await run("diff", ["--recursive", "--no-dereference", tree.root, unpacked]);
  },
});

Deno.test("walkTree() returns sorted entries, directories before their content", async () => {
  await using scratch = await tempDir();
  const tree = await sample(join(scratch.path, "t"), ["b", "a"]);
  assert.deepEqual((await walkTree(tree.root)).map(({ path }) => path), [
    "/bin",
    "/etc",
    "/etc/a",
    "/etc/b",
    "/usr",
    "/usr/bin",
    "/usr/bin/program",
  ]);
});
