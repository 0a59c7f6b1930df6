/** Access to files in directories that pods can change at the same time. */
import { constants } from "node:fs";
import { type FileHandle, open } from "node:fs/promises";
import { ignoreAbsent } from "$lib/files/mod.ts";
import { TEMPORARY } from "$ffi/sync.ts";

const { O_CREAT, O_DIRECTORY, O_EXCL, O_NOFOLLOW, O_NONBLOCK, O_RDONLY, O_WRONLY } = constants;

/** Maximum size of a file that is read. */
const MAX_BYTES = 32 << 20;

export interface FileContent {
  readonly bytes: Uint8Array;
  readonly permissions: number;
}

/**
 * An open directory that was reached without symbolic links. With a link in its path, a pod could
 * make this process read or replace any file of the node.
 */
export class PinnedDirectory implements AsyncDisposable {
  private constructor(private readonly handle: FileHandle) {}

  /**
   * Opens `path` below `root`. With a `mode`, it creates missing directories.
   *
   * @throws {Error} ENOENT for a missing one, ENOTDIR or ELOOP for a link
   */
  static async open(root: string, path: string, mode?: number): Promise<PinnedDirectory> {
    let directory = new PinnedDirectory(await open(root || "/", O_RDONLY | O_DIRECTORY));
    for (const name of path.split("/").filter((part) => part !== "")) {
      await using parent = directory;
      if (name === "..") throw new Error(`Cannot open "${path}": it contains ".."`);
      const next = parent.#path(name);
      if (mode !== undefined && !await parent.has(name)) await Deno.mkdir(next, { mode });
      directory = new PinnedDirectory(await open(next, O_RDONLY | O_DIRECTORY | O_NOFOLLOW));
    }
    return directory;
  }

  /** Like `open`, but returns undefined if the directory is missing. */
  static find(root: string, path: string): Promise<PinnedDirectory | undefined> {
    return PinnedDirectory.open(root, path).catch(unlessAbsent);
  }

  async has(name: string): Promise<boolean> {
    return await Deno.lstat(this.#path(name)).then(() => true, () => false);
  }

  async names(): Promise<string[]> {
    return await Array.fromAsync(Deno.readDir(this.#path(".")), ({ name }) => name);
  }

  /** Reads a file. Undefined if there is none. @throws {Error} for a link or a special file */
  read(name: string): Promise<(FileContent & { readonly uid: number }) | undefined> {
    return readContent(this.#path(name), O_NOFOLLOW);
  }

  /** Replaces a file like `writeFileDurable`, which would follow a link to set the permissions. */
  async write(name: string, { bytes, permissions }: FileContent): Promise<void> {
    const temporary = this.#path(`${TEMPORARY}${crypto.randomUUID()}`);
    try {
      await using file = await open(temporary, O_WRONLY | O_CREAT | O_EXCL, 0o600);
      await file.writeFile(bytes);
      await file.chmod(permissions);
      await file.sync();
      await Deno.rename(temporary, this.#path(name));
    } catch (error) {
      await Deno.remove(temporary).catch(() => {});
      throw error;
    }
    await this.handle.sync();
  }

  async remove(name: string): Promise<void> {
    await Deno.remove(this.#path(name)).catch(ignoreAbsent);
  }

  #path(name: string): string {
    return `/proc/self/fd/${this.handle.fd}/${name}`;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.handle.close();
  }
}

/** Reads a file. Undefined if there is none. @throws {Error} if it is too large or not regular */
export async function readContent(
  path: string,
  flags = 0,
): Promise<(FileContent & { readonly uid: number }) | undefined> {
  // Without O_NONBLOCK, opening a named pipe would wait for a writer.
  await using file = await open(path, O_RDONLY | O_NONBLOCK | flags).catch(unlessAbsent);
  if (!file) return undefined;
  const info = await file.stat();
  if (!info.isFile()) throw new Error("not a regular file");
  if (info.size > MAX_BYTES) {
    throw new Error(
      `the file is larger than ${MAX_BYTES >> 20} MiB`,
    );
  }
  const bytes = new Uint8Array(await file.readFile());
  return { bytes, permissions: info.mode & 0o7777, uid: info.uid };
}

function unlessAbsent(error: unknown): undefined {
  if ((error as { code?: string }).code !== "ENOENT") throw error;
}
