/**
 * Creates installers of releases that are signed and complete. Most of them do not boot. Each is
 * the built image under another tag; the broken ones have a modified initramfs.
 */
import { join } from "node:path";
import { EMULATED_ARGUMENTS } from "$lib/cmdline/mod.ts";
import { concatBytes } from "$lib/codec/bytes.ts";
import { tempDir } from "$lib/files/mod.ts";
import { NODE_FILES } from "$lib/role/mod.ts";
import type { SecureBootKey } from "../../mkimage/assets/authenticode.ts";
import { packInstaller } from "../../mkimage/assets/installer.ts";
import { readRelease, type Release } from "../../mkimage/assets/release.ts";
import { bundle } from "../../mkimage/bundle.ts";
import { cpioArchive, type CpioEntry, readCpio } from "../../mkimage/initramfs.ts";
import { partOf } from "../../mkimage/files.ts";
import type { ImageManifest } from "../../mkimage/image.ts";
import { developmentKeys, signWith } from "../../mkimage/keys.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { CACHE, KEY_DIR, ROOT } from "../../mkimage/paths.ts";
import { makeSquashfs } from "../../mkimage/squashfs.ts";
import { appendVerity } from "../../mkimage/verity.ts";
import type { Fault } from "./faults/early.ts";
import { DIST } from "./node.ts";

/** The defect of a release. */
export type Broken = Fault | "panic" | "emptyRootfs";

type Bytes = Uint8Array<ArrayBuffer>;

/** Creates the installer of a broken release in the directory `output`. */
export async function brokenInstaller(
  broken: Broken,
  tag: string,
  output: string,
  image = DIST,
): Promise<BuiltImage> {
  const release = await renamed(tag, image);
  return await pack(release, await brokenInitramfs(broken, release), output);
}

/**
 * Creates the installer of the built image under another tag in the directory `output`. Signs it
 * for Secure Boot if a key is given.
 */
export async function renamedInstaller(
  tag: string,
  output: string,
  secureBoot?: SecureBootKey,
  image = DIST,
): Promise<BuiltImage> {
  const release = await renamed(tag, image, secureBoot);
  return await pack(release, release.initramfs, output);
}

/** Like `renamedInstaller`, but with the layers of all extensions. */
export async function installerWithLayers(
  tag: string,
  output: string,
  { secureBoot, image = DIST }: {
    readonly secureBoot?: SecureBootKey | undefined;
    readonly image?: string;
  } = {},
): Promise<BuiltImage> {
  return await packInstaller(await renamed(tag, image, secureBoot), await packOptions(output));
}

async function renamed(
  version: string,
  image: string,
  secureBoot?: SecureBootKey,
): Promise<Release> {
  const release = await readRelease({ image, cache: CACHE, secureBoot, say: () => {} });
  return { ...release, manifest: { ...release.manifest, version } };
}

async function pack(release: Release, initramfs: Bytes, output: string): Promise<BuiltImage> {
  return await packInstaller({
    ...release,
    // These tests add no extension, and a smaller installer is faster.
    layers: () => Promise.resolve({}),
    program: (kernelArguments) => release.program(kernelArguments, initramfs),
  }, await packOptions(output));
}

async function packOptions(output: string) {
  return { output, privateKey: await privateKey(), extraArguments: EMULATED_ARGUMENTS, say() {} };
}

async function brokenInitramfs(broken: Broken, { initramfs, manifest }: Release): Promise<Bytes> {
  switch (broken) {
    case "panic":
      // An initramfs of zeros has no init, so the kernel panics.
      return new Uint8Array(512);
    case "emptyRootfs":
      return withFiles(withoutRootfs(initramfs), await emptyImage(manifest));
    case "earlySpin":
      return withFiles(withoutRootfs(initramfs), await earlyStage(broken, manifest));
    case "blockedLoop":
    case "noContainerd":
      return withFiles(initramfs, await earlyStage(broken, manifest));
  }
}

/** Returns the initramfs without its first archive, which contains the root filesystem. */
export function withoutRootfs(initramfs: Bytes): Bytes {
  const entries = readCpio(initramfs);
  for (;;) {
    const { done, value } = entries.next();
    if (done) return initramfs.subarray(value);
  }
}

/**
 * Appends an archive with files. The kernel unpacks all archives in order, so later files replace
 * earlier ones.
 */
export function withFiles(initramfs: Bytes, files: Readonly<Record<string, Bytes>>): Bytes {
  const entries = Object.entries(files).map(([path, content]): CpioEntry => ({
    type: "file",
    path,
    mode: 0o444,
    content,
  }));
  const aligned = new Uint8Array((4 - initramfs.length % 4) % 4);
  return concatBytes([initramfs, aligned, ...cpioArchive(entries, 0)]);
}

/** Returns the files of an early boot stage with this fault. */
async function earlyStage(fault: Fault, manifest: ImageManifest): Promise<Record<string, Bytes>> {
  const { version: tag, sha, built } = manifest;
  const output = await Deno.makeTempFile({ prefix: "early-stage-", suffix: ".js" });
  try {
    await bundle(join(ROOT, "tests/support/faults/early.ts"), output, { tag, sha, built });
    return {
      [NODE_FILES.bundle.replace("node.js", "init.js")]: await Deno.readFile(output),
      "/fault": new TextEncoder().encode(fault),
    };
  } finally {
    await Deno.remove(output);
  }
}

/** Returns an empty root filesystem and its signed manifest. */
async function emptyImage(manifest: ImageManifest): Promise<Record<string, Bytes>> {
  await using work = await tempDir("empty-image-");
  const tree = join(work.path, "tree");
  const rootfs = join(work.path, "rootfs.sqsh");
  await Deno.mkdir(tree);
  await makeSquashfs(tree, rootfs, 0);
  const verity = await appendVerity(rootfs);
  const parts = [await partOf("rootfs.sqsh", rootfs)];
  const signed = new TextEncoder().encode(JSON.stringify({ ...manifest, verity, parts }));
  return {
    "/rootfs.sqsh": await Deno.readFile(rootfs),
    "/image/manifest.json": signed,
    "/image/manifest.json.sig": await signWith(await privateKey(), signed),
  };
}

async function privateKey(): Promise<string> {
  return (await developmentKeys(KEY_DIR)).privateKey;
}
