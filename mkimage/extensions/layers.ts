/** Builds the provided extensions of an image: their layers, their microcode and their indexes. */
import { join } from "node:path";
import { BUILT_IN_EXTENSIONS, type Layer, layerFile, type Part } from "$lib/image/mod.ts";
import { type ModuleEntry, type ModuleIndex, moduleName } from "$lib/kmod/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { Input, Inputs } from "../archives.ts";
import { hashFile, partOf, Tree, walkTree } from "../files.ts";
import { layOutModuleIndex } from "../host_files.ts";
import type { KernelModules } from "../module_set.ts";
import type { Lock } from "../packages.ts";
import { layOutModules } from "../rootfs.ts";
import { licenceOf } from "../sbom.ts";
import { makeSquashfs } from "../squashfs.ts";
import { run } from "../tools.ts";
import { appendVerity } from "../verity.ts";
import type { Compression } from "../zstd.ts";
import type { Extension } from "./definition.ts";
import { layOutExtension } from "./layout.ts";
import { layOutMicrocode } from "./microcode.ts";
import { withExtensionPackages } from "./packages.ts";

export interface LayerOptions {
  /** The root filesystem, which stays unchanged. Layers have only the files that it lacks. */
  readonly root: Tree;
  readonly inputs: Inputs;
  readonly kernel: KernelModules;
  /** The modules in `root`. */
  readonly modules: ModuleIndex;
  readonly release: string;
  /** The extensions in `root`, which `--extension` has named. */
  readonly own: readonly Extension[];
  readonly lock: Lock;
  readonly compression: Compression;
  readonly cache: string;
  /** A directory for temporary files, on the filesystem of `root`. */
  readonly work: string;
  readonly say: (line: string) => void;
}

/** Describes the files that `buildLayers` has written. */
export interface BuiltLayers {
  /** The extensions that were built, by name. Microcode has no layer. */
  readonly layers: Readonly<Record<string, { readonly layer?: Layer }>>;
  /** The files in `LAYER_OUTPUT.image`. */
  readonly parts: readonly Part[];
  /** The packages that the root filesystem does not use. */
  readonly packages: readonly Pick<Input, "name" | "version" | "sha256">[];
}

/** The directories of `buildLayers`, by the place to which an image copies their content. */
export const LAYER_OUTPUT = { rootfs: "rootfs", initramfs: "initramfs", image: "image" } as const;

/** Returns the extensions that suit the kernel and the architecture, and that `own` lacks. */
export function suitableExtensions(
  provided: readonly Extension[],
  { own, kernel, lock }: Pick<LayerOptions, "own" | "kernel" | "lock">,
): Extension[] {
  const ownServices = own.flatMap(({ services }) => services).map(({ name }) => name);
  const isReplaced = ({ name, services }: Extension) =>
    own.some((extension) => extension.name === name) ||
    services.some((service) => ownServices.includes(service.name));
  const loadsModules = kernel.files.size > 0;
  const hasModule = (name: string) =>
    loadsModules && (kernel.files.has(name) || kernel.builtin.has(name));
  return provided
    .filter(({ architectures }) => architectures.includes(lock.arch.name))
    .filter(({ modules }) => modules.map(moduleName).every(hasModule))
    .filter((extension) => !isReplaced(extension));
}

/** Builds extensions into the directories of `LAYER_OUTPUT` in `output`. */
export async function buildLayers(
  extensions: readonly Extension[],
  given: LayerOptions,
  output: string,
): Promise<BuiltLayers> {
  const { work, cache, compression, say } = given;
  const inputs = await withExtensionPackages(
    given.inputs,
    { ...given, extensions },
    join(work, "in"),
  );
  const options = { ...given, inputs };
  const rootfs = await newTree(join(output, LAYER_OUTPUT.rootfs));
  const initramfs = await newTree(join(output, LAYER_OUTPUT.initramfs));
  const image = await newTree(join(output, LAYER_OUTPUT.image));
  const layers: Record<string, { layer?: Layer }> = {};
  const parts: Part[] = [];
  const trees: LayerTree[] = [];
  for (const extension of extensions) {
    const { name } = extension;
    say(`  building the ${name} extension`);
    if (extension.microcode !== undefined) {
      await layOutMicrocode(initramfs, [extension], inputs.get);
      await layOutLicences(rootfs, extension, inputs);
      layers[name] = {};
      continue;
    }
    const laidOut = await layOutLayer(extension, options);
    if (!laidOut) continue;
    trees.push(laidOut);
    const isBuiltIn = BUILT_IN_EXTENSIONS.includes(name);
    const file = (isBuiltIn ? initramfs : image).host(layerFile(name));
    // A fixed time keeps a layer equal for all commits.
    await makeSquashfs(laidOut.tree.root, file, 0, cache, compression);
    const verity = await appendVerity(file);
    const part = await partOf(layerFile(name), file);
    layers[name] = { layer: { sizeBytes: part.sizeBytes, verity } };
    if (!isBuiltIn) parts.push(part);
  }
  await refuseConflicts(trees);
  await layOutIndexes(rootfs, trees, options);
  const packages = inputs.packages.slice(given.inputs.packages.length)
    .map(({ name, version, sha256 }) => ({ name, version, sha256 }));
  return { layers, parts, packages };
}

async function newTree(directory: string): Promise<Tree> {
  const tree = new Tree(directory);
  await tree.directory("/");
  return tree;
}

/** The files of a layer, and the modules among them. */
interface LayerTree {
  readonly name: string;
  readonly tree: Tree;
  readonly modules: ModuleIndex["modules"];
}

/** Returns undefined if an extension in the root filesystem has taken one of its paths. */
async function layOutLayer(
  extension: Extension,
  options: LayerOptions,
): Promise<LayerTree | undefined> {
  const { root, inputs, kernel, release, own, work, say } = options;
  const { name } = extension;
  const tree = new Tree(join(work, `layer-${name}`));
  // An extension never writes to a file that exists, so hard links are safe.
  await run("cp", ["--archive", "--link", root.root, tree.root]);
  let index: ModuleIndex;
  try {
    index = await layOutExtension(tree, extension, options);
  } catch (error) {
    if (own.length === 0) throw error;
    say(`  leaving out ${name}: ${messageOf(error)}`);
    return undefined;
  }
  await removeFilesOf(root, tree);
  const added = Object.entries(index.modules).filter(([name]) => !options.modules.modules[name]);
  for (const [, { file }] of added) {
    await tree.copy(join(kernel.directory, file), `/usr/lib/modules/${release}/${file}`);
  }
  await layOutLicences(tree, extension, inputs);
  return { name, tree, modules: Object.fromEntries(added) };
}

/** Removes the entries of `root` from `tree`, except for the directories that have new files. */
async function removeFilesOf(root: Tree, tree: Tree): Promise<void> {
  for (const { path, info } of (await walkTree(root.root)).reverse()) {
    const children = info.isDirectory ? await Array.fromAsync(Deno.readDir(tree.host(path))) : [];
    if (children.length === 0) await Deno.remove(tree.host(path));
  }
}

async function layOutLicences(tree: Tree, { packages }: Extension, inputs: Inputs): Promise<void> {
  for (const name of packages) {
    await tree.copy(await licenceOf(inputs.get, name), `/usr/share/doc/${name}/copyright`);
  }
}

/** @throws {Error} if two layers have different files at one path; one would hide the other */
async function refuseConflicts(layers: readonly LayerTree[]): Promise<void> {
  const known = new Map<string, { readonly name: string; readonly content: string }>();
  for (const { name, tree } of layers) {
    for (const { path, info } of await walkTree(tree.root)) {
      const content = await describe(tree.host(path), info);
      const other = known.get(path) ?? { name, content };
      known.set(path, other);
      if (other.content === content) continue;
      throw new Error(
        `Cannot add the extension ${name}: ${other.name} provides a different ${path}`,
      );
    }
  }
}

async function describe(path: string, info: Deno.FileInfo): Promise<string> {
  if (info.isDirectory) return "directory";
  return info.isSymlink ? `link ${await Deno.readLink(path)}` : (await hashFile(path)).sha256;
}

/**
 * Writes the indexes of modules for the root filesystem. They list the modules of all layers,
 * because a layer cannot replace a file.
 */
async function layOutIndexes(
  rootfs: Tree,
  layers: readonly LayerTree[],
  { kernel, modules: index, release, work }: LayerOptions,
): Promise<void> {
  if (layers.every(({ modules }) => Object.keys(modules).length === 0)) return;
  const modules: Record<string, ModuleEntry> = { ...index.modules };
  for (const layer of layers) {
    for (const [name, entry] of Object.entries(layer.modules)) {
      modules[name] = { ...entry, extensions: [...modules[name]?.extensions ?? [], layer.name] };
    }
  }
  const all = await newTree(join(work, "all-modules"));
  await all.linkToUsr("lib");
  await layOutModules(all, { kernel, modules: { ...index, modules }, release });
  await layOutModuleIndex(all, kernel, release);
  const directory = `/usr/lib/modules/${release}`;
  for await (const { name, isFile } of Deno.readDir(all.host(directory))) {
    if (isFile) await rootfs.copy(all.host(`${directory}/${name}`), `${directory}/${name}`);
  }
}
