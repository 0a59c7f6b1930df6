import assert from "node:assert/strict";
import type { Gpt } from "./gpt.ts";
import { freeRange, newPartition, resized, withPartition } from "./volume_table.ts";

const MIB = 1 << 20;

/** Returns the table of a 32 MiB disk with partitions of 4 MiB. */
function tableWith(...names: string[]): Gpt {
  let gpt: Gpt = { diskId: "", sectorBytes: 512, sectors: 32 * MIB / 512, partitions: [] };
  for (const name of names) gpt = withPartition(gpt, newPartition(gpt, name, 4 * MIB)!);
  return gpt;
}

Deno.test("newPartition() uses the largest free range and the lowest free number", () => {
  const gpt = tableWith("u-a", "u-b", "u-c");
  const gap = { ...gpt, partitions: gpt.partitions.filter(({ name }) => name !== "u-b") };
  const last = newPartition(gap, "u-d", Infinity)!;
  assert.deepEqual([last.number, last.firstSector, last.lastSector], [2, 13 * 2048, 31 * 2048 - 1]);
  assert.deepEqual(freeRange(withPartition(gap, last)), { firstSector: 5 * 2048, bytes: 4 * MIB });
  assert.equal(newPartition(gap, "u-d", MIB - 1), undefined);
});

Deno.test("resized() ends before the next partition and before the end of the disk", () => {
  const gpt = tableWith("u-a", "u-b");
  const ends = gpt.partitions.map((one) => resized(gpt, one, () => Infinity).lastSector + 1);
  assert.deepEqual(ends, [5 * 2048, 31 * 2048]);
  assert.deepEqual(resized(gpt, gpt.partitions[0]!, (bytes) => bytes / 2), gpt.partitions[0]);
  assert.equal(resized(gpt, gpt.partitions[1]!, (bytes) => bytes / 2).lastSector + 1, 18 * 2048);
});
