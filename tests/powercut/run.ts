/** Checks the states of a recorded disk after simulated power failures. */
import { join } from "node:path";
import { openBlockFile } from "$lib/disk/mod.ts";
import { type Contents, faultsOf, readContents } from "./checks.ts";
import { type Cut, cutsAtFlushes, cutsBetween, epochsOf } from "./cuts.ts";
import { copyDisk } from "./volumes.ts";
import { epochsOfFormatting } from "./formatting.ts";
import { readLog } from "./log.ts";
import { Replay } from "./replay.ts";

/** A recorded disk. */
export interface Recording {
  /** The disk at the start of the log. It is not modified. */
  readonly disk: string;
  readonly log: string;
}

/** Index of a state between flushes. */
export interface Place {
  readonly index: number;
  readonly of: number;
}

export interface CutOptions {
  /**
   * Number of random states from the whole recording, and again while a volume is being formatted.
   */
  readonly times: number;
  readonly seed: number;
  /** Directory for the disk while it is modified. */
  readonly work: string;
  /** Called for each problem. */
  readonly say: (line: string) => void;
  /**
   * An additional check of a disk between two flushes, such as booting a copy of it. Returns the
   * problems.
   */
  readonly visit?: (disk: string, place: Place) => Promise<readonly string[]>;
}

/** Result of a run. */
export interface CutResult {
  readonly flushes: number;
  readonly between: number;
  readonly writes: number;
  readonly faults: number;
}

/**
 * Simulates a power failure at every flush and at random points in between, with more of them while
 * volumes are formatted.
 */
export async function cutPower(recording: Recording, options: CutOptions): Promise<CutResult> {
  const { times, seed, work, say, visit } = options;
  const disk = join(work, "disk.raw");
  await using log = await openBlockFile(recording.log);
  const epochs = epochsOf(await readLog(log));
  const [start, end] = await startAndEnd(recording.disk, disk, log, epochs, work);
  const allowed = [start, end];
  await copyDisk(recording.disk, disk);
  await using blockFile = await openBlockFile(disk, { writable: true });
  const replay = new Replay(blockFile, log, epochs);
  const formatting = await epochsOfFormatting(log, epochs);
  const between = [
    ...cutsBetween(epochs, times, seed),
    ...cutsBetween(epochs, times, seed + 1, formatting),
  ];
  let flushed = start;
  let faults = 0;
  let index = 0;
  for (const atFlush of cutsAtFlushes(epochs)) {
    const here = between.filter((cut) => cut.epochs === atFlush.epochs);
    for (const cut of [atFlush, ...here]) {
      await replay.at(cut, async (changed) => {
        const contents = await readContents(disk, { work, before: flushed, changed });
        const found = faultsOf(contents, allowed);
        if (cut === atFlush) flushed = contents;
        else found.push(...await visit?.(disk, { index: index++, of: between.length }) ?? []);
        for (const fault of found) say(`${nameOf(cut)}: ${fault}`);
        faults += found.length;
      });
    }
  }
  const writes = epochs.reduce((sum, { writes }) => sum + writes.length, 0);
  return { flushes: epochs.length, between: between.length, writes, faults };
}

/** Returns the contents of the disk before the first and after the last write. */
async function startAndEnd(
  original: string,
  disk: string,
  log: ConstructorParameters<typeof Replay>[1],
  epochs: ConstructorParameters<typeof Replay>[2],
  work: string,
): Promise<[Contents, Contents]> {
  await copyDisk(original, disk);
  const start = await readContents(disk, { work });
  await using blockFile = await openBlockFile(disk, { writable: true });
  const replay = new Replay(blockFile, log, epochs);
  const whole = { epochs: epochs.length, kept: [] };
  return [start, await replay.at(whole, () => readContents(disk, { work }))];
}

/** Describes a state, such as `after flush 12 and 3 writes`. */
function nameOf({ epochs, kept }: Cut): string {
  return kept.length === 0
    ? `after flush ${epochs}`
    : `after flush ${epochs} and ${kept.length} writes`;
}
