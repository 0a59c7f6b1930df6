/** Bundles the programs, and fills the code cache, so that they start faster. */
import { stop, transform } from "esbuild";
import { Buffer } from "node:buffer";
import { basename, join } from "node:path";
import { DatabaseSync } from "node:sqlite";
import { type Arch, HOST_ARCH } from "$lib/arch/mod.ts";
import { concatBytes } from "$lib/codec/bytes.ts";
import { writeAtomically } from "$lib/files/mod.ts";
import { type Command, NODE_FILES, type Role, roleCommand, ROLES } from "$lib/role/mod.ts";
import { type BuildStamp, VERSION } from "$lib/version/mod.ts";
import { sha256, type Tree } from "./files.ts";
import { packageList } from "./npm_packages.ts";
import { ROOT } from "./paths.ts";
import { emulatorFor, run } from "./tools.ts";

/**
 * Returns version, commit and time of a build. The time is that of the commit, so builds are
 * reproducible.
 */
export async function buildStamp(tag: string = VERSION): Promise<BuildStamp> {
  const epoch = await sourceEpoch();
  return {
    tag,
    sha: await commit(),
    built: new Date(epoch * 1000).toISOString().slice(0, 19) + "Z",
  };
}

/**
 * Returns the time of a build in seconds since 1970: SOURCE_DATE_EPOCH or the time of the commit.
 */
export async function sourceEpoch(): Promise<number> {
  const given = Deno.env.get("SOURCE_DATE_EPOCH");
  if (given !== undefined) {
    if (!/^\d{1,10}$/.test(given)) {
      throw new RangeError(
        `Cannot use SOURCE_DATE_EPOCH "${given}": it must be a number of seconds`,
      );
    }
    return Number(given);
  }
  return Number((await git("log", "-1", "--format=%ct")) ?? 0);
}

async function commit(): Promise<string> {
  return await git("rev-parse", "--short=12", "HEAD") ?? "unknown";
}

async function git(...args: string[]): Promise<string | undefined> {
  try {
    return (await run("git", ["-C", ROOT, ...args])).trim();
  } catch {
    // The sources may have been exported without their git history.
    return undefined;
  }
}

/** Returns the first line of a bundle, which tells the program its version. */
function stampLine(stamp: BuildStamp): string {
  const { tag, sha, built, imagePrefix, kubelets, signingKey } = stamp;
  const fields = { tag, sha, built, imagePrefix, kubelets, signingKey };
  return `globalThis.BUILD=${JSON.stringify(fields)};\n`;
}

/** Bundles the module `entry` with its imports into the file `output`. */
export async function bundle(entry: string, output: string, stamp: BuildStamp): Promise<void> {
  const { main } = await bundled(entry);
  await writeAtomically(output, stampLine(stamp) + main);
}

/**
 * Loads a module of Node.js when one of its exports is read. `process` is slow to load itself, so
 * the two modules that each command needs are imported. `__toESM()` would read all exports.
 */
const LAZY_REQUIRE = `
import nodeEvents from "node:events";
import nodeUtil from "node:util";
const module = {}, nodeModules = { "node:events": nodeEvents, "node:util": nodeUtil };
const require = (name) => new Proxy({}, {
  get(_, key) {
    const exports = nodeModules[name] ??= globalThis.process.getBuiltinModule(name);
    return key === "default" ? exports : exports[key];
  },
});
`;

/**
 * Bundles talosctl. As CommonJS, it loads a module of Node.js only for the commands that need it,
 * while `import` would load all of them at the start. Without a stamp, it has the version of the
 * sources.
 */
export async function bundleTalosctl(output: string, stamp?: BuildStamp): Promise<void> {
  const { main } = await bundled(
    join(ROOT, "cmd", "talosctl", "packaged.ts"),
    ["--format", "cjs"],
    (code) =>
      LAZY_REQUIRE + code.replace(/__toESM\((require\("[^"]+"\))(, 1)?\)/g, "$1") +
      // The runtime saves the compiled code only if its event loop runs before the exit.
      'await Deno.stat(".").catch(() => {});' +
      "Deno.exit(await module.exports.main(Deno.args));",
  );
  await writeAtomically(output, (stamp ? stampLine(stamp) : "") + main);
}

/** The modules of the worker threads, by the names in `cmd/node/main.ts`. */
export const WORKERS: Readonly<Record<string, string>> = {
  launcher: join(ROOT, "ffi", "launcher_main.ts"),
  config: join(ROOT, "cmd", "machined", "config", "worker_main.ts"),
  manifest: join(ROOT, "cmd", "machined", "kubernetes", "manifests", "worker_main.ts"),
};

/**
 * Bundles the node's programs into `directory` and returns the paths. The first program starts the
 * others by name. Modules that a program imports dynamically are separate files. `only` selects
 * some programs, for tests.
 */
export async function bundleNode(
  directory: string,
  stamp: BuildStamp,
  only?: readonly Role[],
): Promise<string[]> {
  await Deno.remove(directory, { recursive: true }).catch(() => {});
  await Deno.mkdir(directory, { recursive: true });
  const start = join(directory, basename(NODE_FILES.bundle));
  await bundle(join(ROOT, "cmd", "node", "portable.ts"), start, stamp);
  const files = [start];
  const write = async (name: string, text: string) => {
    files.push(join(directory, name));
    await Deno.writeTextFile(join(directory, name), text);
  };
  const parts: Record<string, string> = { ...WORKERS };
  for (const role of ROLES) parts[role] = join(ROOT, "cmd", role, "main.ts");
  for (const [name, entry] of Object.entries(parts)) {
    if (only && !only.some((role) => role === name)) continue;
    const { main, chunks } = await bundled(entry, ["--code-splitting"]);
    // The names of all files of a program start with its own; see cmd/node/portable.ts.
    const prefixed = (text: string) =>
      chunks.reduce((all, [chunk]) => all.replaceAll(chunk, `${name}.${chunk}`), text);
    await write(`${name}.js`, prefixed(main));
    for (const [chunk, text] of chunks) await write(prefixed(chunk), prefixed(text));
  }
  return files.sort();
}

/** Returns the bundle of a module, and the names and contents of separate files. */
export async function bundled(
  entry: string,
  options: readonly string[] = [],
  wrap = (code: string) => code,
): Promise<{ main: string; chunks: [string, string][] }> {
  const directory = await Deno.makeTempDir({ prefix: "mkimage-bundle-" });
  try {
    await run(Deno.execPath(), [
      ...["bundle", "--quiet", "--config", join(ROOT, "deno.json"), ...options],
      // Selects ES modules in packages that also have CommonJS, which would need node:module.
      ...["--platform", "browser", "--outdir", directory, entry],
    ], { cwd: ROOT, env: { NO_COLOR: "1" } });
    const own = basename(entry).replace(/\.ts$/, ".js");
    const names = (await Array.fromAsync(Deno.readDir(directory))).map(({ name }) => name).sort();
    const files = new Map<string, string>();
    for (const name of names) {
      const text = await Deno.readTextFile(join(directory, name));
      files.set(name, await minify(wrap(text.replace(WRAPPER, "$1module"))) + packageList(text));
    }
    return renameChunks(files, own);
  } finally {
    await stop();
    await Deno.remove(directory, { recursive: true });
  }
}

/**
 * The bundler wraps some modules in a function that has their path as its name. The paths of npm
 * packages depend on the places of the sources and of Deno's cache.
 */
const WRAPPER = /(\b__(?:commonJS|esm)\(\{\s*(?:async )?)"[^"\n]*"/g;

/**
 * Names the chunks by a hash of their code alone. The hashes in the bundler's names also depend on
 * the paths of the sources.
 */
function renameChunks(
  files: ReadonlyMap<string, string>,
  main: string,
): { main: string; chunks: [string, string][] } {
  const chunks = [...files.keys()].filter((name) => name !== main);
  const replace = (file: string, by: (chunk: string) => string) =>
    chunks.reduce((text, chunk) => text.replaceAll(chunk, by(chunk)), files.get(file)!);
  // All programs of a node share a directory, so the hash also covers the main file.
  const hash = (chunk: string) => sha256([main, chunk].map((one) => replace(one, () => "")).join());
  const names = new Map(
    chunks.map((chunk) => [chunk, chunk.replace(/\w+\.js$/, `${hash(chunk).slice(0, 8)}.js`)]),
  );
  const renamed = (file: string) => replace(file, (chunk) => names.get(chunk)!);
  return {
    main: renamed(main),
    chunks: chunks.map((chunk): [string, string] => [names.get(chunk)!, renamed(chunk)]).sort(),
  };
}

/**
 * Minifies a program. Deno's own minifier is unsuitable: it inlines variables that are used once,
 * also those declared with `using`, which are then never disposed.
 */
async function minify(text: string): Promise<string> {
  const { code } = await transform(text, { minify: true, format: "esm", target: "esnext" });
  // esbuild leaves such letters in regular expressions. One makes V8 copy the whole source as
  // UTF-16.
  const hex = (letter: string) => letter.charCodeAt(0).toString(16).padStart(4, "0");
  return code.replace(/[\x80-\uffff]/g, (letter) => `\\u${hex(letter)}`);
}

/** Databases in the cache of the runtime. */
const DATABASES = ["v8_code_cache_v2", "dep_analysis_cache_v2", "node_analysis_cache_v2"] as const;
/** Sizes of the write-ahead log's header and index in bytes. */
const LOG = { header: 32, index: 32 * 1024 } as const;

/** Fills the code cache for roles, with the same commands that start them on a node. */
export async function warmRoles(
  tree: Tree,
  roles: readonly Role[],
  arch: Arch = HOST_ARCH,
): Promise<void> {
  await runEach(tree, arch, twice(roles.map((role) => roleCommand(role, ["--warm"]))));
  await rewriteCache(tree, NODE_FILES.cache);
}

/** Deno stores compiled code in the second run. */
const twice = (commands: readonly Command[]) => commands.flatMap((command) => [command, command]);

/** Fills the code cache of a compiled program, which has one file for each role. */
export async function warmCompiled(tree: Tree, roles: readonly Role[]): Promise<void> {
  for (const role of roles) {
    const command = roleCommand(role, ["--warm"], "compiled");
    const directory = command.env["TMPDIR"]!;
    await tree.directory(directory);
    await runEach(tree, HOST_ARCH, [command]);
    const path = `${directory}/deno-compile-${basename(command.path)}.cache`;
    const cache = await Deno.readFile(tree.host(path)).catch((cause) => {
      throw new Error(`Cannot generate the code cache: ${role} did not write ${path}`, { cause });
    });
    await tree.write(path, sortCacheEntries(cache));
  }
}

/**
 * Sorts the code cache of a compiled program, whose runtime writes the entries in a random order.
 * The file has a key of 8 bytes, a count of 4 bytes, the size of each entry in 8 bytes, and the
 * entries (cli/rt/code_cache.rs in Deno).
 *
 * @throws {Error} if the file has another format
 */
export function sortCacheEntries(file: Uint8Array): Uint8Array<ArrayBuffer> {
  const bytes = Buffer.from(file);
  const sizeAt = (index: number) => 12 + 8 * index;
  const count = bytes.readUInt32LE(8);
  const entries: Buffer[] = [];
  let end = sizeAt(count);
  while (entries.length < count && end < bytes.length) {
    const start = end;
    end += Number(bytes.readBigUInt64LE(sizeAt(entries.length)));
    entries.push(bytes.subarray(start, end));
  }
  if (end !== bytes.length) {
    throw new Error("Cannot read the code cache: denort has changed its format");
  }
  entries.sort(Buffer.compare);
  entries.forEach(({ length }, index) => bytes.writeBigUInt64LE(BigInt(length), sizeAt(index)));
  return concatBytes([bytes.subarray(0, sizeAt(count)), ...entries]);
}

/** Fills the code cache for /init, with the command and the environment of the kernel. */
export async function warmInit(tree: Tree, arch: Arch): Promise<void> {
  const env = { HOME: "/", TERM: "linux" };
  const command = { path: NODE_FILES.runtime, args: ["-A", "/init", "--warm"], env };
  await runEach(tree, arch, twice([command]));
  await rewriteCache(tree, "/.cache/deno");
}

/** Runs commands of the same program in a tree. */
async function runEach(tree: Tree, arch: Arch, commands: readonly Command[]): Promise<void> {
  const self = tree.host("/proc/self");
  const missing = await Deno.lstat(self).then(() => false, () => true);
  // The runtime reads its own path, and /proc is not mounted in the tree.
  if (missing) await tree.symlink("/proc/self/exe", commands[0]?.path ?? "/");
  // Each architecture has its own format of the cache, so the runtime of the image must fill it.
  const emulator = arch === HOST_ARCH ? [] : [`/${basename(emulatorFor(arch))}`];
  for (const path of emulator) await tree.copy(emulatorFor(arch), path, 0o755);
  try {
    for (const command of commands) await runInside(tree.root, emulator, command);
  } finally {
    if (missing) await Deno.remove(self, { recursive: true });
    for (const path of emulator) await Deno.remove(tree.host(path));
  }
}

/**
 * Runs a program with `root` as its root directory, because the code cache contains the paths of
 * the modules. Uses a user namespace if necessary.
 */
async function runInside(
  root: string,
  emulator: readonly string[],
  { path, args, env }: Command,
): Promise<void> {
  const inside = ["chroot", root, ...emulator, path, ...args];
  const command = Deno.uid() === 0 ? inside : ["unshare", "--map-root-user", ...inside];
  const search = "/usr/sbin:/usr/bin:/sbin:/bin";
  await run(command[0]!, command.slice(1), { env: { PATH: search, ...env }, clearEnv: true });
}

/** Replaces the cache with one whose rows have a fixed order, and removes all other files. */
async function rewriteCache(tree: Tree, cache: string): Promise<void> {
  const from = tree.host(cache) + ".warm";
  await Deno.rename(tree.host(cache), from);
  await tree.directory(cache);
  for (const name of DATABASES) {
    const path = `${cache}/${name}`;
    rewriteDatabase(join(from, name), tree.host(path));
    // SQLite can read a database in WAL mode on a read-only file system only if these files exist.
    await tree.write(`${path}-wal`, new Uint8Array(LOG.header));
    await tree.write(`${path}-shm`, new Uint8Array(LOG.index));
    await Deno.chmod(tree.host(path), 0o644);
  }
  await Deno.remove(from, { recursive: true });
}

/**
 * Copies a database with the rows in the order of their keys. V8 creates the same data in each run,
 * but SQLite stores it in different places. The tables of ANALYZE must exist: otherwise the runtime
 * tries to create them, fails, and does not use its cache.
 */
export function rewriteDatabase(from: string, to: string): void {
  using source = new DatabaseSync(from);
  using target = new DatabaseSync(to);
  target.exec("PRAGMA page_size=4096; PRAGMA journal_mode=WAL");
  const tables = rowsOf(
    source,
    "SELECT name, sql FROM sqlite_master WHERE type='table' AND name NOT LIKE 'sqlite_%' ORDER BY name",
  );
  for (const { name, sql } of tables) {
    target.exec(String(sql));
    for (const row of rowsOf(source, `SELECT * FROM "${name}" ORDER BY 1, 2`)) {
      const values = Object.values(row);
      const marks = values.map(() => "?").join(", ");
      target.prepare(`INSERT INTO "${name}" VALUES (${marks})`).run(...values);
    }
  }
  target.exec("ANALYZE; PRAGMA wal_checkpoint(TRUNCATE)");
}

function rowsOf(database: DatabaseSync, sql: string) {
  const statement = database.prepare(sql);
  statement.setReadBigInts(true);
  return statement.all();
}
