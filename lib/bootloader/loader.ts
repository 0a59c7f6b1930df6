/** What a running node needs from its boot loader. */
import type { Slot } from "./mod.ts";

/** How the boot loader has started the running release. */
export interface Start {
  readonly slot: Slot;
  /** Whether this was the only attempt of a new release. */
  readonly isTrial: boolean;
}

/** The system disk, once the node has found it. */
export interface BootDisk {
  /** Path of the whole disk. */
  readonly path: string;
  /** Calls `work` with the mount point of the EFI system partition. */
  readonly withEsp: <T>(work: (root: string) => Promise<T>) => Promise<T>;
}

/**
 * Both boot loaders read the same entries and slots. They differ in how they report a start, and in
 * where values are kept between starts. Only the asynchronous methods need a disk.
 */
export interface Bootloader {
  readonly name: "systemd-boot" | "GRUB";
  /** Undefined after a start from a CD or the network. */
  start(): Start | undefined;
  /** GUID of the partition that the machine was started from, which can be on a CD. */
  partition(): string | undefined;
  /**
   * Counts this start, and returns its number since the last `resetStarts()`. The next start
   * follows `planStart()`. Call it once for each start from a slot.
   */
  countStart(): number;
  /** Ends the counting, because the running release has started. */
  resetStarts(): Promise<void>;
  /**
   * Prepares the disk. Call it before the entries are read: only afterwards do they show which
   * releases were tried.
   */
  open(disk: BootDisk): Promise<void>;
  readFailure(): Promise<string | undefined>;
  /** Keeps the result of `encodeFailure()` for the next start. Undefined removes it. */
  writeFailure(failure: Uint8Array | undefined): Promise<void>;
  /** Returns the text that names the system disk. No other disk can change it. */
  readDiskRecord(): string | undefined;
  writeDiskRecord(record: string): Promise<void>;
}
