/** Writes values to files in /sys, and remembers the previous ones. */
import { SerialQueue } from "$lib/clock/mod.ts";
import { messageOf } from "$lib/text/mod.ts";

/** The settings that write to /sys. Both can name the same file. */
type Owner = "sysfs" | "udev";

interface Written {
  readonly owner: Owner;
  readonly path: string;
  /** Several paths can lead to one file, and a device that is attached again has new files. */
  readonly inode: number;
  readonly value: string;
  /** The content before the first write. Undefined if the file cannot be read. */
  readonly original: string | undefined;
}

export const NO_SUCH_FILE = "the kernel has no such file";

/** Returns undefined if the file does not exist. */
export async function findInode(path: string): Promise<number | undefined> {
  const info = await Deno.stat(path).catch(() => undefined);
  return info?.ino ?? undefined;
}

function write(path: string, value: string): Promise<void> {
  return Deno.writeTextFile(path, `${value}\n`, { create: false });
}

/** Some files list all choices and mark the current one, as in `always [madvise] never`. */
function currentChoice(content: string): string {
  return /\[([^\]]+)\]/.exec(content)?.[1] ?? content.trim();
}

export class SysfsValues {
  #written: readonly Written[] = [];
  readonly #queue = new SerialQueue();

  constructor(readonly log: (line: string) => void) {}

  /**
   * Writes values by their paths, in order, and restores the other files of this owner. Returns the
   * reason for each path that it could not write. Calls run one after the other.
   */
  apply(owner: Owner, wanted: ReadonlyMap<string, string>): Promise<Map<string, string>> {
    return this.#queue.run(() => this.#apply(owner, wanted));
  }

  /** Returns the content that a file had before any setting wrote to it. */
  async readOriginal(path: string): Promise<string | undefined> {
    const inode = await findInode(path);
    const known = this.#written.find((one) => one.inode === inode);
    return known ? known.original : await Deno.readTextFile(path).catch(() => undefined);
  }

  async #apply(owner: Owner, wanted: ReadonlyMap<string, string>): Promise<Map<string, string>> {
    const removed = this.#written.filter((one) => one.owner === owner && !wanted.has(one.path));
    for (const one of removed.toReversed()) await this.#restore(one);
    const faults = new Map<string, string>();
    for (const [path, value] of wanted) {
      try {
        await this.#set(owner, path, value);
      } catch (error) {
        faults.set(path, messageOf(error));
      }
    }
    return faults;
  }

  async #set(owner: Owner, path: string, value: string): Promise<void> {
    const inode = await findInode(path);
    if (inode === undefined) throw new Error(NO_SUCH_FILE);
    const known = this.#written.find((one) => one.owner === owner && one.path === path);
    if (known?.inode === inode && known.value === value) return;
    const original = await this.readOriginal(path);
    await write(path, value);
    const others = this.#written.filter((one) => one !== known);
    this.#written = [...others, { owner, path, inode, value, original }];
  }

  async #restore(removed: Written): Promise<void> {
    const { path, inode, original } = removed;
    this.#written = this.#written.filter((one) => one !== removed);
    if (original === undefined || await findInode(path) !== inode) return;
    const other = this.#written.findLast((one) => one.inode === inode);
    // A failure is not a problem, which would roll back each attempt to remove the value.
    await write(path, other?.value ?? currentChoice(original)).catch((error) =>
      this.log(
        `Cannot restore ${path}: ${
          messageOf(error)
        }; the current value remains until the next reboot`,
      )
    );
  }
}
