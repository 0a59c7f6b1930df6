/**
 * A complete run: records a node, simulates power failures, and boots some of the resulting disks.
 */
import { tempDir } from "$lib/files/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { bootCopy } from "./boot.ts";
import { recordingIn, recordInstallAndUpgrade } from "./record.ts";
import { cutPower } from "./run.ts";

export interface RunOptions {
  /** Number of power failures between two flushes, and again while a volume is being formatted. */
  readonly times: number;
  readonly seed: number;
  /** Number of disks to boot, evenly distributed over the recording. */
  readonly boots: number;
  /** Directory of the recording, which may be from an earlier run. Default: a temporary one. */
  readonly recording?: string;
  readonly say: (line: string) => void;
}

/** Simulates power failures of a recorded node. Prints each problem and returns their number. */
export async function recordAndCut(options: RunOptions): Promise<number> {
  const { times, seed, boots, say } = options;
  await using work = await tempDir("powercut-");
  const directory = options.recording ?? `${work.path}/recording`;
  await Deno.mkdir(directory, { recursive: true });
  let recording = recordingIn(directory);
  if (!await Deno.stat(recording.log).catch(() => undefined)) {
    say("recording the first boot of a disk, and an upgrade");
    recording = await recordInstallAndUpgrade(directory);
  }
  const { writes, flushes, between, faults } = await cutPower(recording, {
    times,
    seed,
    work: work.path,
    say,
    visit: async (disk, { index, of }) =>
      Math.ceil(index * boots / of) < Math.ceil((index + 1) * boots / of)
        ? await bootFaults(disk)
        : [],
  });
  say(
    `${writes} writes, ${flushes} flushes; ${between} cuts between them, ` +
      `${Math.min(boots, between)} booted; ${faults} faults`,
  );
  return faults;
}

async function bootFaults(disk: string): Promise<string[]> {
  try {
    await bootCopy(disk);
    return [];
  } catch (error) {
    return [messageOf(error)];
  }
}
