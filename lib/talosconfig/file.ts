import { dirname, join } from "node:path";
import { messageOf } from "$lib/text/mod.ts";
import { Talosconfig } from "./talosconfig.ts";

/** The file functions in use. `Deno` implements them. */
export type ConfigFiles = Pick<
  typeof Deno,
  "chmod" | "chown" | "mkdir" | "open" | "readTextFile" | "realPath" | "remove" | "rename" | "stat"
>;

/**
 * Reads the file at `path`. Creates a missing one without contexts and with mode 0600, if possible.
 */
export async function openTalosconfig(files: ConfigFiles, path: string): Promise<Talosconfig> {
  let text: string;
  try {
    text = await files.readTextFile(path);
  } catch (cause) {
    if (!isNotFound(cause)) {
      throw new Error(`Cannot read talosconfig "${path}": ${reasonOf(cause)}`, { cause });
    }
    text = Talosconfig.empty().toString();
    // In a read-only directory, the message about missing contexts is more helpful than one about
    // writing.
    const isNew = await create(files, path, text).catch(() => true);
    // Another process may have created it meanwhile.
    if (!isNew) return await openTalosconfig(files, path);
  }
  return parseTalosconfig(text, path);
}

/** Writes a new file. Returns false if it already exists and is not empty. */
async function create(files: ConfigFiles, path: string, text: string): Promise<boolean> {
  await files.mkdir(dirname(path), { recursive: true, mode: 0o700 });
  using file = await files.open(path, { write: true, create: true, mode: 0o600 });
  if ((await file.stat()).size > 0) return false;
  await file.write(new TextEncoder().encode(text));
  return true;
}

/**
 * Replaces the configuration in the file at `path` by the result of `change`. Locks the file, so
 * that changes of other processes are not lost.
 */
export async function changeTalosconfig(
  files: ConfigFiles,
  path: string,
  change: (config: Talosconfig) => Talosconfig,
): Promise<Talosconfig> {
  // A missing file is created, so that there is one to lock.
  await openTalosconfig(files, path);
  using _file = await lockFile(files, path).catch((cause) => {
    throw writeError(path, cause);
  });
  const changed = change(await openTalosconfig(files, path));
  await saveTalosconfig(files, path, changed);
  return changed;
}

/**
 * Locks the file at `path` until the result is disposed, or the process ends. Creates a missing
 * file.
 */
export async function lockFile(files: ConfigFiles, path: string): Promise<Disposable> {
  await files.mkdir(dirname(path), { recursive: true, mode: 0o700 });
  for (;;) {
    // NFS only locks files that are open for writing. A read-only file can still be replaced.
    const file = await files.open(path, { read: true, write: true, create: true, mode: 0o600 })
      .catch((error) => files.open(path).catch(() => Promise.reject(error)));
    // Windows would not let this process read a locked file. Some network file systems have no
    // locks.
    const isLocked = Deno.build.os !== "windows" &&
      await file.lock(true).then(() => true, () => false);
    // If another process has replaced the file while this one waited, lock the new file.
    if (!isLocked || (await file.stat()).ino === (await files.stat(path)).ino) return file;
    file.close();
  }
}

/** Parses the text of the file at `path`. @throws {SyntaxError} that names the path */
export function parseTalosconfig(text: string, path: string): Talosconfig {
  try {
    return Talosconfig.parse(text);
  } catch (cause) {
    throw new SyntaxError(`${messageOf(cause)} (in "${path}")`, { cause });
  }
}

/** Writes the configuration with `replaceFile`. @throws {Error} that names the path */
export async function saveTalosconfig(
  files: ConfigFiles,
  path: string,
  config: Talosconfig,
): Promise<void> {
  try {
    await replaceFile(files, path, config.toString());
  } catch (cause) {
    throw writeError(path, cause);
  }
}

/** Codes of errors that mean that a file cannot be replaced, though it may be writable. */
const IRREPLACEABLE: readonly unknown[] = ["EACCES", "EBUSY", "EROFS"];

/**
 * Replaces a file with credentials atomically, with mode 0600. Keeps its owner, for calls with
 * sudo. Keeps a symbolic link and replaces its target. Overwrites a file that cannot be replaced,
 * for example because it is mounted into a container.
 */
export async function replaceFile(files: ConfigFiles, path: string, text: string): Promise<void> {
  const target = await files.realPath(path).catch(() => path);
  const temporary = `${target}.${crypto.randomUUID()}`;
  const bytes = new TextEncoder().encode(text);
  try {
    await files.mkdir(dirname(target), { recursive: true, mode: 0o700 });
    await write(files, temporary, bytes, { createNew: true });
    const old = await files.stat(target).catch(() => undefined);
    if (old && old.uid !== (await files.stat(temporary)).uid) {
      // Only root can do that. Other users who may replace the file become its owner.
      await files.chown(temporary, old.uid, old.gid).catch(() => {});
    }
    await files.rename(temporary, target);
  } catch (cause) {
    await files.remove(temporary).catch(() => {});
    if (!IRREPLACEABLE.includes((cause as { code?: unknown }).code)) throw cause;
    const old = await files.readTextFile(target).catch(() => undefined);
    try {
      await write(files, target, bytes, { create: true });
    } catch (error) {
      // When the disk is full, the file has only a part of the new text. The old one still fits.
      const before = new TextEncoder().encode(old);
      if (old !== undefined) await write(files, target, before, { create: true }).catch(() => {});
      throw error;
    }
    await files.chmod(target, 0o600).catch(() => {});
  }
}

function writeError(path: string, cause: unknown): Error {
  return new Error(`Cannot write talosconfig "${path}": ${reasonOf(cause)}`, { cause });
}

async function write(
  files: ConfigFiles,
  path: string,
  bytes: Uint8Array,
  options: Deno.OpenOptions,
): Promise<void> {
  using file = await files.open(path, { write: true, mode: 0o600, ...options });
  for (let done = 0; done < bytes.length;) done += await file.write(bytes.subarray(done));
  // Truncate after writing, so that a full disk does not leave an existing file empty.
  await file.truncate(bytes.length);
  // Sync before renaming. Otherwise a crash can leave an empty file.
  await file.sync();
}

/** Returns the message of an error of the operating system without its number and operation. */
function reasonOf(error: unknown): string {
  return messageOf(error).replace(/ \(os error \d+\).*$/s, "").toLowerCase();
}

function isNotFound(error: unknown): boolean {
  return error instanceof Deno.errors.NotFound;
}

/** Environment variables that determine the path of the file. */
export interface PathEnvironment {
  readonly TALOSCONFIG?: string | undefined;
  readonly XDG_CONFIG_HOME?: string | undefined;
  readonly HOME?: string | undefined;
  /** The user who ran sudo. */
  readonly SUDO_USER?: string | undefined;
}

/**
 * Returns the path of the talosconfig. `flag` and `$TALOSCONFIG` take precedence. Otherwise it is
 * the first file with contexts: `$XDG_CONFIG_HOME/talos/config.yaml`, `$HOME/.talos/config`, or the
 * latter of the user who ran sudo. If there is none, returns the path for a new file.
 */
export async function talosconfigPath(
  files: Pick<ConfigFiles, "readTextFile">,
  flag: string | undefined,
  env: PathEnvironment,
): Promise<string> {
  const { TALOSCONFIG, XDG_CONFIG_HOME, HOME, SUDO_USER } = env;
  const given = flag || TALOSCONFIG;
  // Shells do not expand the tilde in `--talosconfig=~/file`.
  if (given) return HOME ? given.replace(/^~(?=\/)/, HOME) : given;
  const places = [
    ...(XDG_CONFIG_HOME ? [join(XDG_CONFIG_HOME, "talos", "config.yaml")] : []),
    ...(HOME ? [join(HOME, ".talos", "config")] : []),
  ];
  const [first] = places;
  if (first === undefined) {
    throw new Error(
      "Cannot find talosconfig: TALOSCONFIG, XDG_CONFIG_HOME and HOME are all unset",
    );
  }
  if (places.length === 1 && !SUDO_USER) return first;
  for (const path of places) if (await hasContexts(files, path)) return path;
  const home = SUDO_USER ? await homeOf(files, SUDO_USER) : undefined;
  const path = home && join(home, ".talos", "config");
  return path && await hasContexts(files, path) ? path : first;
}

async function hasContexts(
  files: Pick<ConfigFiles, "readTextFile">,
  path: string,
): Promise<boolean> {
  try {
    return Talosconfig.parse(await files.readTextFile(path)).names.length > 0;
  } catch (error) {
    // Choose a file that is invalid or unreadable, so that the user sees the error.
    return !isNotFound(error);
  }
}

/** Returns the home directory of a user, or undefined if the system does not know the user. */
async function homeOf(
  files: Pick<ConfigFiles, "readTextFile">,
  user: string,
): Promise<string | undefined> {
  const users = await files.readTextFile("/etc/passwd").catch(() => "");
  return users.split("\n").find((line) => line.startsWith(`${user}:`))?.split(":")[5];
}
