import assert from "node:assert/strict";
import { join } from "node:path";
import { ARCHS } from "$lib/arch/mod.ts";
import { type TempDir, tempDir } from "$lib/files/mod.ts";
import { Tree, walkTree } from "../files.ts";
import { isOnPath, run } from "../tools.ts";
import type { ExtensionFile } from "./definition.ts";
import { layOutFiles } from "./files.ts";

async function setUp({ path }: TempDir) {
  const root = new Tree(join(path, "root"));
  const unpacked = new Tree(join(path, "package"));
  for (const tree of [root, unpacked]) await tree.directory("/");
  const add = (...files: ExtensionFile[]) =>
    layOutFiles(root, { file: join(path, "a.yaml"), files }, {
      own: [unpacked.root],
      image: [],
      arch: ARCHS.amd64,
    });
  return { root, unpacked, add };
}

Deno.test("layOutFiles() adds the libraries of a program, and names a missing one", {
  ignore: !await isOnPath("gcc"),
}, async () => {
  await using scratch = await tempDir();
  const { root, unpacked, add } = await setUp(scratch);
  const cwd = unpacked.host("/lib/x86_64-linux-gnu");
  await unpacked.directory("/lib/x86_64-linux-gnu");
  await unpacked.directory("/sbin");
  const link = (output: string, ...needed: string[]) =>
    run("gcc", [
      ...["-shared", "-nostdlib", "-o", output, "-xc", "/dev/null", "-L.", "-Wl,--no-as-needed"],
      ...needed.map((name) => `-l:${name}`),
    ], { cwd });
  await link("libb.so");
  await link("liba.so", "libb.so");
  await link("../../sbin/tool", "liba.so");
  await Deno.rename(join(cwd, "libb.so"), join(cwd, "libb.so.1"));
  await assert.rejects(add({ path: "/usr/sbin/tool" }), /liba.so needs libb.so; add its package/);

  await Deno.remove(root.host("/usr"), { recursive: true });
  await unpacked.symlink("/lib/x86_64-linux-gnu/libb.so", "/lib/x86_64-linux-gnu/libb.so.1");
  await add({ path: "/usr/sbin/tool" });
  const files = (await walkTree(root.root)).filter(({ info }) => info.isFile);
  assert.deepEqual(files.map(({ path }) => path), [
    "/usr/lib/x86_64-linux-gnu/liba.so",
    "/usr/lib/x86_64-linux-gnu/libb.so",
    "/usr/sbin/tool",
  ]);
});

Deno.test("layOutFiles() accepts a file of the image only with the same content", async () => {
  await using scratch = await tempDir();
  const { root, add } = await setUp(scratch);
  await root.write("/etc/passwd", "root");
  await add({ path: "/etc/passwd", content: "root" });
  for (const change of [{ content: "other" }, { link: "group" }]) {
    await assert.rejects(add({ path: "/etc/passwd", ...change }), /already contains \/etc\/passwd/);
  }
});

Deno.test("layOutFiles() follows no link to the files of this host", async () => {
  await using scratch = await tempDir();
  const { unpacked, add } = await setUp(scratch);
  await unpacked.symlink("/etc/leak", "/etc/passwd");
  await assert.rejects(add({ path: "/etc/leak" }), /none of its packages contains \/etc\/leak/);
  const escape = add({ path: "/etc/out", link: scratch.path }, { path: "/etc/out/a", content: "" });
  await assert.rejects(escape, /\/etc\/out is not a directory in the image/);
});
