/**
 * Tests that a disk boots after simulated power failures, sampled from the formatting of its
 * volumes at the first boot to the end of an upgrade. `deno task powercut` takes more samples.
 */
// @size long
import assert from "node:assert/strict";
import { isOnPath } from "../../mkimage/tools.ts";
import { recordAndCut } from "../powercut/record_and_cut.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { diskSkipReason } from "../support/disk_image.ts";

const BOOTS = 5;

bootTest(
  "a disk is consistent after each flush and boots after five sampled power failures",
  async () => {
    const lines: string[] = [];
    const say = (line: string) => void lines.push(line);
    const faults = await recordAndCut({ times: BOOTS, seed: 1, boots: BOOTS, say });
    assert.equal(faults, 0, lines.join("\n"));
    assert.match(lines.at(-1)!, new RegExp(`, ${BOOTS} booted; 0 faults$`));
  },
  { unless: await diskSkipReason() ?? await readingMissing(), size: "long" },
);

/** Returns why this host cannot read the volumes of a disk, or undefined if it can. */
async function readingMissing(): Promise<string | undefined> {
  if (Deno.build.os !== "linux" || Deno.uid() !== 0) return "mounting XFS takes root";
  const known = await Deno.readTextFile("/proc/filesystems");
  if (!known.split(/\s/).includes("xfs")) return "this kernel has no xfs";
  return await isOnPath("fsck.vfat") ? undefined : "fsck.vfat is not installed";
}
