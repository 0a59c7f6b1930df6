/**
 * Images for tests: the built image with other files in its root filesystem, signed with the same
 * key. Nothing is downloaded or compiled. Unchanged blocks come from the build cache.
 */
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { basename, dirname, join } from "node:path";
import { concatBytes } from "$lib/codec/bytes.ts";
import { tempDir } from "$lib/files/mod.ts";
import { isLayerFile } from "$lib/image/mod.ts";
import { NODE_FILES, ROLES } from "$lib/role/mod.ts";
import { warmRoles } from "../../mkimage/bundle.ts";
import { cpioArchive, type CpioEntry, readCpio } from "../../mkimage/initramfs.ts";
import { osRelease } from "../../mkimage/rootfs.ts";
import { partOf, Tree } from "../../mkimage/files.ts";
import type { ImageManifest } from "../../mkimage/image.ts";
import { developmentKeys, signWith } from "../../mkimage/keys.ts";
import { CACHE, IMAGE_NAMES, KEY_DIR } from "../../mkimage/paths.ts";
import { run } from "../../mkimage/tools.ts";
import { makeSquashfs } from "../../mkimage/squashfs.ts";
import { appendVerity } from "../../mkimage/verity.ts";
import { openInitramfs } from "../../mkimage/verify.ts";
import { zstd } from "../../mkimage/zstd.ts";
import { withoutRootfs } from "./altered_releases.ts";
import { DIST } from "./node.ts";

/** Differences from the built image. */
export interface Alteration {
  /** Release tag of the image. Default: that of the built image. */
  readonly tag?: string;
  /** A program that replaces all programs of the node. */
  readonly program?: string;
}

/** Writes an altered image to `output`, unless it is up to date. Returns `output`. */
export async function alteredImage(
  output: string,
  { tag, program }: Alteration,
): Promise<string> {
  const original: ImageManifest = JSON.parse(
    await Deno.readTextFile(join(DIST, IMAGE_NAMES.manifest)),
  );
  if (program !== undefined && original.layout === "compiled") {
    throw new Error("Cannot replace the programs of a compiled image: run without --compiled");
  }
  const version = tag ?? original.version;
  const inputs = JSON.stringify([original.verity.rootHash, original.provided, version, program]);
  const record = join(output, "inputs.json");
  if (await Deno.readTextFile(record).catch(() => "") === inputs) return output;
  await Deno.remove(output, { recursive: true }).catch(() => {});
  await Deno.mkdir(output, { recursive: true });
  await using work = await tempDir("altered-image-");
  const root = join(work.path, "root");
  const rootfs = join(output, IMAGE_NAMES.rootfs);
  await run("unsquashfs", ["-q", "-n", "-d", root, join(DIST, IMAGE_NAMES.rootfs)]);
  const tree = new Tree(root);
  if (program !== undefined) await replacePrograms(tree, program);
  else if (original.layout === "compiled") await renameCompiled(tree, original.version, version);
  else await rename(tree, version);
  await makeSquashfs(root, rootfs, 0, CACHE);
  // A machine runs the initramfs's copy of a compiled program.
  const { compiled } = NODE_FILES;
  const executable = original.layout === "compiled"
    ? await Deno.readFile(tree.host(compiled))
    : undefined;
  const vmlinuz = join(output, IMAGE_NAMES.vmlinuz);
  await Deno.copyFile(join(DIST, IMAGE_NAMES.vmlinuz), vmlinuz);
  const layers = original.parts.filter(({ name }) => isLayerFile(name));
  for (const { name } of layers) await Deno.copyFile(join(DIST, name), join(output, name));
  const manifest = new TextEncoder().encode(JSON.stringify({
    ...original,
    version,
    verity: await appendVerity(rootfs),
    initramfs: await Promise.all(
      original.initramfs.map((part) =>
        part.name === compiled ? partOf(compiled, tree.host(compiled)) : part
      ),
    ),
    parts: [
      await partOf(IMAGE_NAMES.rootfs, rootfs),
      await partOf(IMAGE_NAMES.vmlinuz, vmlinuz),
      ...layers,
    ],
  }));
  const signature = await signWith((await developmentKeys(KEY_DIR)).privateKey, manifest);
  await Deno.writeFile(join(output, IMAGE_NAMES.manifest), manifest);
  await Deno.writeFile(join(output, IMAGE_NAMES.signature), signature);
  await Deno.copyFile(join(DIST, IMAGE_NAMES.publicKey), join(output, IMAGE_NAMES.publicKey));
  await Deno.writeFile(
    join(output, IMAGE_NAMES.initramfs),
    await initramfs(rootfs, executable, {
      "/image/manifest.json": manifest,
      "/image/manifest.json.sig": signature,
    }),
  );
  await Deno.writeTextFile(record, inputs);
  return output;
}

/** Changes the release tag in the programs and in the root filesystem. */
async function rename(tree: Tree, tag: string): Promise<void> {
  const program = await Deno.readTextFile(tree.host(NODE_FILES.bundle));
  const [stamp = ""] = program.split("\n", 1);
  const renamed = stamp.replace(/"tag":"[^"]+"/, `"tag":${JSON.stringify(tag)}`);
  await tree.write(NODE_FILES.bundle, renamed + program.slice(stamp.length));
  await tree.write("/etc/os-release", osRelease(tag));
}

/** Like `rename()`, for a compiled program. The new tag must have the same length. */
async function renameCompiled(tree: Tree, from: string, to: string): Promise<void> {
  assert.equal(to.length, from.length, `Cannot rename a compiled ${from} to ${to}`);
  const program = Buffer.from(await Deno.readFile(tree.host(NODE_FILES.compiled)));
  const stamp = (tag: string) => `globalThis.BUILD={"tag":"${tag}"`;
  program.write(stamp(to), program.indexOf(stamp(from)));
  await tree.write(NODE_FILES.compiled, program, 0o755);
  await tree.write("/etc/os-release", osRelease(to));
}

async function replacePrograms(tree: Tree, program: string): Promise<void> {
  await Deno.remove(tree.host(dirname(NODE_FILES.bundle)), { recursive: true });
  await tree.write(NODE_FILES.bundle, program);
  await warmRoles(tree, ROLES.filter((role) => role !== "init"));
}

/**
 * Returns the built image's initramfs with another root filesystem. `files` replace those at the
 * same paths, and `executable` replaces a compiled program.
 */
async function initramfs(
  rootfs: string,
  executable: Uint8Array<ArrayBuffer> | undefined,
  files: Readonly<Record<string, Uint8Array<ArrayBuffer>>>,
): Promise<Uint8Array<ArrayBuffer>> {
  const original = await Deno.readFile(join(DIST, IMAGE_NAMES.initramfs));
  const early = executable ? await earlyStageWith(executable, original) : withoutRootfs(original);
  const content = await Deno.readFile(rootfs);
  const path = `/${basename(rootfs)}`;
  // The first archive also has the built-in extensions.
  const kept = [...readCpio(original)].filter((entry) => entry.path !== path);
  const image = [...cpioArchive([...kept, { type: "file", path, mode: 0o444, content }], 0)];
  const entries = Object.entries(files).map(([path, content]): CpioEntry => ({
    type: "file",
    path,
    mode: 0o444,
    content,
  }));
  // As in a built image, every archive after the first is compressed.
  return concatBytes([...image, early, await zstd(concatBytes([...cpioArchive(entries, 0)]), 1)]);
}

/** Like `withoutRootfs()`, but with another compiled program. */
async function earlyStageWith(
  content: Uint8Array<ArrayBuffer>,
  original: Uint8Array<ArrayBuffer>,
): Promise<Uint8Array<ArrayBuffer>> {
  const entries = (await openInitramfs(original)).slice([...readCpio(original)].length)
    .map((entry) => entry.path === NODE_FILES.compiled ? { ...entry, content } : entry);
  return await zstd(concatBytes([...cpioArchive(entries, 0)]), 1);
}
