/** The initramfs: its content, and its format, cpio. */
import { basename, join } from "node:path";
import { concatBytes } from "$lib/codec/bytes.ts";
import { CPIO_TYPES, cpioHeader, cpioPadding } from "$lib/codec/cpio.ts";
import { isLayerFile } from "$lib/image/mod.ts";
import type { ModuleIndex } from "$lib/kmod/mod.ts";
import { NODE_FILES } from "$lib/role/mod.ts";
import { sha256, Tree, walkTree } from "./files.ts";
import { layOutProgram, type ProgramParts } from "./rootfs.ts";
import { type Compression, ZSTD_LEVELS, zstdCached } from "./zstd.ts";

/**
 * The /init script. It sets the role itself, because a `#!` line can have only one argument and the
 * kernel appends words of its command line.
 */
export const INIT = `#!${NODE_FILES.runtime} -A
Object.defineProperty(Deno, "args", {
  value: ["init", ...Deno.args.filter((word) => word === "--warm")],
});
await import("file://${NODE_FILES.bundle}");
`;

/** The init script for a compiled program. Its role ignores the words that the kernel appends. */
const COMPILED_INIT = `#!${NODE_FILES.compiled} init\n`;

/** Bundles in the initramfs. */
const BUNDLES: ReadonlySet<string> = new Set([basename(NODE_FILES.bundle), "init.js"]);

/** Directory of the kernel modules and the file with their load order. */
const EARLY_DIRECTORY = "/usr/lib/modules/early";

/** Content of the initramfs besides the root filesystem. */
export interface InitramfsParts extends ProgramParts {
  /** Paths of kernel modules on this host, in load order. */
  readonly modules: readonly string[];
  /** Drivers of watchdogs. `always` has the order in which to try them. */
  readonly watchdogs: { readonly directory: string; readonly index: ModuleIndex };
}

/** Creates the files of the initramfs in the directory `root`, without the root filesystem. */
export async function layOutInitramfs(root: string, parts: InitramfsParts): Promise<Tree> {
  const tree = new Tree(root);
  await tree.directory("/");
  for (const path of ["/dev", "/sys", "/run", "/root", "/image"]) await tree.directory(path);
  await tree.linkToUsr("bin", "lib", "lib64");
  const bundles = parts.bundles.filter((file) => BUNDLES.has(basename(file)));
  await layOutProgram(tree, { ...parts, bundles });
  // The runtime reads its own path before /proc is mounted.
  await tree.symlink("/proc/self/exe", parts.compiled ? NODE_FILES.compiled : NODE_FILES.runtime);
  await tree.write("/init", parts.compiled ? COMPILED_INIT : INIT, 0o755);
  const names: string[] = [];
  for (const path of parts.modules) {
    const name = path.slice(path.lastIndexOf("/") + 1);
    await tree.copy(path, `${EARLY_DIRECTORY}/${name}`);
    names.push(name);
  }
  await tree.write(`${EARLY_DIRECTORY}/order.json`, JSON.stringify(names));
  const { directory, index } = parts.watchdogs;
  for (const { file } of Object.values(index.modules)) {
    await tree.copy(join(directory, file), `${EARLY_DIRECTORY}/${basename(file)}`);
  }
  await tree.write(`${EARLY_DIRECTORY}/watchdogs.json`, JSON.stringify(index));
  return tree;
}

/**
 * Returns whether a file belongs to the runtime. These files rarely change, so they are compressed
 * separately and cached.
 */
function isRuntime(path: string): boolean {
  return path === NODE_FILES.runtime || /^\/usr\/lib\/\w+-linux-gnu\/|\/ld-linux/.test(path);
}

/**
 * Creates the initramfs from three archives: microcode, layers and root filesystem, uncompressed,
 * then the runtime and all other files, both compressed. The kernel unpacks one after the other.
 */
export async function packInitramfs(
  tree: Tree,
  rootfs: string,
  epochSeconds: number,
  cache: string,
  compression: Compression,
): Promise<Uint8Array<ArrayBuffer>> {
  const all = await initramfsEntries(tree);
  // Directories first, then Intel's file: see layOutMicrocode().
  const ofKernel = all.filter(({ path }) => /^\/kernel(\/|$)/.test(path));
  const microcode = [
    ...ofKernel.filter(({ type }) => type !== "file"),
    ...ofKernel.filter(({ type }) => type === "file").reverse(),
  ];
  const layers = all.filter(({ path }) => isLayerFile(path.slice(1)));
  const entries = all.filter((entry) => !ofKernel.includes(entry) && !layers.includes(entry));
  const image: CpioEntry = {
    type: "file",
    path: "/rootfs.sqsh",
    mode: 0o444,
    content: await Deno.readFile(rootfs),
  };
  const runtime = entries.filter((entry) => entry.type !== "file" || isRuntime(entry.path));
  const rest = entries.filter((entry) => entry.type === "file" && !isRuntime(entry.path));
  // A fixed time keeps the runtime's archive equal for all commits.
  const first = concatBytes([...cpioArchive(runtime, 0)]);
  const second = concatBytes([...cpioArchive(rest, epochSeconds)]);
  const compressed = await zstdCached([first, second], ZSTD_LEVELS[compression], cache);
  const uncompressed = cpioArchive([...microcode, ...layers, image], epochSeconds);
  return concatBytes([...uncompressed, ...compressed]);
}

/** Returns the entries of a tree, and /dev/console, which the kernel opens for /init. */
export async function initramfsEntries({ root }: Tree): Promise<CpioEntry[]> {
  const entries: CpioEntry[] = [];
  for (const { path, info } of await walkTree(root)) {
    const mode = (info.mode ?? 0) & 0o7777;
    const host = join(root, path);
    if (info.isDirectory) entries.push({ type: "directory", path, mode });
    else if (info.isSymlink) {
      entries.push({ type: "symlink", path, target: await Deno.readLink(host) });
    } else entries.push({ type: "file", path, mode, content: await Deno.readFile(host) });
  }
  const device = { major: 5, minor: 1 };
  return [...entries, { type: "device", path: "/dev/console", mode: 0o600, device }];
}

/** An entry of an initramfs, owned by root. Directories must come before their content. */
export type CpioEntry =
  | { readonly type: "directory"; readonly path: string; readonly mode: number }
  | { readonly type: "symlink"; readonly path: string; readonly target: string }
  | {
    readonly type: "device";
    readonly path: string;
    readonly mode: number;
    readonly device: Device;
  }
  | {
    readonly type: "file";
    readonly path: string;
    readonly mode: number;
    readonly content: Uint8Array<ArrayBuffer>;
  };

export interface Device {
  readonly major: number;
  readonly minor: number;
}

/**
 * Encodes entries as a cpio archive in the `newc` format. Inode numbers start at 1 and all times
 * are `mtimeSeconds`, so equal entries give equal bytes.
 */
export function* cpioArchive(
  entries: Iterable<CpioEntry>,
  mtimeSeconds: number,
): Generator<Uint8Array<ArrayBuffer>> {
  let inode = 1;
  for (const entry of entries) {
    const content = contentOf(entry);
    const mode = CPIO_TYPES[entry.type] | (entry.type === "symlink" ? 0o777 : entry.mode);
    const device = entry.type === "device" ? entry.device : { major: 0, minor: 0 };
    yield cpioHeader(entry.path.replace(/^\//, ""), {
      inode: inode++,
      mode,
      mtimeSeconds,
      sizeBytes: content.length,
      device,
    });
    yield content;
    yield new Uint8Array(cpioPadding(content.length));
  }
  yield cpioHeader("TRAILER!!!", {
    inode: 0,
    mode: 0,
    mtimeSeconds: 0,
    sizeBytes: 0,
    device: { major: 0, minor: 0 },
  });
}

function contentOf(entry: CpioEntry): Uint8Array<ArrayBuffer> {
  if (entry.type === "file") return entry.content;
  return new TextEncoder().encode(entry.type === "symlink" ? entry.target : "");
}

/**
 * Decodes a `newc` archive. Yields its entries and returns the position after it.
 *
 * @throws {SyntaxError} when it is malformed
 */
export function* readCpio(bytes: Uint8Array<ArrayBuffer>): Generator<CpioEntry, number> {
  let at = 0;
  const field = (index: number) => {
    const from = at + 6 + index * 8;
    return parseInt(new TextDecoder().decode(bytes.subarray(from, from + 8)), 16);
  };
  for (;;) {
    const magic = new TextDecoder().decode(bytes.subarray(at, at + 6));
    if (magic !== "070701") throw new SyntaxError(`Cannot read cpio: no header at byte ${at}`);
    const mode = field(1);
    const size = field(6);
    const nameLength = field(11);
    const device = { major: field(9), minor: field(10) };
    const nameEnd = at + 110 + nameLength;
    const path = "/" + new TextDecoder().decode(bytes.subarray(at + 110, nameEnd - 1));
    const start = nameEnd + cpioPadding(110 + nameLength);
    if (path === "/TRAILER!!!") return start;
    if (start + size > bytes.length) {
      throw new SyntaxError(`Cannot read cpio: ${path} is truncated`);
    }
    const content = bytes.subarray(start, start + size);
    at = start + size + cpioPadding(size);
    const kind = mode & 0o170000;
    if (kind === CPIO_TYPES.directory) yield { type: "directory", path, mode: mode & 0o7777 };
    else if (kind === CPIO_TYPES.file) yield { type: "file", path, mode: mode & 0o7777, content };
    else if (kind === CPIO_TYPES.symlink) {
      yield { type: "symlink", path, target: new TextDecoder().decode(content) };
    } else if (kind === CPIO_TYPES.device) {
      yield { type: "device", path, mode: mode & 0o7777, device };
    } else throw new SyntaxError(`Cannot read cpio: ${path} has an unknown type`);
  }
}

/** Files that are added after the manifest has been written, and are not part of it. */
const LATER = /^\/(image\/.+|rootfs\.sqsh)$/;

/**
 * Returns a hash of everything but the content of files: types, modes, link targets and device
 * numbers.
 */
export function layoutHash(entries: readonly CpioEntry[]): string {
  const lines = entries.filter(({ path }) => !LATER.test(path)).map((entry) => {
    const mode = entry.type === "symlink" ? "777" : entry.mode.toString(8);
    return `${entry.type} ${mode} ${entry.path} ${detail(entry)}\n`;
  });
  return sha256(lines.sort().join(""));
}

function detail(entry: CpioEntry): string {
  if (entry.type === "symlink") return entry.target;
  return entry.type === "device" ? `${entry.device.major}:${entry.device.minor}` : "";
}
