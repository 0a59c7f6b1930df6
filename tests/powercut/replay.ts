/** Restores the states of a disk after power failures. */
import type { BlockFile } from "$lib/disk/mod.ts";
import type { Cut, Epoch, Kept } from "./cuts.ts";
import type { LogEntry } from "./log.ts";

/** Size of the chunks in which data is copied. */
const PIECE_BYTES = 4 << 20;

/** Replays a write log on a disk. The disk must be in the state that it had when the log began. */
export class Replay {
  #epochs = 0;
  constructor(
    readonly disk: BlockFile,
    readonly log: Pick<BlockFile, "read">,
    readonly epochs: readonly Epoch[],
  ) {}

  /**
   * Puts the disk in the state after a power failure while `inspect` runs, and then back in that of
   * the last flush. The states must be in the order of their epochs.
   */
  async at<T>(cut: Cut, inspect: (changed: readonly LogEntry[]) => Promise<T>): Promise<T> {
    if (cut.epochs < this.#epochs) throw new RangeError("Cannot go back to an earlier power cut");
    const passed = this.epochs.slice(this.#epochs, cut.epochs).flatMap(({ writes }) => writes);
    for (const entry of passed) await this.#put({ entry, length: entry.length });
    this.#epochs = cut.epochs;
    const before: { readonly offset: number; readonly bytes: Uint8Array }[] = [];
    for (const { entry: { offset }, length } of cut.kept) {
      before.push({ offset, bytes: await this.disk.read(offset, length) });
    }
    for (const kept of cut.kept) await this.#put(kept);
    try {
      return await inspect([...passed, ...cut.kept.map(({ entry }) => entry)]);
    } finally {
      for (const { offset, bytes } of before) await this.disk.write(offset, bytes);
    }
  }

  async #put({ entry: { kind, offset, dataAt }, length }: Kept): Promise<void> {
    for (let at = 0; at < length; at += PIECE_BYTES) {
      const bytes = Math.min(PIECE_BYTES, length - at);
      // Discarded blocks read as zeros, as on disks of QEMU.
      const content = kind === "discard"
        ? new Uint8Array(bytes)
        : await this.log.read(dataAt + at, bytes);
      await this.disk.write(offset + at, content);
    }
  }
}
