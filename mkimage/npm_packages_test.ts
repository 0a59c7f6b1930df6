import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { bundle } from "./bundle.ts";
import { Tree } from "./files.ts";
import { bundledPackages, layOutNpmLicences } from "./npm_packages.ts";
import { ROOT } from "./paths.ts";

const ignore = await Deno.stat("/usr/share/common-licenses").then(() => false, () => true);

Deno.test(
  "bundledPackages() finds indirect dependencies, too, each with a licence",
  { ignore },
  async () => {
    await using scratch = await tempDir();
    const output = join(scratch.path, "trustd.js");
    await bundle(join(ROOT, "cmd/trustd/main.ts"), output, { tag: "v1", sha: "abc", built: "now" });
    const packages = await bundledPackages([output]);
    const tree = new Tree(join(scratch.path, "root"));
    await layOutNpmLicences(tree, packages);
    const licenceOf = (name: string, file: string) => {
      const { version } = packages.find((one) => one.name === name) ?? assert.fail(name);
      return Deno.readTextFile(tree.host(`/usr/share/doc/npm/${name}@${version}/${file}`));
    };
    assert.match(await licenceOf("@peculiar/x509", "LICENSE"), /MIT License/);
    assert.match(await licenceOf("asn1js", "LICENSE"), /Redistribution/);
    assert.match(await licenceOf("@bufbuild/protobuf", "copyright"), /Google[^]*Apache License/);
    assert.ok(!packages.some(({ name }) => name === "esbuild"));
  },
);
