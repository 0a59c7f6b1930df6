/**
 * Tests upgrades with a genuine installer image to which a registry has added a layer, or that it
 * serves under another tag. All tests use the same machine.
 */
// @size long
import assert from "node:assert/strict";
import { packTar } from "modern-tar";
import { join } from "node:path";
import { lacksProgram } from "$ffi/testing.ts";
import { sha256 } from "../../mkimage/files.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { json, MEDIA } from "../../mkimage/oci/image.ts";
import { renamedInstaller } from "../support/altered_releases.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { type DiskNode, sharedDiskNode } from "../support/disk_node.ts";
import { NEXT_TAG, REPOSITORY } from "../support/installers.ts";
import { UPGRADE_MS } from "../support/node.ts";

const long = { unless: await diskSkipReason() ?? lacksProgram("gcc"), size: "long" } as const;
/** The output of the added program. */
const MARKER = "the unsigned program runs";
const IMAGE = `${REPOSITORY}:${NEXT_TAG}`;

/** The entries of a layer by path: the added program, a directory, or the target of a link. */
type Layer = Readonly<Record<string, "program" | "directory" | `/${string}`>>;

let directory: string;
let machine: DiskNode;
let genuine: BuiltImage;
let program: Uint8Array;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "altered-installer-test-" });
});

Deno.test.afterAll(async () => {
  await machine?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

async function compileProgram(): Promise<Uint8Array> {
  const source = join(directory, "marker.c");
  const output = join(directory, "marker");
  await Deno.writeTextFile(source, `#include <stdio.h>\nint main(void) { puts("${MARKER}"); }\n`);
  const gcc = new Deno.Command("gcc", { args: ["-static", "-o", output, source] });
  assert.ok((await gcc.output()).success);
  return await Deno.readFile(output);
}

/** Returns the genuine installer with one more layer. */
async function withLayer(layer: Layer): Promise<BuiltImage> {
  const tar = await packTar(
    Object.entries(layer).map(([name, entry]) => {
      const header = { name, mode: 0o755, size: 0 };
      if (entry === "program") {
        return { header: { ...header, size: program.length }, body: program };
      }
      if (entry === "directory") return { header: { ...header, type: entry } };
      return { header: { ...header, type: "symlink" as const, linkname: entry } };
    }),
  );
  const { layout } = genuine;
  const add = async (mediaType: string, bytes: Uint8Array) => {
    const digest = `sha256:${sha256(bytes)}`;
    await Deno.writeFile(layout.path(digest), bytes);
    return { mediaType, digest, size: bytes.length };
  };
  const manifest = await layout.manifest(genuine.manifest);
  const config = JSON.parse(await Deno.readTextFile(layout.path(manifest.config.digest)));
  const added = await add(MEDIA.layer, tar);
  config.rootfs.diff_ids.push(added.digest);
  const altered = {
    ...manifest,
    config: await add(MEDIA.config, json(config)),
    layers: [...manifest.layers, added],
  };
  return { ...genuine, manifest: await add(MEDIA.manifest, json(altered)) };
}

bootTest("a node runs from a disk with the image", async () => {
  program = await compileProgram();
  genuine = await renamedInstaller(NEXT_TAG, join(directory, "genuine"));
  machine = await sharedDiskNode(directory);
}, { ...long, startsMachine: true });

const MOUNT_POINTS = "usr/bin usr/sbin usr/lib lib lib64 etc mnt dev proc sys".split(" ");

const REFUSED: Readonly<Record<string, Layer>> = {
  "a link at each mount point": {
    "x/deno": "program",
    ...Object.fromEntries(MOUNT_POINTS.map((path) => [path, "/x"])),
  },
  "a link whose target changes after a later mount": {
    "d1/d2/d3/": "directory",
    "d1/x/": "directory",
    "x/deno": "program",
    "lib/node": "/d1/d2/d3",
    "usr/bin": "/lib/node/../../x",
  },
  "a link instead of an optional part": { "usr/install/vmlinuz": "/dev/vda" },
  "another file beside the installer": { "usr/install/deno.json": "program" },
};

for (const [name, layer] of Object.entries(REFUSED)) {
  bootTest(`an upgrade is refused if the image has ${name}`, async () => {
    const { node, user, images } = machine;
    images[NEXT_TAG] = await withLayer(layer);
    const { stderr } = await user.run(["upgrade", "--image", IMAGE]);
    assert.match(stderr, /it contains "\/.*", which is not signed/);
    assert.doesNotMatch(await node.vm.console(), new RegExp(`${MARKER}|upgrade sequence`));
  }, long);
}

bootTest("an upgrade is refused if the registry serves an older release for the tag", async () => {
  machine.images["v9.0.0"] = genuine;
  const { stderr } = await machine.user.run(["upgrade", "--image", `${REPOSITORY}:v9.0.0`]);
  assert.ok(stderr.includes(`it contains ${NEXT_TAG} instead of v9.0.0`), stderr);
}, long);

bootTest(
  "a staged upgrade ignores a moved tag, and a program among the licence texts",
  async () => {
    const { node, user, images } = machine;
    images[NEXT_TAG] = await withLayer({
      "usr/share/doc/deno": "program",
      "usr/bin/": "directory",
    });
    images["staged"] = images[NEXT_TAG];
    // A boot on a busy host takes longer than the shared node's trial of 40 seconds.
    const config = node.identity.config.replace("upgrade.trial=40", "upgrade.trial=500");
    const file = await user.file("long-trial.yaml", config);
    await user.print(["apply-config", "--on-reboot", "--skip-trial", "--file", file]);
    await user.print(["upgrade", "--wait=false", "--stage", "--image", IMAGE]);
    images[NEXT_TAG] = await withLayer({ "usr/bin/deno": "program" });
    await node.vm.until(/slot B is healthy and now permanent/, UPGRADE_MS);
    assert.doesNotMatch(await node.vm.console(), new RegExp(MARKER));
  },
  long,
);
