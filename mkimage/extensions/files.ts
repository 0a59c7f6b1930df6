/** Copies the files of an extension, and the libraries that they need, into a root filesystem. */
import { basename, dirname, join, resolve } from "node:path";
import type { Arch } from "$lib/arch/mod.ts";
import { libraryDirectory } from "../debian_programs.ts";
import { sha256, type Tree, walkTree } from "../files.ts";
import { section } from "../module_set.ts";
import type { Extension, ExtensionFile } from "./definition.ts";

/** Limits the search, because links can form a cycle. */
const MAX_LINKS = 16;

const lstat = (path: string) => Deno.lstat(path).catch(() => undefined);

/** Finds `path` in the unpacked `packages`. Links never lead to the files of this host. */
export async function findInPackages(
  packages: readonly string[],
  path: string,
  links = 0,
): Promise<string | undefined> {
  for (const directory of packages) {
    // This Debian release has some files outside /usr.
    for (const place of [path, path.replace(/^\/usr/, "")]) {
      const found = join(directory, place);
      const info = await lstat(found);
      if (!info) continue;
      if (!info.isSymlink) return found;
      const target = resolve(dirname(place), await Deno.readLink(found));
      return links < MAX_LINKS ? await findInPackages(packages, target, links + 1) : undefined;
    }
  }
  return undefined;
}

/**
 * Adds the files of an extension. They come from its `own` unpacked packages, and libraries also
 * from those of the `image`.
 *
 * @throws {Error} with the cause and the remedy
 */
export async function layOutFiles(
  tree: Tree,
  extension: Pick<Extension, "file" | "files">,
  { own, image, arch }: {
    readonly own: readonly string[];
    readonly image: readonly string[];
    readonly arch: Arch;
  },
): Promise<void> {
  const users = new Map<string, string>();
  const added = new Set([basename(arch.loader)]);
  const copy = async (source: string, path: string) => {
    const bytes = await Deno.readFile(source);
    await addFile(tree, path, bytes, (await Deno.stat(source)).mode! & 0o100 ? 0o755 : 0o644);
    for (const library of neededLibraries(bytes)) users.set(library, path);
    added.add(basename(path));
  };
  for (const file of extension.files) {
    const { path, content, link } = file;
    if (content !== undefined) await addFile(tree, path, new TextEncoder().encode(content), 0o644);
    else if (link !== undefined) await addLink(tree, path, link);
    else {
      const source = await sourceOf(file, extension.file, own);
      if ((await Deno.stat(source)).isFile) await copy(source, path);
      else {
        for (const { path: below, info } of await walkTree(source)) {
          if (info.isFile) await copy(source + below, path + below);
          if (!info.isSymlink) continue;
          await addLink(tree, path + below, await Deno.readLink(source + below));
          added.add(basename(below));
        }
      }
    }
  }
  // The loop also visits the libraries that it adds.
  for (const [library, user] of users) {
    const path = join(libraryDirectory(arch), library);
    if (added.has(library) || await lstat(tree.host(path))) continue;
    const source = await findInPackages([...own, ...image], path) ??
      await findInPackages(own, `/usr/lib/${library}`);
    if (!source) throw new Error(`${user} needs ${library}; add its package to "packages"`);
    await copy(source, path);
  }
}

async function sourceOf(
  { path, from }: ExtensionFile,
  definition: string,
  packages: readonly string[],
): Promise<string> {
  if (from !== undefined) return resolve(dirname(definition), from);
  const source = await findInPackages(packages, path);
  if (!source) {
    throw new Error(`none of its packages contains ${path}; correct "files" or "packages"`);
  }
  return source;
}

/** Writes a file, unless the image has the same one. */
export async function addFile(
  tree: Tree,
  path: string,
  bytes: Uint8Array,
  mode: number,
): Promise<void> {
  const present = await presentAt(tree, path);
  if (!present) return await tree.write(path, bytes, mode);
  if (!present.isFile || sha256(await Deno.readFile(tree.host(path))) !== sha256(bytes)) {
    throw replaces(path);
  }
}

async function addLink(tree: Tree, path: string, target: string): Promise<void> {
  const present = await presentAt(tree, path);
  if (!present) return await tree.symlink(path, target);
  if (!present.isSymlink || await Deno.readLink(tree.host(path)) !== target) throw replaces(path);
}

function replaces(path: string): Error {
  return new Error(`the image already contains ${path}; an extension can only add files`);
}

/** @throws {Error} if a parent is a link, through which the build would write to this host */
async function presentAt(tree: Tree, path: string): Promise<Deno.FileInfo | undefined> {
  for (let parent = dirname(path); parent !== "/"; parent = dirname(parent)) {
    if ((await lstat(tree.host(parent)))?.isDirectory === false) {
      throw new Error(`${parent} is not a directory in the image; choose another path for ${path}`);
    }
  }
  return await lstat(tree.host(path));
}

/** The size of an entry in the dynamic section of ELF64, and the tag of a needed library. */
const DYNAMIC = { entryBytes: 16, needed: 1n } as const;

/** Returns the libraries of a dynamically linked file, and none for any other file. */
function neededLibraries(bytes: Uint8Array<ArrayBuffer>): string[] {
  let entries: Uint8Array;
  let names: Uint8Array;
  try {
    [entries, names] = [section(bytes, ".dynamic"), section(bytes, ".dynstr")];
  } catch {
    return [];
  }
  const view = new DataView(entries.buffer, entries.byteOffset, entries.length);
  const libraries: string[] = [];
  for (let at = 0; at < entries.length; at += DYNAMIC.entryBytes) {
    if (view.getBigUint64(at, true) !== DYNAMIC.needed) continue;
    const from = Number(view.getBigUint64(at + 8, true));
    libraries.push(new TextDecoder().decode(names.subarray(from, names.indexOf(0, from))));
  }
  return libraries;
}
