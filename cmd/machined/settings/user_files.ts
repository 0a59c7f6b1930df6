/** Writes the entries of `machine.files`. */
import { basename, dirname, join, normalize } from "node:path/posix";
import { isDeepStrictEqual } from "node:util";
import { filesystemSpace, MS } from "$ffi/mount.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import { CONTAINERD_SETTINGS } from "$lib/role/paths.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { Binder } from "../process/files.ts";
import type { Task } from "../init/sequencer.ts";
import { containerdSettings } from "./containerd_settings.ts";
import { TRUSTED_CERTIFICATES } from "./environment.ts";
import { type FileContent, PinnedDirectory, readContent } from "./pinned_directory.ts";
import type { ConfigStore } from "../config/store.ts";

export type UserFile = NonNullable<MachineConfig["machine"]["files"]>[number];

const LINE_FEED = 0x0a;

/** Flags for bind mounts of files. */
const BIND_FLAGS = MS.RDONLY | MS.NOSUID | MS.NODEV;

/** Directory for files while /var is not mounted. */
const MEMORY_STORE = "/system/files";

/**
 * Writes those of `machine.files` that programs need for TLS. An installation has no /var yet, and
 * pulls the installer from a registry that may have a certificate by a private CA.
 */
export function writeUserCertificates(
  { config, mounter, log }: {
    readonly config: Pick<ConfigStore, "running">;
    readonly mounter: Binder;
    readonly log: (line: string) => void;
  },
): Task {
  return {
    name: "writeUserCertificates",
    async run() {
      const files = filesUnder(config.running.value?.config, CERTIFICATES);
      for (const entries of Map.groupBy(files, ({ path }) => nameInImage(path)).values()) {
        await writeUserFile(asOneEntry(entries), { mounter, log, store: MEMORY_STORE })
          .catch((error) => log(messageOf(error)));
      }
    },
  };
}

/** The directory with the certificates that programs trust. They read it when they start. */
export const CERTIFICATES = "/etc/ssl/";

/** Returns the entries for files in these directories. */
export function filesUnder(
  config: MachineConfig | undefined,
  ...directories: string[]
): UserFile[] {
  return (config?.machine.files ?? [])
    .filter(({ path }) => directories.some((one) => nameInImage(path).startsWith(one)));
}

/** Combines the entries for one file outside of /var, which can be mounted only once. */
export function asOneEntry(entries: readonly UserFile[]): UserFile {
  return entries.reduce((first, next) => {
    const permissions = next.permissions || first.permissions;
    if (next.op !== "append") return { ...next, permissions };
    const separator = /(^|\n)$/.test(first.content) ? "" : "\n";
    return { ...first, permissions, content: first.content + separator + next.content };
  });
}

/** Names of the file with the trusted certificates in the guides of 0.9 and on other systems. */
const CA_BUNDLE_ALIASES = [
  ...["/etc/ssl/certs/ca-certificates", "/etc/ssl/certs/ca-bundle.crt", "/etc/ssl/ca-bundle.pem"],
  ...["/etc/ssl/cert.pem", "/etc/pki/tls/cert.pem", "/etc/pki/tls/cacert.pem"],
  ...["/etc/pki/tls/certs/ca-bundle.crt", "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem"],
];

/** Returns the one spelling of a path in `machine.files`. */
export function nameInImage(path: string): string {
  return CA_BUNDLE_ALIASES.includes(path) ? TRUSTED_CERTIFICATES : normalize(path);
}

/** Permissions of a new file if the configuration sets none. */
const DEFAULT_PERMISSIONS = 0o600;

/**
 * Writes one file. A file outside /var is stored below `store` (default: /var) and bind-mounted
 * read-only over the file of the image. `root` is the root directory.
 *
 * @throws {Error} with the path and the reason; the old file stays then
 */
export async function writeUserFile(
  given: UserFile,
  { mounter, log, root = "", store: directory = "/var", later = [] }: {
    readonly mounter: Binder;
    readonly log: (line: string) => void;
    readonly root?: string;
    /** Where files outside of /var are stored. */
    readonly store?: string;
    /** Texts that are appended to the same file after this one. */
    readonly later?: readonly string[];
  },
): Promise<void> {
  const file = { ...given, path: nameInImage(given.path) };
  const path = join(root, file.path);
  const onVar = isOnVar(file.path);
  const store = onVar ? path : join(root, directory, file.path);
  const before = await readBefore(file, { root, store });
  const bytes = bytesOf(file, before?.bytes, later);
  if (!before && file.op === "append") {
    if (!onVar) await createTarget(path, file.path);
    log(`created ${file.path} because there was no file to append to`);
  }
  const permissions = file.permissions || before?.permissions || DEFAULT_PERMISSIONS;
  await using parent = await PinnedDirectory.open(root, dirname(store.slice(root.length)), 0o755);
  const stored = await parent.read(basename(store)).catch(() => undefined);
  // Do not rewrite an unchanged file, because /var may be full.
  if (!isDeepStrictEqual(stored, { bytes, permissions, uid: Deno.uid() })) {
    await parent.write(basename(store), { bytes, permissions });
  }
  if (!onVar) mounter.bindMount(store, path, { flags: BIND_FLAGS });
}

/** Returns the file that an entry changes, if it exists. @throws {Error} if it cannot be used */
async function readBefore(
  file: UserFile,
  { root, store }: { readonly root: string; readonly store: string },
): Promise<FileContent | undefined> {
  const path = join(root, file.path);
  const onVar = isOnVar(file.path);
  // /opt is kept on /var, too.
  const link = (path.startsWith(`${root}/opt/`) ? await findLink(root, path) : undefined) ??
    await findLink(root, store);
  // A link at the path of the stored file is replaced, but "append" and "overwrite" on /var would
  // read through it.
  if (link !== undefined && (link !== store || onVar && file.op !== "create")) {
    const name = JSON.stringify(link.slice(root.length));
    throw new Error(
      `Cannot write "${file.path}": ${name} is a symlink, which a pod may have created`,
    );
  }
  return onVar && link !== undefined ? undefined : await readExisting(root, file.path);
}

/** Changes nothing. @throws {Error} as `writeUserFile` would, if that can be known before */
export async function checkUserFile(file: UserFile, root = ""): Promise<void> {
  const store = join(root, isOnVar(file.path) ? "" : "/var", file.path);
  const before = await readBefore(file, { root, store });
  if (before || file.op === "create") return;
  if (file.op === "append" && (isOnVar(file.path) || isWritable(dirname(join(root, file.path))))) {
    return;
  }
  const verb = file.op === "append" ? "append to" : file.op;
  throw new Error(`Cannot ${verb} "${file.path}": the file does not exist`);
}

function isWritable(directory: string): boolean {
  try {
    return !filesystemSpace(directory).readOnly;
  } catch {
    return false;
  }
}

/**
 * Creates an empty file for a bind mount. That fails in directories of the image, which is
 * read-only.
 */
async function createTarget(path: string, name: string): Promise<void> {
  try {
    await Deno.writeFile(path, new Uint8Array(), { createNew: true });
  } catch (cause) {
    throw new Error(`Cannot append to "${name}": the file does not exist`, { cause });
  }
}

/**
 * Returns the first symbolic link in `path`, below `root`, for an error message. Pods with a host
 * path can create links at any time, so only `PinnedDirectory` protects against them.
 */
async function findLink(root: string, path: string): Promise<string | undefined> {
  const parts = path.slice(root.length + 1).split("/");
  for (const i of parts.keys()) {
    const prefix = join(root || "/", ...parts.slice(0, i + 1));
    const info = await Deno.lstat(prefix).catch(() => undefined);
    if (info?.isSymlink) return prefix;
  }
  return undefined;
}

/** Returns whether a path is on /var, where files outlast a reboot. */
export function isOnVar(path: string): boolean {
  return path.split("/").find((part) => part !== "") === "var";
}

/** Reads the file. Undefined if it does not exist. */
async function readExisting(root: string, path: string): Promise<FileContent | undefined> {
  try {
    // Pods cannot change the links of the image.
    if (!isOnVar(path) && !path.startsWith("/opt/")) return await readContent(join(root, path));
    await using directory = await PinnedDirectory.find(root, dirname(path));
    return await directory?.read(basename(path));
  } catch (cause) {
    throw new Error(`Cannot write "${path}": ${messageOf(cause)}`, { cause });
  }
}

/**
 * Returns the new content of the file. `before` is its current content, if it exists, and `later`
 * are the texts that are appended after this one.
 */
export function bytesOf(
  { op, path, content: given }: Pick<UserFile, "op" | "path" | "content">,
  before: Uint8Array | undefined,
  later: readonly string[] = [],
): Uint8Array {
  const content = path === TRUSTED_CERTIFICATES ? certificateLines(given) : given;
  const isAppended = op === "append" && before !== undefined;
  const encoder = new TextEncoder();
  const isForContainerd = !isAppended && CONTAINERD_SETTINGS.test(path);
  const own = encoder.encode(isForContainerd ? containerdSettings(content) : content);
  if (op === "overwrite" && !before) {
    throw new Error(`Cannot overwrite "${path}": the file does not exist`);
  }
  if (!isAppended) return own;
  // An earlier boot may have appended the text already, and some of the later ones after it.
  let end = own;
  for (const text of later) {
    if (endsWith(before, end)) return before;
    end = appendLines(end, encoder.encode(text));
  }
  return endsWith(before, end) ? before : appendLines(before, own);
}

/** Returns `before` with `text` after it, which starts on a new line. */
function appendLines(before: Uint8Array, text: Uint8Array): Uint8Array<ArrayBuffer> {
  const separator = before.length === 0 || before.at(-1) === LINE_FEED ? [] : [LINE_FEED];
  return new Uint8Array([...before, ...separator, ...text]);
}

/**
 * Puts each line of a certificate at the start of a line. Otherwise Go programs ignore it, for
 * example if it was indented by a template, or folded to one line by `content: >` in YAML.
 */
function certificateLines(text: string): string {
  return text.replace(/^[ \t]+/gm, "").replace(
    /(-----BEGIN CERTIFICATE-----)([^-]+)(-----END CERTIFICATE-----)[^\S\n]*\n?/g,
    (_, begin: string, body: string, end: string) =>
      [begin, ...body.trim().split(/\s+/), end, ""].join("\n"),
  );
}

function endsWith(bytes: Uint8Array, end: Uint8Array): boolean {
  const from = bytes.length - end.length;
  return from >= 0 && end.every((byte, i) => bytes[from + i] === byte);
}
