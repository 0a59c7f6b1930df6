import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { type TempDir, tempDir } from "$lib/files/mod.ts";
import { Tree } from "../files.ts";
import { KERNEL_SOURCE } from "../packages.ts";
import { isOnPath, run } from "../tools.ts";
import { unpackSource } from "./build.ts";

const SCRIPT = `${KERNEL_SOURCE}/scripts/gen-randstruct-seed.sh`;

/** Creates a package with the layout of Debian's kernel source. Returns its path. */
async function sourcePackage({ path }: TempDir): Promise<string> {
  const tree = new Tree(join(path, "package"));
  const fields = ["Package: source", "Version: 1", "Architecture: all", "Description: source"];
  await tree.write("/DEBIAN/control", `${fields.join("\n")}\nMaintainer: nobody\n`);
  await tree.write(`/usr/share/doc/${KERNEL_SOURCE}/copyright`, "GPL");
  await tree.write(`/usr/src/${SCRIPT}`, "#!/bin/sh\nSEED=$(od /dev/urandom)\n");
  const cwd = tree.host("/usr/src");
  await run("tar", ["-cJf", `${KERNEL_SOURCE}.tar.xz`, "--remove-files", KERNEL_SOURCE], { cwd });
  await run("dpkg-deb", ["--build", "-Znone", tree.root, join(path, "source.deb")]);
  return join(path, "source.deb");
}

Deno.test({
  name: "unpackSource() pins the seed, keeps a tree of the same package, and replaces any other",
  ignore: !await isOnPath("dpkg-deb") || !await isOnPath("xz"),
  async fn() {
    await using scratch = await tempDir();
    const file = await sourcePackage(scratch);
    const tree = join(scratch.path, "tree");
    const object = join(tree, "out/main.o");
    const unpack = (sha256: string) =>
      unpackSource(tree, { version: "1", sha256 }, () => Promise.resolve(file));
    await new Tree(tree).write("/out/main.o", "from an interrupted run");
    await unpack("aa");
    assert.equal(existsSync(object), false);
    assert.equal(await Deno.readTextFile(join(tree, SCRIPT)), "#!/bin/sh\nSEED=aa\n");
    await Deno.writeTextFile(object, "");
    await unpack("aa");
    assert.equal(existsSync(object), true);
    await unpack("bb");
    assert.equal(existsSync(object), false);
  },
});
