/** The setting `machine.files`. */
import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import { basename, dirname, join } from "node:path/posix";
import { isDeepStrictEqual } from "node:util";
import { UMOUNT } from "$ffi/mount.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { isStaticPodFile } from "$lib/role/paths.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { Binder } from "../process/files.ts";
import { PinnedDirectory } from "./pinned_directory.ts";
import { keepsFields, type Setting } from "./setting.ts";
import {
  asOneEntry,
  bytesOf,
  checkUserFile,
  isOnVar,
  nameInImage,
  type UserFile,
  writeUserFile,
} from "./user_files.ts";

interface FilesDeps {
  readonly mounter: Binder & { unmount(target: string, flags: number): Promise<void> | void };
  readonly log: (line: string) => void;
  /** The root directory. Default: that of this process. */
  readonly root?: string;
}

/** Has a `FileRecord` for each file on /var, because these outlast a reboot. */
const RECORDS = "/var/system/user-files";

/** How to undo the entries for one file on /var. */
interface FileRecord {
  readonly path: string;
  readonly entries: readonly UserFile[];
  /** The file before the first entry. Its content is empty if all entries append. */
  readonly original?: { readonly base64: string; readonly permissions: number };
}

/** Writes the files, and restores what was there before when their entries are removed. */
export function filesSetting(deps: FilesDeps): Setting<readonly UserFile[]> {
  const files = new UserFiles(deps);
  return {
    name: "files",
    needsBoot: true,
    plan: entriesOf,
    apply: (wanted) => files.replaceBy(wanted),
    async predict(next, running) {
      const knowsVar = keepsFields(next, running, "disks", "volumes");
      const problems: Problem[] = [];
      for (const [path, entries] of Map.groupBy(entriesOf(next), ({ path }) => path)) {
        // On /var, the first entry provides the file for the others.
        const entry = isOnVar(path) ? entries[0]! : asOneEntry(entries);
        // The boot mounts the writable directories. Before that, only the image is known.
        const isKnown = /^\/(var|opt)\//.test(path)
          ? knowsVar
          : running || entry.op === "overwrite" || dirname(path) === "/etc";
        if (!isKnown || isStaticPodFile(path)) continue;
        await checkUserFile(entry, deps.root).catch((error) =>
          problems.push({ code: "config.fileRefused", subject: path, detail: messageOf(error) })
        );
      }
      return problems;
    },
  };
}

function entriesOf({ machine: { files = [] } }: MachineConfig): UserFile[] {
  return files.map((file) => ({ ...file, path: nameInImage(file.path) }));
}

class UserFiles {
  readonly #root: string;
  /** The entries that were written completely in this boot, by path. */
  readonly #written = new Map<string, readonly UserFile[]>();
  /** The paths outside of /var that have a bind mount, and whether each existed before. */
  readonly #mounts = new Map<string, boolean>();
  #records: Map<string, FileRecord> | undefined;

  constructor(readonly deps: FilesDeps) {
    this.#root = deps.root ?? "";
  }

  async replaceBy(files: readonly UserFile[]): Promise<Problem[]> {
    const records = this.#records ??= await this.#readRecords();
    // `userPodsSetting` writes static pods. The kubelet would not notice a mount over its file.
    const wanted = Map.groupBy(
      files.filter(({ path }) => !isStaticPodFile(path)),
      ({ path }) => path,
    );
    for (
      const path of new Set([...records.keys(), ...this.#mounts.keys(), ...this.#written.keys()])
    ) {
      if (wanted.has(path)) continue;
      this.#written.delete(path);
      // Not a problem: it would roll back each attempt to remove the entry.
      await this.#undo(path).then(
        () => this.deps.log(`${path} is no longer in machine.files`),
        (error) => this.deps.log(`Cannot restore "${path}": ${messageOf(error)}`),
      );
    }
    const problems: Problem[] = [];
    for (const [path, entries] of wanted) {
      if (isDeepStrictEqual(entries, this.#written.get(path))) continue;
      this.#written.delete(path);
      const errors = isOnVar(path)
        ? await this.#write(path, entries)
        : await this.#mount(path, entries);
      if (errors.size === 0) this.#written.set(path, entries);
      for (const [entry, error] of errors) {
        const field = ["machine", "files", files.indexOf(entry)];
        problems.push({
          code: "config.fileRefused",
          subject: path,
          detail: messageOf(error),
          field,
        });
      }
    }
    return problems;
  }

  /** Writes the entries for one path on /var. Returns the errors of those that failed. */
  async #write(path: string, entries: readonly UserFile[]): Promise<Map<UserFile, unknown>> {
    const { log } = this.deps;
    const errors = new Map<UserFile, unknown>();
    const hadRecord = this.#records?.has(path);
    // A file is still written if /var has no space for its record, or if its path has a link, for
    // which `writeUserFile` has a better error.
    await this.#record(path, entries)
      .catch((error) => log(`Cannot record how to restore "${path}": ${messageOf(error)}`));
    for (const [i, entry] of entries.entries()) {
      const later = entries.slice(i + 1).filter(({ op }) => op === "append").map((one) =>
        one.content
      );
      await writeUserFile(entry, { ...this.deps, later }).catch((error) =>
        errors.set(entry, error)
      );
    }
    if (!hadRecord && errors.size === entries.length) await this.#forget(path).catch(() => {});
    return errors;
  }

  /** Like `#write`, for another path. */
  async #mount(path: string, entries: readonly UserFile[]): Promise<Map<UserFile, unknown>> {
    try {
      await this.#unmount(path);
      const existed = await Deno.lstat(join(this.#root, path)).then(() => true, () => false);
      await writeUserFile(asOneEntry(entries), this.deps);
      this.#mounts.set(path, existed);
      return new Map();
    } catch (error) {
      return new Map(entries.slice(0, 1).map((entry) => [entry, error]));
    }
  }

  async #unmount(path: string): Promise<void> {
    const existed = this.#mounts.get(path);
    if (existed === undefined) return;
    const target = join(this.#root, path);
    // A program may have the file open. Links in /opt can be from a pod.
    await this.deps.mounter.unmount(
      target,
      UMOUNT.DETACH | (path.startsWith("/opt/") ? UMOUNT.NOFOLLOW : 0),
    );
    this.#mounts.delete(path);
    if (existed) return;
    await using directory = await PinnedDirectory.find(this.#root, dirname(path));
    await directory?.remove(basename(path));
  }

  /** Saves how to undo `entries`, before they are written. Undoes the earlier ones if necessary. */
  async #record(path: string, entries: readonly UserFile[]): Promise<void> {
    let known = this.#records?.get(path);
    if (isDeepStrictEqual(known?.entries, entries)) return;
    // Otherwise the new content replaces the old one in a single step.
    if (known && (entries[0]?.op === "append" || onlyAppends(known.entries))) {
      await this.#undo(path);
      known = undefined;
    }
    const original = known ? known.original : await this.#original(path, entries);
    const record = { path, entries, ...(original ? { original } : {}) };
    this.#records?.set(path, record);
    await using directory = await PinnedDirectory.open(this.#root, RECORDS, 0o700);
    const bytes = new TextEncoder().encode(JSON.stringify(record));
    await directory.write(recordName(path), { bytes, permissions: 0o600 });
  }

  async #original(path: string, entries: readonly UserFile[]): Promise<FileRecord["original"]> {
    await using directory = await PinnedDirectory.find(this.#root, dirname(path));
    const found = await directory?.read(basename(path));
    if (!found) return undefined;
    const base64 = onlyAppends(entries) ? "" : found.bytes.toBase64();
    return { base64, permissions: found.permissions };
  }

  async #undo(path: string): Promise<void> {
    const record = this.#records?.get(path);
    const stored = isOnVar(path) ? path : join("/var", path);
    const wasMounted = this.#mounts.has(path);
    await this.#unmount(path);
    await using directory = await PinnedDirectory.find(this.#root, dirname(stored));
    if (directory && record) await restore(directory, record);
    if (wasMounted) await directory?.remove(basename(stored));
    await this.#forget(path);
  }

  async #forget(path: string): Promise<void> {
    if (!this.#records?.delete(path)) return;
    await using directory = await PinnedDirectory.find(this.#root, RECORDS);
    await directory?.remove(recordName(path));
  }

  async #readRecords(): Promise<Map<string, FileRecord>> {
    const records = new Map<string, FileRecord>();
    const report = (error: unknown) => this.deps.log(`Cannot read ${RECORDS}: ${messageOf(error)}`);
    await using directory = await PinnedDirectory.find(this.#root, RECORDS).catch(report) ||
      undefined;
    for (const name of await directory?.names() ?? []) {
      try {
        const record = JSON.parse(new TextDecoder().decode((await directory?.read(name))?.bytes));
        if (name === recordName(record.path) && isOnVar(record.path)) {
          records.set(record.path, record);
        }
      } catch {
        // The error of the parser would quote the content of a file.
        report(`${name} is corrupt`);
      }
    }
    return records;
  }
}

function recordName(path: string): string {
  return createHash("sha256").update(path).digest("hex");
}

function onlyAppends(entries: readonly UserFile[]): boolean {
  return entries.every(({ op }) => op === "append");
}

/** Undoes the entries of a record. What others have written to the file since then stays. */
async function restore(
  directory: PinnedDirectory,
  { path, entries, original }: FileRecord,
): Promise<void> {
  const name = basename(path);
  const present = await directory.read(name);
  if (!present) return;
  let bytes: Uint8Array = Uint8Array.fromBase64(original?.base64 ?? "");
  if (onlyAppends(entries)) {
    bytes = entries.reduceRight((rest, { content }) => without(rest, content), present.bytes);
  } else {
    const written = entries.reduce((before, entry) => bytesOf(entry, before), bytes);
    if (Buffer.compare(written, present.bytes) !== 0) return;
  }
  if (!original && bytes.length === 0) return await directory.remove(name);
  await directory.write(name, { bytes, permissions: original?.permissions ?? 0o600 });
}

/** Removes the last occurrence of `text`. */
function without(bytes: Uint8Array, text: string): Uint8Array {
  const whole = Buffer.from(bytes);
  const at = whole.lastIndexOf(text);
  if (at < 0) return bytes;
  const end = at + Buffer.byteLength(text);
  // The line break that was added in front of the next text.
  const next = !text.endsWith("\n") && whole[end] === 0x0a ? end + 1 : end;
  return Buffer.concat([whole.subarray(0, at), whole.subarray(next)]);
}
