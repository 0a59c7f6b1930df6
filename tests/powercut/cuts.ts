/**
 * Computes the possible states of a disk after a power failure: all writes before the last flush,
 * and any part of the later ones.
 */
import { Random } from "../api/fuzz_random.ts";
import type { LogEntry } from "./log.ts";

/** The writes between two flushes. */
export interface Epoch {
  readonly writes: readonly LogEntry[];
}

/** A write of which only the first `length` bytes are on the disk. */
export interface Kept {
  readonly entry: LogEntry;
  readonly length: number;
}

/** State of a disk after a power failure. */
export interface Cut {
  /** Number of epochs that are completely on the disk. */
  readonly epochs: number;
  /** The parts of the next epoch that are on the disk, in the order of the writes. */
  readonly kept: readonly Kept[];
}

/** Smallest unit that a disk writes atomically. */
const SECTOR_BYTES = 512;

/** Splits the writes of a log at its flushes. Omits epochs without writes. */
export function epochsOf(entries: readonly LogEntry[]): Epoch[] {
  const epochs: Epoch[] = [];
  let writes: LogEntry[] = [];
  for (const entry of entries) {
    if (entry.kind !== "flush") {
      writes.push(entry);
    } else if (writes.length > 0) {
      epochs.push({ writes });
      writes = [];
    }
  }
  return writes.length > 0 ? [...epochs, { writes }] : epochs;
}

/** Returns the states right after each flush, and the one before the first write. */
export function cutsAtFlushes(epochs: readonly Epoch[]): Cut[] {
  return [...epochs, undefined].map((_, i) => ({ epochs: i, kept: [] }));
}

/**
 * Returns `times` random states between two flushes. Each write in the epochs `among` is equally
 * likely to be the last one.
 */
export function cutsBetween(
  epochs: readonly Epoch[],
  times: number,
  seed: number,
  among: readonly number[] = [...epochs.keys()],
): Cut[] {
  const total = among.reduce((sum, i) => sum + epochs[i]!.writes.length, 0);
  if (total === 0) return [];
  const cuts: Cut[] = [];
  for (let i = 0; i < times; i++) {
    const random = new Random(seed, i);
    let last = random.int(0, total);
    let at = 0;
    while (last >= epochs[among[at]!]!.writes.length) last -= epochs[among[at++]!]!.writes.length;
    const issued = epochs[among[at]!]!.writes.slice(0, last + 1);
    cuts.push({ epochs: among[at]!, kept: keptOf(issued, random) });
  }
  return cuts.toSorted((a, b) => a.epochs - b.epochs);
}

/**
 * Returns random parts of these writes. The share of lost and torn writes varies between states.
 */
function keptOf(writes: readonly LogEntry[], random: Random): Kept[] {
  const share = random.next();
  return writes.flatMap((entry) => {
    const { length } = entry;
    if (entry.durable) return [{ entry, length }];
    if (random.next() > share) return [];
    const torn = random.next() < 0.2;
    const sectors = random.int(1, length / SECTOR_BYTES + 1);
    return [{ entry, length: torn ? sectors * SECTOR_BYTES : length }];
  });
}
