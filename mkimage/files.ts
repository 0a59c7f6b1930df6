/** Trees of files, and their hashes. */
import { createHash } from "node:crypto";
import { dirname, join } from "node:path";
import type { Part } from "$lib/image/mod.ts";

/** A directory that becomes a file system. Modes do not depend on the umask. */
export class Tree {
  constructor(readonly root: string) {}

  /** Returns the path on this host. */
  host(path: string): string {
    return join(this.root, path);
  }

  /** Creates a directory and its parents. */
  async directory(path: string, mode = 0o755): Promise<void> {
    if (path !== "/" && !await this.#has(dirname(path))) await this.directory(dirname(path));
    await Deno.mkdir(this.host(path), { recursive: true });
    await Deno.chmod(this.host(path), mode);
  }

  async #has(path: string): Promise<boolean> {
    return await Deno.lstat(this.host(path)).then(() => true, () => false);
  }

  async write(path: string, content: string | Uint8Array, mode = 0o644): Promise<void> {
    await this.directory(dirname(path));
    const bytes = typeof content === "string" ? new TextEncoder().encode(content) : content;
    await Deno.writeFile(this.host(path), bytes);
    await Deno.chmod(this.host(path), mode);
  }

  /** Copies a file. Follows symbolic links. */
  async copy(from: string, path: string, mode = 0o644): Promise<void> {
    await this.directory(dirname(path));
    await Deno.copyFile(from, this.host(path));
    await Deno.chmod(this.host(path), mode);
  }

  async symlink(path: string, target: string): Promise<void> {
    await this.directory(dirname(path));
    await Deno.symlink(target, this.host(path));
  }

  /** Creates these directories in /usr, and links to them in the root directory. */
  async linkToUsr(...names: readonly string[]): Promise<void> {
    for (const name of names) {
      await this.directory(`/usr/${name}`);
      await this.symlink(`/${name}`, `usr/${name}`);
    }
  }
}

/** An entry of a tree. Its path is relative to the root of the tree and starts with a slash. */
export interface TreeEntry {
  readonly path: string;
  readonly info: Deno.FileInfo;
}

/** Returns all entries below `root`, sorted by path. Directories come before their content. */
export async function walkTree(root: string): Promise<TreeEntry[]> {
  const found: TreeEntry[] = [];
  const walk = async (below: string): Promise<void> => {
    for await (const { name } of Deno.readDir(join(root, below))) {
      const path = `${below}/${name}`;
      const info = await Deno.lstat(join(root, path));
      found.push({ path, info });
      if (info.isDirectory) await walk(path);
    }
  };
  await walk("");
  return found.sort((a, b) => a.path < b.path ? -1 : a.path > b.path ? 1 : 0);
}

/** Returns the SHA-256 in lower-case hexadecimal. */
export function sha256(bytes: Uint8Array | string): string {
  return createHash("sha256").update(bytes).digest("hex");
}

/** Returns SHA-256 and size of a file without loading all of it. */
export async function hashFile(path: string): Promise<{ sha256: string; sizeBytes: number }> {
  const hash = createHash("sha256");
  let sizeBytes = 0;
  using file = await Deno.open(path);
  const buffer = new Uint8Array(1 << 20);
  for (;;) {
    const count = await file.read(buffer);
    if (count === null) break;
    hash.update(buffer.subarray(0, count));
    sizeBytes += count;
  }
  return { sha256: hash.digest("hex"), sizeBytes };
}

/** Returns the manifest entry of a file. */
export async function partOf(name: string, path: string): Promise<Part> {
  return { name, ...await hashFile(path) };
}

/**
 * Calls `work` with a new directory for the temporary files of this process and its children.
 * Removes it at the end, also when the user interrupts the process, because the files of an image
 * need almost 1 GB.
 */
export async function withTemporaryFiles(work: () => Promise<unknown>): Promise<void> {
  const directory = await Deno.makeTempDir({ prefix: "mkimage-" });
  Deno.env.set("TMPDIR", directory);
  const interrupt = () => {
    removeWhileInUse(directory);
    // As a shell does: 128 + SIGINT.
    Deno.exit(130);
  };
  Deno.addSignalListener("SIGINT", interrupt);
  try {
    await work();
  } finally {
    await Deno.remove(directory, { recursive: true }).catch(() => {});
  }
}

/**
 * Creates a temporary directory in `parent`, and removes those that killed processes left. The
 * caller must hold a lock for the name.
 */
export async function makeWorkDirectory(parent: string, name: string): Promise<string> {
  const prefix = `.${name}-`;
  await Deno.mkdir(parent, { recursive: true });
  for (const entry of await Array.fromAsync(Deno.readDir(parent))) {
    if (entry.name.startsWith(prefix)) {
      await Deno.remove(join(parent, entry.name), { recursive: true }).catch(() => {});
    }
  }
  return await Deno.makeTempDir({ dir: parent, prefix });
}

/** Removes a directory. Retries, because exiting processes may still write to it. */
function removeWhileInUse(directory: string): void {
  const pause = new Int32Array(new SharedArrayBuffer(4));
  for (let attempt = 0; attempt < 50; attempt++) {
    try {
      return Deno.removeSync(directory, { recursive: true });
    } catch (error) {
      if (error instanceof Deno.errors.NotFound) return;
      Atomics.wait(pause, 0, 0, 100);
    }
  }
}
