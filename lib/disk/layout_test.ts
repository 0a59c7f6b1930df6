import assert from "node:assert/strict";
import { isNodeGpt, isUserGpt, nodeGpt, userGpt, userPartitionStep } from "./node_disks.ts";

const MIB = 1 << 20;
const DISK = { sizeBytes: 1024 * MIB, sectorBytes: 512 };

Deno.test("userGpt() gives each partition its size and the last one the remaining space", () => {
  const gpt = userGpt(DISK, [100_000_000, 0]);
  const sizes = gpt.partitions.map(({ firstSector, lastSector }) => lastSector - firstSector + 1);
  assert.deepEqual(sizes.map((sectors) => sectors * 512 / MIB), [96, 926]);
  assert.deepEqual(gpt.partitions.map(({ name }) => name), ["USER-1", "USER-2"]);
  assert.ok(isUserGpt(gpt) && !isNodeGpt(gpt));
  assert.ok(isNodeGpt(nodeGpt({ ...DISK, sizeBytes: 4096 * MIB })));
});

Deno.test("userGpt() reports the required size when a disk is too small", () => {
  assert.throws(() => userGpt(DISK, [2000 * MIB, 0]), /it has 1024 MiB, but .* need 2003 MiB/);
  assert.throws(() => userGpt(DISK, [1000 * MIB, 0]), /partition 2 would be 22 MiB.* 64 MiB/);
});

for (
  const [what, name, found, want] of [
    ["mounts any existing filesystem", "data", { blank: false, xfsLabel: "" }, "mount"],
    ["formats a blank partition of this node", "USER-1", { blank: true }, "format"],
    [
      "resumes an interrupted format",
      "USER-1",
      { blank: false, xfsLabel: "USER-1", unfinished: { work: "format", label: "USER-1" } },
      "format",
    ],
    [
      "rejects a blank partition that this node did not create",
      "data",
      { blank: true },
      /this node did not create it/,
    ],
    ["rejects unknown contents", "USER-1", { blank: false }, /no XFS .*wipe the whole disk/],
  ] as const
) {
  Deno.test(`userPartitionStep() ${what}`, () => {
    const step = userPartitionStep(name, found);
    if (typeof want === "string") assert.equal(step, want);
    else assert.match((step as { fault: string }).fault, want);
  });
}
