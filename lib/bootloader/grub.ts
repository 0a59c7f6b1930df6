/**
 * GRUB, for machines with a BIOS and for boards. Its script reports a start in kernel arguments,
 * and all values are on the system disk.
 */
import { join } from "node:path/posix";
import type { KernelCmdline } from "$lib/cmdline/mod.ts";
import { openBlockFile } from "$lib/disk/block_file.ts";
import { nodeFs } from "$lib/files/mod.ts";
import { BIOS_SECTOR_BYTES, readDiskFailure, writeDiskFailure } from "./boot_area.ts";
import { environment, GRUB_FILES, NO_COUNTERS } from "./grub_files.ts";
import type { BootDisk, Bootloader, Start } from "./loader.ts";
import { applyPlan, entryFile, readEntries, SLOTS, writeDurable } from "./mod.ts";

/** Returns whether the script of a system disk has started the kernel. */
export function isStartedByGrub(cmdline: KernelCmdline): boolean {
  // The hardened kernel puts its built-in parameters of modules before GRUB's BOOT_IMAGE.
  const first = cmdline.args.findIndex(({ key }) => !key.includes("."));
  return cmdline.args[first + 1]?.key === "talos.boot.slot";
}

/** The boot loader of a machine with a BIOS or with U-Boot. */
export class Grub implements Bootloader {
  readonly name = "GRUB";
  #disk: BootDisk | undefined;
  #record: string | undefined;
  #isReset = false;

  /** @param disks returns the paths of all disks, for failures before `open()` */
  constructor(readonly cmdline: KernelCmdline, readonly disks = machineDisks) {
    const record = this.#fact("disk");
    if (record && /^([0-9a-f]{2})+$/.test(record)) {
      this.#record = new TextDecoder().decode(Uint8Array.fromHex(record));
    }
  }

  start(): Start | undefined {
    const slot = SLOTS.find((slot) => slot === this.#fact("slot"));
    return slot && { slot, isTrial: this.#fact("trial") === "1" };
  }

  partition(): string | undefined {
    return this.#fact("partition");
  }

  /**
   * Returns the number of this start. GRUB's script has counted it already, so a release whose
   * kernel panics is counted too.
   */
  countStart(): number {
    return this.#fact("starts")?.length ?? 1;
  }

  async resetStarts(): Promise<void> {
    // Only once: a later call could mount the partition while an upgrade or a reset needs it.
    if (!this.#disk || !this.start() || this.#isReset) return;
    await this.#disk.withEsp(async (root) => {
      await markTried(root);
      await overwrite(join(root, GRUB_FILES.counters), NO_COUNTERS);
    });
    this.#isReset = true;
  }

  async open(disk: BootDisk): Promise<void> {
    this.#disk = disk;
    if (this.start()) await disk.withEsp(markTried);
  }

  async readFailure(): Promise<string | undefined> {
    const path = await this.#path();
    if (path === undefined) return undefined;
    await using disk = await openBlockFile(path);
    return await readDiskFailure(disk) || undefined;
  }

  async writeFailure(failure: Uint8Array = new Uint8Array()): Promise<void> {
    const path = await this.#path();
    if (path === undefined) return;
    await using disk = await openBlockFile(path, { writable: true });
    await writeDiskFailure(disk, failure);
  }

  readDiskRecord(): string | undefined {
    return this.#record;
  }

  /**
   * Saves the record of the system disk. After a start from a CD or the network, the record lasts
   * only until the next start.
   */
  async writeDiskRecord(record: string): Promise<void> {
    this.#record = record;
    if (!this.start()) return;
    const text = environment({ disk: new TextEncoder().encode(record).toHex() });
    await this.#disk?.withEsp((root) => writeDurable(join(root, GRUB_FILES.disk), text));
  }

  /**
   * Returns a kernel argument that GRUB's script has set. Its arguments come first, so others
   * cannot replace them.
   */
  #fact(name: string): string | undefined {
    if (!isStartedByGrub(this.cmdline)) return undefined;
    return this.cmdline.first(`talos.boot.${name}`) || undefined;
  }

  async #path(): Promise<string | undefined> {
    const partition = this.partition();
    if (this.#disk || partition === undefined) return this.#disk?.path;
    const found = (await this.disks()).map(async (path) => {
      if (!await startsWithPartition(path, partition)) {
        throw new Error(`${path} now refers to a different disk`);
      }
      return path;
    });
    return await Promise.any(found).catch(() => undefined);
  }
}

/** Renames the entry that GRUB has tried, as systemd-boot does itself. */
async function markTried(root: string): Promise<void> {
  const { readFile } = await nodeFs();
  const path = join(root, GRUB_FILES.counters);
  const text = await readFile(path, "utf8").catch(() => "");
  const tried = /^tried=(\d+)\n/m.exec(text);
  if (!tried) return;
  for (const entry of await readEntries(root)) {
    if (entry.generation !== Number(tried[1]) || entry.triesLeft !== 1) continue;
    const to = entryFile({ slot: entry.slot, triesLeft: 0, triesDone: 1 });
    await applyPlan(root, [{ kind: "rename", from: entryFile(entry), to }]);
  }
  // A later release can get the same generation.
  await overwrite(path, text.replace(tried[0], "").padEnd(text.length, "#"));
}

/** Writes a file in place. Each start does that, and FAT has no atomic rename. */
async function overwrite(path: string, text: string): Promise<void> {
  const { constants, open } = await nodeFs();
  await using file = await open(path, constants.O_WRONLY | constants.O_CREAT);
  await file.writeFile(text);
  await file.sync();
}

async function machineDisks(): Promise<string[]> {
  const { readdir } = await nodeFs();
  const names = await readdir("/sys/block");
  return names.filter((name) => /^(sd|vd|xvd|nvme|mmcblk)/.test(name)).map((name) =>
    `/dev/${name}`
  );
}

/** The last 8 bytes of the GUID of the first partition. They have the same order as in its text. */
const GUID_END = { at: 2 * BIOS_SECTOR_BYTES + 24, bytes: 8 } as const;

/** Does not use `readGpt()`, whose checksums would add a library to the early boot stage. */
async function startsWithPartition(path: string, guid: string): Promise<boolean> {
  await using disk = await openBlockFile(path);
  const end = (await disk.read(GUID_END.at, GUID_END.bytes)).toHex();
  return guid.toLowerCase().replaceAll("-", "").endsWith(end);
}
