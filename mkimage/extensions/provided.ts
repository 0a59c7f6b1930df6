/**
 * Adds the provided extensions to an image. They do not depend on the programs of the node, so a
 * cache has them for most builds.
 */
import { basename, dirname, join } from "node:path";
import { exclusively } from "$lib/files/host_cache.ts";
import { readIfPresent, removeTree } from "$lib/files/mod.ts";
import {
  BUILT_IN_EXTENSIONS,
  isLayerFile,
  type Part,
  type ProvidedExtension,
} from "$lib/image/mod.ts";
import { NODE_FILES } from "$lib/role/mod.ts";
import type { Input } from "../archives.ts";
import { hashFile, makeWorkDirectory, sha256, type Tree, walkTree } from "../files.ts";
import { ROOT } from "../paths.ts";
import { type Extension, providedNames, readExtensions } from "./definition.ts";
import {
  buildLayers,
  type BuiltLayers,
  LAYER_OUTPUT,
  type LayerOptions,
  suitableExtensions,
} from "./layers.ts";
import { manifestEntry } from "./layout.ts";

/** The provided extensions of an image. */
export interface Provided {
  /** Their entries in the manifest. */
  readonly entries: readonly ProvidedExtension[];
  /** The layers that are files of the image, for the manifest. */
  readonly parts: readonly Part[];
  /** The packages that only they use, for the bill of materials. */
  readonly packages: readonly Omit<Input, "directory">[];
}

/**
 * Adds the indexes of their modules to the root filesystem, the built-in extensions to the
 * initramfs, and the other layers to the directory `output`.
 */
export async function addProvidedExtensions(
  options: LayerOptions,
  { initramfs, output, tag }: {
    readonly initramfs: Tree;
    readonly output: string;
    readonly tag: string;
  },
): Promise<Provided> {
  const { root, lock } = options;
  const extensions = suitableExtensions(await readExtensions(await providedNames()), options);
  const directory = await cachedLayers(extensions, options);
  const built: BuiltLayers = JSON.parse(await Deno.readTextFile(join(directory, RECORD)));
  await copyFiles(join(directory, LAYER_OUTPUT.rootfs), root);
  await copyFiles(join(directory, LAYER_OUTPUT.initramfs), initramfs);
  for (const { name } of await Array.fromAsync(Deno.readDir(output))) {
    if (isLayerFile(name)) await Deno.remove(join(output, name));
  }
  for (const { name } of built.parts) {
    await Deno.copyFile(join(directory, LAYER_OUTPUT.image, name), join(output, name));
  }
  const entries = extensions.filter(({ name }) => built.layers[name]).map((extension) => ({
    ...manifestEntry(extension, (name) => lock.debian[name]?.version, tag),
    isBuiltIn: BUILT_IN_EXTENSIONS.includes(extension.name),
    ...built.layers[extension.name],
  }));
  const packages = built.packages
    .map((locked) => ({ ...locked, type: "deb", arch: lock.arch } as const));
  return { entries, parts: built.parts, packages };
}

async function copyFiles(directory: string, tree: Tree): Promise<void> {
  for (const { path, info } of await walkTree(directory)) {
    if (info.isDirectory) await tree.directory(path);
    else await tree.copy(join(directory, path), path);
  }
}

/** The file with the `BuiltLayers` of a directory in the cache. */
const RECORD = "layers.json";
/** The number of builds in the cache. Each has about 60 MB. */
const KEPT_BUILDS = 8;

/** Returns the directory of the cache that has these extensions, and builds them if necessary. */
async function cachedLayers(
  extensions: readonly Extension[],
  options: LayerOptions,
): Promise<string> {
  const parent = join(options.cache, "layers");
  const key = await inputHash(extensions, options);
  const directory = join(parent, key);
  await exclusively(join(options.cache, "locks", `layers-${key}`), async () => {
    if (await readIfPresent(join(directory, RECORD)) !== undefined) return;
    const temporary = await makeWorkDirectory(parent, key);
    const built = await buildLayers(extensions, options, temporary);
    await Deno.writeTextFile(join(temporary, RECORD), JSON.stringify(built));
    await removeTree(directory);
    await Deno.rename(temporary, directory);
  });
  await Deno.utime(directory, new Date(), new Date());
  await removeOldBuilds(parent);
  return directory;
}

async function removeOldBuilds(parent: string): Promise<void> {
  const builds: { path: string; usedMs: number }[] = [];
  for await (const { name } of Deno.readDir(parent)) {
    const path = join(parent, name);
    // Another build may have renamed or removed it.
    const info = await Deno.stat(path).catch(() => undefined);
    if (info?.mtime) builds.push({ path, usedMs: info.mtime.getTime() });
  }
  builds.sort((a, b) => b.usedMs - a.usedMs);
  for (const { path } of builds.slice(KEPT_BUILDS)) await removeTree(path);
}

/** The directories with the definitions, and with the code that builds layers. */
const SOURCES = ["mkimage", "mkimage/extensions", "lib/kmod"].map((name) => join(ROOT, name));

/** Returns a hash of everything on which the result of `buildLayers` depends. */
async function inputHash(
  extensions: readonly Extension[],
  { root, inputs, modules, lock, compression }: LayerOptions,
): Promise<string> {
  const sources: string[] = [];
  for (const directory of SOURCES) {
    for await (const { name, isFile } of Deno.readDir(directory)) {
      if (!isFile || name.endsWith("_test.ts")) continue;
      const file = await hashFile(join(directory, name));
      sources.push(`${basename(directory)}/${name} ${file.sha256}`);
    }
  }
  // Layers leave out the files that the root filesystem has, whatever their content.
  const paths = (await walkTree(root.root)).map(({ path }) => path)
    // The names of bundles change with their content.
    .filter((path) => !path.startsWith(`${dirname(NODE_FILES.bundle)}/`));
  const names = extensions.map(({ name }) => name);
  const packages = inputs.packages.map((input) => input.sha256);
  const facts = [sources.sort(), paths, names, packages, modules, lock.debian, compression];
  return sha256(JSON.stringify(facts)).slice(0, 32);
}
