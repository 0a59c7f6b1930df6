/** Makes executables of bundles with `deno compile`. */
import { Buffer } from "node:buffer";
import { basename, join } from "node:path";
import { ARCHS } from "$lib/arch/mod.ts";
import { NODE_FILES, V8_FLAGS } from "$lib/role/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { type Archive, fetchLocked, NPM_ARCHIVE, unpackNpm } from "./archives.ts";
import { type ClientPlatform, type Lock, lockedPackage, NODE_RUNTIMES } from "./packages.ts";
import { run } from "./tools.ts";

type Target = Pick<ClientPlatform, "os" | "arch">;

/** A Deno for Linux on amd64. It appends a program to `denort`, the runtime of its own version. */
export interface Compiler {
  readonly deno: string;
  readonly version: string;
  /** Returns the path of `denort` for a target. @throws {Error} with the reason if there is none */
  denort(target: Target): Promise<string>;
  /** A temporary directory for Deno's cache. */
  readonly directory: string;
}

/** The only platform on which we compile, because we run the results to check them. */
const HOST: Target = { os: "linux", arch: "amd64" };
const SYSTEMS = { linux: "unknown-linux-gnu", darwin: "apple-darwin", windows: "pc-windows-msvc" };

const DOWNLOAD_MS = 600_000;
const COMPILE_MS = 600_000;
const CHECK_MS = 120_000;

/** Returns Deno's name for a platform, such as `x86_64-unknown-linux-gnu`. */
export function tripleOf({ os, arch }: Target): string {
  return `${ARCHS[arch].machine}-${SYSTEMS[os]}`;
}

/**
 * Returns the archive with the zip files of `denort`. Its package names are target triples.
 *
 * @param responseMs how long to wait for a response, as behind a firewall that drops packets
 */
export function denortArchive(server = "https://dl.deno.land", responseMs = 10_000): Archive {
  return {
    name: "denort",
    async download(triple, version, directory) {
      const file = `denort-${triple}.zip`;
      const url = `${server}/release/v${version}/${file}`;
      const silence = new AbortController();
      const timer = setTimeout(() => silence.abort(new Error("no response")), responseMs);
      const signal = AbortSignal.any([silence.signal, AbortSignal.timeout(DOWNLOAD_MS)]);
      try {
        const response = await fetch(url, { signal }).finally(() => clearTimeout(timer));
        const content = await response.bytes();
        if (!response.ok) throw new Error(`status ${response.status}`);
        await Deno.writeFile(join(directory, file), content);
        return file;
      } catch (cause) {
        throw new Error(`Cannot download ${url}: ${messageOf(cause)}`, { cause });
      }
    },
  };
}

/**
 * Returns the compiler for the `denort` in DENORT_BIN, or else the pinned one.
 *
 * @param work a temporary directory that outlives the compiler
 * @throws {Error} with the reason if this host cannot compile
 */
export function findCompiler(lock: Lock, cache: string, work: string): Promise<Compiler> {
  const denort = Deno.env.get("DENORT_BIN");
  return denort ? customCompiler(denort, work) : pinnedCompiler(lock, cache, work);
}

/**
 * Returns the compiler of the lock file. It uses only runtimes whose hashes are pinned there.
 *
 * @throws {Error} with the reason if this host cannot compile
 */
export async function pinnedCompiler(
  lock: Lock,
  cache: string,
  work: string,
  archive = denortArchive(),
): Promise<Compiler> {
  requireHost();
  const { version } = lockedPackage(lock, "npm", NODE_RUNTIMES.amd64);
  const fetchZip = (target: Target) => {
    const triple = tripleOf(target);
    const locked = lock.denort[triple];
    if (locked?.version === version) return fetchLocked(archive, triple, locked, cache);
    throw new Error(
      `packages.lock.json has no hash of denort ${version} for ${triple}; to pin it, run ` +
        '"deno task image --update-lock" on a host with internet access',
    );
  };
  await fetchZip(HOST);
  const directory = await unpackNpm(NODE_RUNTIMES.amd64, lock, cache, join(work, "compiler"));
  return {
    deno: join(directory, "deno"),
    version,
    directory,
    async denort(target) {
      const unpacked = join(directory, tripleOf(target));
      await run("python3", ["-m", "zipfile", "-e", await fetchZip(target), unpacked]);
      return join(unpacked, target.os === "windows" ? "denort.exe" : "denort");
    },
  };
}

/**
 * Returns a compiler for any `denort` of this host's platform. Neither that file nor the matching
 * Deno from npm is pinned, so releases never use it.
 *
 * @throws {Error} with the reason if this host cannot compile
 */
export async function customCompiler(denort: string, work: string): Promise<Compiler> {
  requireHost();
  // The file has no option that prints its version, but it contains its HTTP user agent.
  const content = Buffer.from(await Deno.readFile(denort)).toString("latin1");
  const version = /Deno\/(2\.\d+\.\d+)/.exec(content)?.[1];
  if (version === undefined) throw new Error(`${denort} is not a denort binary`);
  const directory = await Deno.makeTempDir({ dir: work });
  const file = await NPM_ARCHIVE.download(NODE_RUNTIMES.amd64, version, directory);
  await run("tar", ["-xzf", file, "--strip-components=1"], { cwd: directory });
  return {
    deno: join(directory, "deno"),
    version,
    directory,
    denort(target) {
      if (tripleOf(target) === tripleOf(HOST)) return Promise.resolve(denort);
      return Promise.reject(new Error("DENORT_BIN only applies to Linux on amd64"));
    },
  };
}

function requireHost(): void {
  if (Deno.build.target === tripleOf(HOST)) return;
  throw new Error("the compiled binary cannot be tested on this host; use Linux on amd64");
}

/** Compiles talosctl, and runs it once if it is for this host. @throws {Error} if either fails */
export async function compileTalosctl(
  compiler: Compiler,
  bundle: string,
  output: string,
  target: Target = HOST,
): Promise<void> {
  // The code cache would be a file with a known name in /tmp, where any user could put code.
  await compile(compiler, target, ["--no-code-cache", bundle], output);
  if (tripleOf(target) !== tripleOf(HOST)) return;
  const options = { env: { NO_COLOR: "1" }, signal: AbortSignal.timeout(CHECK_MS) };
  const text = await run(output, ["version", "--client"], options).catch((cause) => {
    throw new Error(`the compiled binary does not run: ${messageOf(cause)}`, { cause });
  });
  if (!text.includes(`deno${compiler.version} (compiled)`)) {
    throw new Error(`the compiled binary does not report Deno ${compiler.version} as its runtime`);
  }
}

/** Compiles the bundles of all roles into one program. Start it only with `roleCommand()`. */
export async function compileNode(
  compiler: Compiler,
  bundles: readonly string[],
  output: string,
): Promise<void> {
  // Deno stores the times of the files, which must not change the image.
  for (const file of bundles) await Deno.utime(file, 0, 0);
  const start = bundles.find((file) => basename(file) === basename(NODE_FILES.bundle));
  if (start === undefined) throw new TypeError("Cannot compile the node: node.js is missing");
  const others = bundles.filter((file) => file !== start).map((file) => `--include=${file}`);
  await compile(compiler, HOST, [`--v8-flags=${V8_FLAGS.join(",")}`, ...others, start], output);
}

async function compile(
  compiler: Compiler,
  target: Target,
  args: readonly string[],
  output: string,
): Promise<void> {
  // Without DENORT_BIN, Deno would download the runtime without checking its hash.
  const DENORT_BIN = await compiler.denort(target);
  await run(compiler.deno, [
    ...["compile", "--quiet", "--allow-all", "--no-prompt", "--no-config", "--no-lock"],
    ...["--no-remote", "--no-npm", "--no-check", "--target", tripleOf(target)],
    ...["--output", output, ...args],
  ], {
    env: { DENO_DIR: join(compiler.directory, "cache"), NO_COLOR: "1", DENORT_BIN },
    signal: AbortSignal.timeout(COMPILE_MS),
  });
}
