/** Downloads packages, checks them against the lock file, and unpacks them. */
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import { type Arch, HOST_ARCH } from "$lib/arch/mod.ts";
import { concatBytes } from "$lib/codec/bytes.ts";
import { exclusively } from "$lib/files/host_cache.ts";
import { writeAtomically } from "$lib/files/mod.ts";
import { isTransientStatus, retryAfterMs, retryRequest } from "$lib/http/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { hashFile } from "./files.ts";
import {
  BASE_PACKAGES,
  FIRMWARE_PACKAGES,
  type Lock,
  type Locked,
  lockedPackage,
  NODE_RUNTIMES,
} from "./packages.ts";
import { ProgramError, run } from "./tools.ts";

/** A source of packages, such as a registry. */
export interface Archive {
  /** Name of the archive and of its directory in the cache. */
  readonly name: string;
  /**
   * Downloads a package into the empty `directory` and returns the file name.
   *
   * @throws {VersionNotFoundError} when this version does not exist
   */
  download(name: string, version: string, directory: string): Promise<string>;
}

/** Thrown when the archive no longer has a version. */
export class VersionNotFoundError extends Error {
  override name = "VersionNotFoundError";
  constructor(name: string, version: string, options?: ErrorOptions) {
    super(
      `Cannot fetch ${name} ${version}: the archive no longer has this version; ` +
        `run with --update-lock to select new versions`,
      options,
    );
  }
}

/**
 * Returns the path of a locked package in the cache, and downloads it if necessary.
 *
 * @throws {Error} when the SHA-256 differs from the lock file
 */
export async function fetchLocked(
  archive: Archive,
  name: string,
  locked: Locked,
  cache: string,
): Promise<string> {
  const directory = join(cache, archive.name);
  const path = join(directory, cacheName(name, locked));
  if (await hasHash(path, locked.sha256)) return path;
  await Deno.mkdir(directory, { recursive: true });
  // Several builds may download at the same time.
  const temporary = await Deno.makeTempDir({ dir: directory, prefix: ".fetch-" });
  try {
    const file = join(temporary, await archive.download(name, locked.version, temporary));
    const { sha256 } = await hashFile(file);
    if (sha256 !== locked.sha256) {
      throw new Error(
        `Cannot use ${name} ${locked.version}: its SHA-256 is ${sha256}, but packages.lock.json ` +
          `expects ${locked.sha256}`,
      );
    }
    await Deno.rename(file, path);
  } finally {
    await Deno.remove(temporary, { recursive: true });
  }
  return path;
}

/** Returns a file name that contains package, version and hash. */
function cacheName(name: string, locked: Locked): string {
  const plain = `${name}_${locked.version}`.replace(/[^A-Za-z0-9._+-]/g, "_");
  return `${plain}_${locked.sha256.slice(0, 16)}`;
}

async function hasHash(path: string, sha256: string): Promise<boolean> {
  try {
    return (await hashFile(path)).sha256 === sha256;
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return false;
    throw error;
  }
}

/** Package sources of the image's Debian release, for hosts with another system. */
const DEBIAN_SOURCES = [
  "http://deb.debian.org/debian bookworm main",
  "http://deb.debian.org/debian bookworm-updates main",
  "http://deb.debian.org/debian-security bookworm-security main",
];

/** The components with firmware and ZFS, which hosts do not have. Backports lack microcode. */
const SOURCES_OUTSIDE_MAIN = [
  "http://deb.debian.org/debian bookworm-backports contrib non-free-firmware",
  ...DEBIAN_SOURCES.map((source) => source.replace(/main$/, "contrib non-free-firmware")),
];

/**
 * The Debian archive, through apt. If the package lists of the host are outdated, missing or of
 * another system, new lists are stored in the cache. This needs no root and does not change the
 * host. Versions that were replaced come from snapshot.debian.org.
 */
export class DebianArchive implements Archive {
  readonly name = "debian";
  #options: string[];
  #ownLists: boolean;
  readonly #state: string;

  constructor(
    readonly directory: string,
    readonly arch: Arch = HOST_ARCH,
    readonly isOutsideMain = false,
    readonly osRelease = "/etc/os-release",
  ) {
    this.#state = join(directory, `apt-${arch.name}${isOutsideMain ? "-outside-main" : ""}`);
    this.#options = ["-o", "APT::Sandbox::User=root", "-o", "Acquire::Retries=3"];
    this.#ownLists = false;
  }

  /** Returns the archive of the components non-free-firmware and contrib. */
  static outsideMain(directory: string, arch: Arch): DebianArchive {
    return new DebianArchive(directory, arch, true);
  }

  async download(name: string, version: string, directory: string): Promise<string> {
    try {
      await this.#apt(["download", `${name}=${version}`], directory);
    } catch (cause) {
      if (!isMissing(cause)) throw cause;
      const file = await downloadSnapshot(name, version, directory, { arch: this.arch });
      if (file === undefined) throw new VersionNotFoundError(name, version, { cause });
      return file;
    }
    return await downloadedFile(directory, `${name} ${version}`, "apt-get");
  }

  /**
   * Puts packages into the cache with one call of apt, which takes more than a second to start.
   * After a failure, `fetchLocked` downloads them one by one and reports the reason.
   */
  async prefetch(packages: readonly (readonly [string, Locked])[]): Promise<void> {
    const directory = join(this.directory, this.name);
    await Deno.mkdir(directory, { recursive: true });
    const cached = new Set(await readdir(directory));
    const missing = packages.filter((one) => !cached.has(cacheName(...one)));
    if (missing.length < 2) return;
    const cwd = await Deno.makeTempDir({ dir: directory, prefix: ".fetch-" });
    const names = missing.map(([name, { version }]) => `${name}=${version}`);
    await this.#apt(["download", ...names], cwd).catch(() => {});
    for (const file of await readdir(cwd)) {
      const { sha256 } = await hashFile(join(cwd, file));
      const found = missing.find(([, locked]) => locked.sha256 === sha256);
      if (found) await Deno.rename(join(cwd, file), join(directory, cacheName(...found)));
    }
    await Deno.remove(cwd, { recursive: true });
  }

  /** Runs apt-get, and once more with new package lists if it fails. */
  async #apt(args: readonly string[], cwd: string): Promise<void> {
    if (this.arch !== HOST_ARCH && !this.#ownLists) await this.refresh();
    const get = () => run("apt-get", [...this.#options, ...args], { cwd });
    await get().catch(async (error) => {
      if (!(error instanceof ProgramError) || this.#ownLists) throw error;
      await this.refresh();
      await get();
    });
  }

  /** Downloads new package lists into the cache, for this and later calls. */
  async refresh(): Promise<void> {
    const lists = join(this.#state, "lists");
    const cache = join(this.#state, "cache");
    await Deno.mkdir(join(lists, "partial"), { recursive: true });
    await Deno.mkdir(join(cache, "archives", "partial"), { recursive: true });
    this.#options.push("-o", `Dir::State::lists=${lists}`, "-o", `Dir::Cache=${cache}`);
    // Debian's container images turn this file off, and each call of apt then takes a second.
    this.#options.push("-o", "Dir::Cache::pkgcache=pkgcache.bin");
    this.#options.push(...await this.#foreignSources());
    this.#ownLists = true;
    // apt-get fails at once when another build is updating the same lists.
    const lock = join(this.directory, "locks", "apt");
    await exclusively(lock, () => run("apt-get", [...this.#options, "update"]));
  }

  /** Returns options that replace the package sources of the host if they lack our packages. */
  async #foreignSources(): Promise<string[]> {
    const release = await Deno.readTextFile(this.osRelease).catch(() => "");
    const isSame = /^VERSION_CODENAME=bookworm$/m.test(release);
    if (isSame && !this.isOutsideMain && this.arch === HOST_ARCH) return [];
    const list = join(this.#state, "debian.list");
    // Other hosts often lack Debian's keys. The hashes in packages.lock.json protect the packages.
    const lines = (this.isOutsideMain ? SOURCES_OUTSIDE_MAIN : DEBIAN_SOURCES)
      .map((source) => `deb [arch=${this.arch.name}${isSame ? "" : " trusted=yes"}] ${source}\n`);
    await writeAtomically(list, lines.join(""));
    return [
      ...[`Dir::Etc::sourcelist=${list}`, "Dir::Etc::sourceparts=/dev/null"],
      // The packages that are installed on this host must not count as the newest ones.
      "Dir::State::status=/dev/null",
      ...[`APT::Architecture=${this.arch.name}`, `APT::Architectures=${this.arch.name}`],
    ].flatMap((option) => ["-o", option]);
  }

  /** Returns the newest version of a package with its hash and dependencies. */
  async newest(name: string): Promise<Locked & { depends: string[] }> {
    const text = await run("apt-cache", [
      ...this.#options,
      ...this.isOutsideMain ? ["--target-release", "bookworm-backports"] : [],
      "--no-all-versions",
      "show",
      name,
    ]);
    return parseStanza(name, text);
  }
}

const ATTEMPTS = 3;

/** Times of `withRetries`, in milliseconds. */
export interface DownloadTimes {
  /** Maximum time without data from the server. */
  readonly silenceMs: number;
  /** The pause after the first failure, unless the server names one. */
  readonly retryMs: number;
}

/** An error that another attempt cannot solve. */
export class PermanentError extends Error {}

/** Returns the error for a failed response. It tells `withRetries()` whether and when to retry. */
export function statusError({ status, headers }: Response, text: string): Error {
  if (!isTransientStatus(status)) return new PermanentError(text);
  return Object.assign(new Error(text), { retryAfterMs: retryAfterMs(headers) });
}

/**
 * Repeats `attempt` after network errors. A download may take long, but must make progress: a
 * connection that broke while the computer slept stays silent forever.
 *
 * @param server name of the server in the timeout error
 */
export async function withRetries<T>(
  server: string,
  attempt: (signal: AbortSignal, onData: () => void) => Promise<T>,
  { silenceMs, retryMs }: DownloadTimes,
): Promise<T> {
  const watchedAttempt = async () => {
    const stop = new AbortController();
    const end = () => stop.abort(new Error(`${server} sent nothing for ${silenceMs / 1_000} s`));
    let timer = setTimeout(end, silenceMs);
    const onData = () => {
      clearTimeout(timer);
      timer = setTimeout(end, silenceMs);
    };
    try {
      return await attempt(stop.signal, onData);
    } finally {
      clearTimeout(timer);
    }
  };
  const isTransient = (error: unknown) => !(error instanceof PermanentError);
  const policy = { times: ATTEMPTS, firstPauseMs: retryMs, isTransient };
  return await retryRequest(watchedAttempt, policy);
}

/**
 * Downloads a version that the archive no longer has from snapshot.debian.org, which has all
 * packages since 2005. Returns undefined when it does not exist.
 *
 * @throws {Error} when the server cannot be reached
 */
export async function downloadSnapshot(
  name: string,
  version: string,
  directory: string,
  {
    arch = HOST_ARCH,
    snapshots = "https://snapshot.debian.org",
    times = { silenceMs: 30_000, retryMs: 5_000 },
  }: { readonly arch?: Arch; readonly snapshots?: string; readonly times?: DownloadTimes } = {},
): Promise<string | undefined> {
  const path = `mr/binary/${name}/${encodeURIComponent(version)}/binfiles`;
  const list = await download(`${snapshots}/${path}`, times);
  if (list === undefined) return undefined;
  const { result = [] } = JSON.parse(new TextDecoder().decode(list)) as {
    result?: readonly { readonly architecture: string; readonly hash: string }[];
  };
  const found = result.find(({ architecture }) => [arch.name, "all"].includes(architecture));
  if (!found) return undefined;
  const file = await download(`${snapshots}/file/${found.hash}`, times);
  if (file === undefined) return undefined;
  await Deno.writeFile(join(directory, `${name}.deb`), file);
  return `${name}.deb`;
}

/** Returns the content of a URL, or undefined when it does not exist. Repeats failed attempts. */
async function download(
  url: string,
  times: DownloadTimes,
): Promise<Uint8Array<ArrayBuffer> | undefined> {
  const attempt = async (signal: AbortSignal, onData: () => void) => {
    const answer = await fetch(url, { signal });
    const parts: Uint8Array[] = [];
    for await (const part of answer.body ?? []) {
      onData();
      parts.push(part);
    }
    if (answer.ok) return concatBytes(parts);
    if (answer.status === 404) return undefined;
    throw statusError(answer, `HTTP status ${answer.status}`);
  };
  // The URL at the start of the message names the server.
  return await withRetries("the server", attempt, times).catch((cause) => {
    throw new Error(`Cannot download ${url}: ${messageOf(cause)}`, { cause });
  });
}

/** Parses one package of apt's lists. @throws {Error} when version or hash is missing. */
export function parseStanza(name: string, text: string): Locked & { depends: string[] } {
  const field = (key: string) => new RegExp(`^${key}: (.*)$`, "m").exec(text)?.[1];
  const version = field("Version");
  const sha256 = field("SHA256");
  if (!version || !sha256) {
    throw new Error(`Cannot resolve ${name}: apt-cache did not report a version and a hash`);
  }
  const depends = (field("Depends") ?? "").split(",")
    .map((entry) => entry.trim().split(/[ (]/)[0] ?? "")
    .filter((entry) => entry !== "");
  return { version, sha256, depends };
}

/** Returns the name of the file that a program wrote. What npm prints depends on its version. */
async function downloadedFile(directory: string, what: string, program: string): Promise<string> {
  const file = (await readdir(directory)).find((name) => /\.(deb|tgz)$/.test(name));
  if (!file) throw new Error(`Cannot fetch ${what}: ${program} did not download anything`);
  return file;
}

function isMissing(error: unknown): boolean {
  return error instanceof ProgramError &&
    /was not found|Unable to locate|404 +Not Found|Can't find a source/.test(error.stderr);
}

/** The npm registry that is configured on this host. */
export const NPM_ARCHIVE: Archive = {
  name: "npm",
  async download(name, version, directory) {
    try {
      await run("npm", ["pack", `${name}@${version}`], {
        cwd: directory,
        env: { npm_config_update_notifier: "false", npm_config_pack_destination: directory },
      });
      return await downloadedFile(directory, `${name} ${version}`, "npm");
    } catch (cause) {
      const gone = cause instanceof ProgramError && /E404|ETARGET|No matching/.test(cause.stderr);
      throw gone ? new VersionNotFoundError(name, version, { cause }) : cause;
    }
  },
};

/** An unpacked package. */
export interface Input {
  readonly name: string;
  readonly version: string;
  readonly sha256: string;
  /** Type in a package URL. */
  readonly type: "deb" | "npm";
  /** The architecture of the build that uses it. */
  readonly arch: Arch;
  readonly directory: string;
}

export interface Inputs {
  readonly packages: readonly Input[];
  get(name: string): Input;
  readonly kernel: Input;
  readonly runtime: Input;
}

/** Downloads and unpacks the other packages of an image into `directory`. */
export async function fetchInputs(
  lock: Lock,
  kernel: Input,
  cache: string,
  directory: string,
  say: (line: string) => void,
): Promise<Inputs> {
  const packages = [...await fetchDebian(BASE_PACKAGES, lock, cache, directory, say), kernel];
  const firmware = DebianArchive.outsideMain(cache, lock.arch);
  packages.push(...await fetchDebian(FIRMWARE_PACKAGES, lock, cache, directory, say, firmware));
  const { arch } = lock;
  const runtime = NODE_RUNTIMES[arch.name];
  const locked = lockedPackage(lock, "npm", runtime);
  say(`fetching the runtime ${runtime} ${locked.version}`);
  const target = await unpackNpm(runtime, lock, cache, join(directory, "runtime"));
  packages.push({ name: runtime, ...locked, type: "npm", arch, directory: target });
  const get = finder(packages);
  return { packages, get, kernel, runtime: get(runtime) };
}

/** Downloads Debian packages and unpacks each into a subdirectory of `directory`. */
export async function fetchDebian(
  names: readonly string[],
  lock: Lock,
  cache: string,
  directory: string,
  say: (line: string) => void,
  archive = new DebianArchive(cache, lock.arch),
): Promise<Input[]> {
  const wanted = names.map((name) => [name, lockedPackage(lock, "debian", name)] as const);
  await archive.prefetch(wanted);
  const packages: Input[] = [];
  for (const [name, locked] of wanted) {
    say(`unpacking the Debian package ${name} ${locked.version}`);
    const file = await fetchLocked(archive, name, locked, cache);
    const target = join(directory, name);
    await Deno.mkdir(target, { recursive: true });
    await run("dpkg-deb", ["-x", file, target]);
    packages.push({ name, ...locked, type: "deb", arch: lock.arch, directory: target });
  }
  return packages;
}

/** Returns a function that finds an unpacked package by name. */
export function finder(packages: readonly Input[]): (name: string) => Input {
  return (name) => {
    const input = packages.find((candidate) => candidate.name === name);
    if (!input) throw new Error(`Cannot build the image: package ${name} is missing`);
    return input;
  };
}

/** Downloads and unpacks an npm package. Returns the directory of its files. */
export async function unpackNpm(
  name: string,
  lock: Lock,
  cache: string,
  directory: string,
): Promise<string> {
  const file = await fetchLocked(NPM_ARCHIVE, name, lockedPackage(lock, "npm", name), cache);
  await Deno.mkdir(directory, { recursive: true });
  await run("tar", ["-xzf", file, "-C", directory]);
  return join(directory, "package");
}
