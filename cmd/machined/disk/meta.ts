/** The META partition, which stores values outside of filesystems. */
import { SerialQueue } from "$lib/clock/mod.ts";
import {
  type BlockFile,
  META,
  type MetaName,
  type MetaReading,
  openBlockFile,
  readMeta,
  writeMeta,
} from "$lib/disk/mod.ts";
import type { SystemDisk } from "./system_disk.ts";

/** Reads and writes the values in META. Concurrent calls run in order. */
export class MetaStore {
  readonly #queue = new SerialQueue();

  constructor(
    readonly deps: {
      readonly open: () => Promise<BlockFile & AsyncDisposable>;
      readonly log: (line: string) => void;
    },
  ) {}

  /** Reads a value. Undefined if it is missing or invalid. */
  read(name: MetaName): Promise<unknown> {
    return this.#withPartition(async (partition) => {
      const bytes = (await this.#readAll(partition)).values.get(META[name]);
      if (!bytes) return undefined;
      try {
        return JSON.parse(new TextDecoder().decode(bytes));
      } catch {
        this.deps.log(`META: ignoring the value "${name}", which is not valid JSON`);
        return undefined;
      }
    });
  }

  /**
   * Writes a value durably. Undefined removes it.
   * @throws {Error} when the device cannot read the other values, which the write would erase
   */
  write(name: MetaName, value: unknown): Promise<void> {
    return this.#withPartition(async (partition) => {
      const { values: former, fault, isUnreadable } = await this.#readAll(partition);
      // One of the values can be the only key of STATE.
      if (isUnreadable) throw new Error(fault);
      const values = new Map(former);
      if (value === undefined) values.delete(META[name]);
      else values.set(META[name], new TextEncoder().encode(JSON.stringify(value)));
      await writeMeta(partition, values);
    });
  }

  async #readAll(partition: BlockFile): Promise<MetaReading> {
    const reading = await readMeta(partition);
    if (reading.fault !== undefined) this.deps.log(reading.fault);
    return reading;
  }

  #withPartition<T>(work: (partition: BlockFile) => Promise<T>): Promise<T> {
    return this.#queue.run(async () => {
      await using partition = await this.deps.open();
      return await work(partition);
    });
  }
}

/** Returns the META store of a disk. */
export function metaOf({ partitions }: SystemDisk, log: (line: string) => void): MetaStore {
  const { name, sizeBytes } = partitions.META;
  return new MetaStore({
    open: () => openBlockFile(`/dev/${name}`, { writable: true, sizeBytes }),
    log,
  });
}
