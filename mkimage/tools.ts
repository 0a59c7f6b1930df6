/** Runs programs on this host: those that builds need, and the Go toolchain. */
import { basename, delimiter, dirname, isAbsolute, join } from "node:path";
import { type Arch, HOST_ARCH } from "$lib/arch/mod.ts";
import { exclusively } from "$lib/files/host_cache.ts";
import { exists } from "$lib/files/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { makeWorkDirectory } from "./files.ts";
import { CACHE } from "./paths.ts";

export interface RunOptions {
  readonly cwd?: string;
  readonly env?: Readonly<Record<string, string>>;
  /** Do not inherit the environment. */
  readonly clearEnv?: boolean;
  /** Terminates the program when it is aborted. */
  readonly signal?: AbortSignal;
  /** Gets each line of standard error as soon as it is written. */
  readonly onErrorLine?: (line: string) => void;
}

export class ProgramError extends Error {
  override name = "ProgramError";
  constructor(readonly program: string, readonly code: number, readonly stderr: string) {
    super(`Cannot run ${program}: exit code ${code}: ${lastLines(stderr)}`);
  }
}

/** Runs a program and returns its standard output. @throws {ProgramError} when it fails. */
export async function run(
  program: string,
  args: readonly string[],
  options: RunOptions = {},
): Promise<string> {
  const command = new Deno.Command(program, {
    args: [...args],
    stdin: "null",
    stdout: "piped",
    stderr: "piped",
    env: { LC_ALL: "C.UTF-8", TZ: "UTC", ...options.env },
    ...(options.cwd ? { cwd: options.cwd } : {}),
    ...(options.clearEnv ? { clearEnv: true } : {}),
    ...(options.signal ? { signal: options.signal } : {}),
  });
  const child = command.spawn();
  const [{ code }, stdout, stderr] = await Promise.all([
    child.status,
    new Response(child.stdout).text(),
    readLines(child.stderr, options.onErrorLine),
  ]);
  if (code !== 0) throw new ProgramError(program, code, stderr);
  return stdout;
}

/** Returns the text of a stream, and passes on each complete line meanwhile. */
async function readLines(
  stream: ReadableStream<Uint8Array<ArrayBuffer>>,
  onLine?: (line: string) => void,
): Promise<string> {
  let all = "";
  let rest = "";
  for await (const text of stream.pipeThrough(new TextDecoderStream())) {
    all += text;
    const lines = (rest + text).split("\n");
    rest = lines.pop()!;
    for (const line of lines) onLine?.(line);
  }
  return all;
}

function lastLines(text: string): string {
  return text.trim().split("\n").slice(-5).join("; ");
}

/** Returns the packages that apt would install and remove. It changes nothing and needs no root. */
export async function simulateInstall(
  packages: readonly string[],
  options: readonly string[] = [],
): Promise<{ installs: string[]; removals: string[] }> {
  const install = ["install", "--simulate", "--no-install-recommends", ...packages];
  const plan = await run("apt-get", [...options, ...install]);
  const names = (pattern: RegExp) => [...plan.matchAll(pattern)].map(([, name = ""]) => name);
  return { installs: names(/^Inst (\S+)/gm), removals: names(/^(?:Remv|Purg) (\S+)/gm) };
}

/** Programs that a build needs on the host, with their Debian packages. */
const TOOLS = {
  "apt-get": "apt",
  "apt-cache": "apt",
  "dpkg-deb": "dpkg",
  mksquashfs: "squashfs-tools",
  unsquashfs: "squashfs-tools",
  depmod: "kmod",
  zstd: "zstd",
  xz: "xz-utils",
  tar: "tar",
  gzip: "gzip",
  npm: "npm",
  gcc: "gcc libc6-dev",
  "gcc-12": "gcc-12",
  make: "make",
  strip: "binutils",
  "pkg-config": "pkg-config libseccomp-dev",
  unshare: "util-linux",
  chroot: "coreutils",
  "mkfs.vfat": "dosfstools",
  mcopy: "mtools",
  xorriso: "xorriso",
  osslsigncode: "osslsigncode",
  "qemu-img": "qemu-utils",
  python3: "python3 python3-pip",
} as const;

/** Name of a program on the host. */
export type Tool = keyof typeof TOOLS;

/**
 * Checks that these programs are installed.
 *
 * @throws {Error} with all missing programs and their packages
 */
export async function requireTools(
  tools: readonly Tool[],
  installed: (program: string) => Promise<boolean> = isOnPath,
): Promise<void> {
  const missing: Tool[] = [];
  for (const tool of tools) if (!await installed(tool)) missing.push(tool);
  if (missing.length === 0) return;
  const packages = [...new Set(missing.map((tool) => TOOLS[tool]))].join(" ");
  throw new Error(
    `Cannot find ${missing.join(", ")} on this host; run: apt-get install -y ${packages}`,
  );
}

/**
 * Checks that this host can build images. They have Debian packages, some of whose programs run
 * during the build.
 *
 * @throws {Error} that says where to build them
 */
export async function requireBuildHost(
  { os, arch }: Pick<typeof Deno.build, "os" | "arch"> = Deno.build,
  installed: (program: string) => Promise<boolean> = isOnPath,
): Promise<void> {
  const hasApt = await installed("apt-get");
  if (os === "linux" && hasApt) return;
  const facts = [os, arch, ...hasApt ? [] : ["no apt-get"]].join(", ");
  throw new Error(
    `Cannot build images on this host (${facts}): use Debian or Ubuntu, ` +
      "for example in a virtual machine or a container",
  );
}

export function compilerFor(arch: Arch): string {
  return arch === HOST_ARCH ? "gcc" : `${arch.triplet}-gcc`;
}

/** Returns the path of the emulator that runs single programs of another architecture. */
export function emulatorFor(arch: Arch): string {
  return `/usr/bin/qemu-${arch.machine}-static`;
}

/** Checks that this host can build for an architecture. @throws {Error} with the remedy */
export async function requireCrossTools(arch: Arch): Promise<void> {
  if (arch === HOST_ARCH) return;
  for (const program of [compilerFor(arch), basename(emulatorFor(arch))]) {
    if (await isOnPath(program)) continue;
    throw new Error(`Cannot build for ${arch.name} without ${program}; run: deno task setup cross`);
  }
}

/**
 * Checks that this user can build images. Without root, the build starts programs in a user
 * namespace.
 *
 * @throws {Error} with the command that allows it
 */
export async function requireNamespaces(
  uid: number | null = Deno.uid(),
  attempt: () => Promise<unknown> = () => run("unshare", ["--map-root-user", "true"]),
): Promise<void> {
  if (uid === 0) return;
  try {
    await attempt();
  } catch (cause) {
    throw new Error(
      `Cannot build images as this user: ${messageOf(cause)}\n\nOn Ubuntu, run this, then try ` +
        "again. The setting lasts until the next reboot:\n\n  sudo sysctl -w " +
        "kernel.apparmor_restrict_unprivileged_userns=0\n\nOn other systems, try again as root.",
      { cause },
    );
  }
}

/**
 * Returns whether `program` is in a directory of PATH or in one of Debian's sbin directories. An
 * absolute path only has to exist.
 */
export async function isOnPath(program: string): Promise<boolean> {
  if (isAbsolute(program)) return await exists(program);
  const path = `${Deno.env.get("PATH") ?? ""}:/usr/sbin:/sbin`;
  for (const directory of path.split(":")) {
    try {
      if ((await Deno.stat(`${directory}/${program}`)).isFile) return true;
    } catch {
      // Not in this directory. Try the next one.
    }
  }
  return false;
}

/**
 * Returns the PATH for programs that builds and tests start. It begins with the current Deno,
 * followed by the Go and the QEMU that `setup` unpacked if the host's were missing or unsuitable.
 */
export async function hostPath(cache = CACHE): Promise<string> {
  const ours = [dirname(Deno.execPath())];
  try {
    for await (const { name } of Deno.readDir(cache)) {
      if (name === `go-${GO.version}`) ours.push(join(cache, name, "go", "bin"));
      if (name.startsWith("qemu-")) ours.push(join(cache, name, "bin"));
    }
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
  }
  return [...ours, Deno.env.get("PATH") ?? ""].join(delimiter);
}

/** A program that is unpacked into the cache. */
export interface CachedProgram {
  /** Directory of the program in the cache. */
  readonly directory: string;
  /** Name of the lock that prevents several processes from unpacking it at the same time. */
  readonly lock: string;
  /** Returns whether the program is already available. */
  readonly isPresent: () => Promise<boolean>;
  /** Unpacks it into an empty directory, which is then renamed. */
  readonly unpack: (directory: string) => Promise<void>;
}

/** Unpacks a program into the cache in one step: other processes see all of it or nothing. */
export async function unpackIntoCache(
  { directory, lock, isPresent, unpack }: CachedProgram,
): Promise<void> {
  const cache = dirname(directory);
  await exclusively(join(cache, "locks", lock), async () => {
    if (await isPresent()) return;
    const work = await makeWorkDirectory(cache, lock);
    try {
      await unpack(work);
      await Deno.chmod(work, 0o755);
      // Remove the remains of an interrupted installation.
      await Deno.remove(directory, { recursive: true }).catch(() => {});
      await Deno.rename(work, directory);
    } finally {
      await Deno.remove(work, { recursive: true }).catch(() => {});
    }
  });
}

/**
 * The only Go that compiles our components, so that the image does not depend on the host. The
 * hashes are those of the module golang.org/toolchain for Linux.
 */
export const GO = {
  version: "1.26.8",
  sha256: {
    amd64: "30c2b1bf7dcc88d3eb0a1364e47ddd9128edb3110a30e8a0ef61cd5856b31de7",
    arm64: "02b36b6787b3ac767668f630e2998df45a3b1f9ffee08d1bf3ef6487cd658d99",
  },
} as const;

/** Returns the first URL in GOPROXY, or undefined if it has none. */
export async function goProxy(): Promise<string | undefined> {
  const proxies = await run("go", ["env", "GOPROXY"]);
  return /https?:[^,|\s]*[^,|/\s]/.exec(proxies)?.[0];
}

export interface GoTool {
  readonly path: string;
  readonly version: string;
}

/** Returns the directory into which `setup` unpacks Go when the host has none, or another one. */
export function goDirectory(cache: string): string {
  return join(cache, `go-${GO.version}`);
}

/** Returns the pinned Go, of this host or as `setup` unpacked it. Undefined if there is none. */
export async function findGo(cache: string): Promise<GoTool | undefined> {
  const version = `go${GO.version}`;
  for (const path of ["go", join(goDirectory(cache), "go", "bin", "go")]) {
    const text = await run(path, ["version"], { env: { GOTOOLCHAIN: "local" } }).catch(() => "");
    if (text.split(" ")[2] === version) return { path, version };
  }
  return undefined;
}
