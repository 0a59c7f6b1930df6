/** Makes executables of bundles with `deno compile`. */
import { basename, join } from "node:path";
import { ARCHS } from "$lib/arch/mod.ts";
import { exists } from "$lib/files/mod.ts";
import { NODE_FILES, V8_FLAGS } from "$lib/role/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { unpackNpm } from "./archives.ts";
import { type ClientPlatform, DENO_VERSION, type Lock, NODE_RUNTIMES } from "./packages.ts";
import { run } from "./tools.ts";

/** A Deno for Linux on amd64. It appends a program to `denort`, the runtime of its own version. */
export interface Compiler {
  readonly deno: string;
  readonly version: string;
  /** Path of `denort`. Without it, Deno downloads the file. */
  readonly denort?: string | undefined;
  /** Deno's cache, which keeps the download. */
  readonly directory: string;
}

const DOWNLOADS = "https://dl.deno.land";
const ANSWER_MS = 3_000;
/** Time limit for compiling, including the download of the runtime. */
const COMPILE_MS = 600_000;
const CHECK_MS = 120_000;

/**
 * Returns the Deno of the lock file, unpacked into `work`, with the `denort` in DENORT_BIN if that
 * is set.
 *
 * @throws {Error} with the reason if this host cannot compile
 */
export async function findCompiler(lock: Lock, cache: string, work: string): Promise<Compiler> {
  if (Deno.build.os !== "linux" || Deno.build.arch !== "x86_64") {
    throw new Error("the compiled binary cannot be tested on this host; use Linux on amd64");
  }
  const denort = Deno.env.get("DENORT_BIN") || undefined;
  const directory = join(cache, "deno");
  const fault = denort === undefined ? await downloadFault(directory) : undefined;
  if (fault !== undefined) throw new Error(fault);
  const runtime = await unpackNpm(NODE_RUNTIMES.amd64, lock, cache, join(work, "compiler"));
  return { deno: join(runtime, "deno"), version: DENO_VERSION, denort, directory };
}

/**
 * Returns why a Deno with the cache `directory` cannot get `denort`, or undefined. Deno itself
 * would wait for minutes behind a firewall that drops packets.
 */
export async function downloadFault(
  directory: string,
  server = DOWNLOADS,
  triple = "x86_64-unknown-linux-gnu",
): Promise<string | undefined> {
  const file = `release/v${DENO_VERSION}/denort-${triple}.zip`;
  if (await exists(join(directory, "dl", file))) return undefined;
  const signal = AbortSignal.timeout(ANSWER_MS);
  const response = await fetch(`${server}/${file}`, { signal }).catch(() => undefined);
  await response?.body?.cancel();
  if (response?.ok) return undefined;
  const answer = response ? `responds with status ${response.status}` : "does not respond";
  return `${new URL(server).host} ${answer}; set DENORT_BIN to the path of denort ${DENO_VERSION}`;
}

/** Compiles talosctl, and runs it once. @throws {Error} if either fails */
export async function compileTalosctl(
  compiler: Compiler,
  bundle: string,
  output: string,
): Promise<void> {
  await compile(compiler, [bundle], output);
  const remedy = `use the denort binary from Deno ${compiler.version}`;
  const text = await run(output, ["version", "--client"], {
    env: { NO_COLOR: "1" },
    signal: AbortSignal.timeout(CHECK_MS),
  }).catch((cause) => {
    throw new Error(`the compiled binary does not run (${messageOf(cause)}); ${remedy}`, { cause });
  });
  if (!text.includes(`deno${compiler.version} (compiled)`)) {
    throw new Error(`the compiled binary reports a different runtime version; ${remedy}`);
  }
}

const SYSTEMS = { linux: "unknown-linux-gnu", darwin: "apple-darwin", windows: "pc-windows-msvc" };

/** Compiles talosctl for another platform, so without a check. @throws {Error} with the reason */
export async function crossCompile(
  compiler: Compiler,
  bundle: string,
  output: string,
  { os, arch }: ClientPlatform,
): Promise<void> {
  // Deno would use that file for every target.
  if (compiler.denort) throw new Error("DENORT_BIN only applies to Linux on amd64");
  const triple = `${ARCHS[arch].machine}-${SYSTEMS[os]}`;
  if (await downloadFault(compiler.directory, DOWNLOADS, triple)) {
    throw new Error(`the denort binary for this target cannot be downloaded from ${DOWNLOADS}`);
  }
  await compile(compiler, ["--target", triple, bundle], output);
}

/** Compiles the bundles of all roles into one program. */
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
  await compile(compiler, [`--v8-flags=${V8_FLAGS.join(",")}`, ...others, start], output);
}

async function compile(compiler: Compiler, args: readonly string[], output: string): Promise<void> {
  const { deno, denort, directory } = compiler;
  await run(deno, [
    ...["compile", "--quiet", "--allow-all", "--no-prompt", "--no-config", "--no-lock"],
    ...["--no-remote", "--no-npm", "--no-check"],
    // The code cache would be a file with a known name in /tmp, where any user could put code.
    ...["--no-code-cache", "--output", output, ...args],
  ], {
    env: { DENO_DIR: directory, NO_COLOR: "1", ...denort ? { DENORT_BIN: denort } : {} },
    signal: AbortSignal.timeout(COMPILE_MS),
  });
}
