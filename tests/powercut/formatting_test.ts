/**
 * Tests that a volume can be used at the next boot after a power failure while it was formatted or
 * wiped.
 */
// @size ci
import assert from "node:assert/strict";
import { join } from "node:path";
import { formatWithMarker, openBlockFile, wipeWithMarker } from "$lib/disk/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { mkfsArguments } from "../../cmd/machined/disk/partitions.ts";
import { run } from "../../mkimage/tools.ts";
import { zeroDevice } from "$ffi/block_device.ts";
import { loggingSkipReason, whileLogged } from "./_logged_device.ts";
import { cutsAtFlushes, cutsBetween, epochsOf } from "./cuts.ts";
import { epochsOfFormatting } from "./formatting.ts";
import { readLog } from "./log.ts";
import { recoverVolume } from "./next_boot.ts";
import { Replay } from "./replay.ts";
import { copyDisk, xfsFile } from "./volumes.ts";

const SIZE = 100 << 20;
const TIMES = 60;

const skipReason = await loggingSkipReason("xfs", "mkfs.xfs");

/** Formats the volume like a node. */
async function format(path: string, force = false): Promise<void> {
  await using device = await openBlockFile(path, { writable: true, sizeBytes: SIZE });
  await formatWithMarker(device, "STATE", async (bytes) => {
    await run("/sbin/mkfs.xfs", mkfsArguments(path, { label: "STATE", bytes, force }));
  });
}

/** Wipes the volume like a reset. */
async function wipe(path: string): Promise<void> {
  await using device = await openBlockFile(path, { writable: true, sizeBytes: SIZE });
  await wipeWithMarker(device, (from, to) => zeroDevice(path, { from, to }));
}

/**
 * Runs `work` on a volume and simulates power failures. Returns those after which the volume cannot
 * be used.
 */
async function faultsOf(
  prepare: (path: string) => Promise<void>,
  work: (path: string) => Promise<void>,
): Promise<{ readonly cuts: number; readonly faults: string[]; readonly formatting: number[] }> {
  await using scratch = await tempDir();
  const file = (name: string) => join(scratch.path, name);
  const before = file("before");
  const disk = file("disk");
  const copy = file("copy");
  const logFile = file("log");
  await Deno.writeFile(before, new Uint8Array());
  await Deno.truncate(before, SIZE);
  await prepare(before);
  await copyDisk(before, disk);
  await whileLogged(disk, logFile, work);
  await using log = await openBlockFile(logFile);
  const epochs = epochsOf(await readLog(log));
  await copyDisk(before, disk);
  await using blockFile = await openBlockFile(disk, { writable: true });
  const replay = new Replay(blockFile, log, epochs);
  const cuts = [...cutsAtFlushes(epochs), ...cutsBetween(epochs, TIMES, 1)]
    .toSorted((a, b) => a.epochs - b.epochs);
  const faults: string[] = [];
  for (const cut of cuts) {
    await replay.at(cut, async () => {
      await copyDisk(disk, copy);
      try {
        await recoverVolume(copy, "STATE");
        await xfsFile(copy, "config.yaml");
      } catch (error) {
        faults.push(`after flush ${cut.epochs} and ${cut.kept.length} writes: ${error}`);
      }
    });
  }
  return { cuts: cuts.length, faults, formatting: await epochsOfFormatting(log, epochs) };
}

const options = { ignore: skipReason !== "" };

Deno.test(
  `a blank volume can be used after a power failure at any point of its formatting${skipReason}`,
  options,
  async () => {
    const { cuts, faults, formatting } = await faultsOf(async () => {}, format);
    assert.deepEqual(faults, []);
    assert.ok(cuts > TIMES && formatting.length > 1);
  },
);

Deno.test(
  `a volume can be used after a power failure at any point of reformatting it${skipReason}`,
  options,
  async () => {
    const interruptFormatting = async (path: string) => {
      await using device = await openBlockFile(path, { writable: true });
      const interrupted = formatWithMarker(device, "STATE", async (bytes) => {
        await device.write(bytes / 2, new Uint8Array(4096).fill(7));
        throw new Error("no power");
      });
      await interrupted.catch(() => {});
    };
    const reformat = (path: string) => format(path, true);
    const { cuts, faults, formatting } = await faultsOf(interruptFormatting, reformat);
    assert.deepEqual(faults, []);
    assert.ok(cuts > TIMES && formatting.length > 1);
  },
);

Deno.test(
  `a volume is usable after a power failure during a wipe${skipReason}`,
  options,
  async () => {
    const { cuts, faults } = await faultsOf((path) => recoverVolume(path, "STATE"), wipe);
    assert.deepEqual(faults, []);
    assert.ok(cuts > TIMES);
  },
);

Deno.test(
  `without the marker, most power failures during formatting leave the volume unusable${skipReason}`,
  options,
  async () => {
    const { cuts, faults } = await faultsOf(async () => {}, async (path) => {
      await run("/sbin/mkfs.xfs", ["-q", "--unsupported", "-L", "STATE", path]);
    });
    assert.ok(faults.length > cuts / 2, `${faults.length} of ${cuts}`);
  },
);
