import assert from "node:assert/strict";
import { parseUserDisk, userDiskBytes, userDisksConfig } from "./disks.ts";

const MIB = 2 ** 20;

Deno.test("parseUserDisk() parses mount points and sizes, rounded up to whole MiB", () => {
  assert.deepEqual(parseUserDisk("/var/mnt/a:100MB:/var/mnt/b:1GiB"), {
    partitions: [
      { mountpoint: "/var/mnt/a", size: 96 * MIB },
      { mountpoint: "/var/mnt/b", size: 1024 * MIB },
    ],
  });
});

Deno.test("parseUserDisk() names the invalid part and the expected format", () => {
  for (
    const [text, reason] of [
      ["/var/mnt/a", /expected "<mount point>:<size>"/],
      ["/var/mnt/a:1GB:/var/mnt/b", /expected "<mount point>:<size>"/],
      ["/data:1GB", /"\/data" is not a directory under \/var/],
      ["/var/mnt/a:big", /"big" is not a valid size/],
      ["/var/mnt/a:10MB", /"10MB" is too small; XFS needs at least 64 MiB/],
    ] as const
  ) assert.throws(() => parseUserDisk(text), reason);
});

Deno.test("userDiskBytes() leaves space for the partition table at both ends", () => {
  assert.equal(userDiskBytes(parseUserDisk("/var/mnt/a:64MiB:/var/mnt/b:64MiB")), 130 * MIB);
});

Deno.test("userDisksConfig() assigns the device names that follow those of the system disks", () => {
  const disks = ["/var/mnt/a:64MiB", "/var/mnt/b:1GiB"].map(parseUserDisk);
  assert.deepEqual(userDisksConfig(disks, 2), {
    disks: [
      { device: "/dev/vdc", partitions: [{ mountpoint: "/var/mnt/a", size: 64 * MIB }] },
      { device: "/dev/vdd", partitions: [{ mountpoint: "/var/mnt/b", size: 1024 * MIB }] },
    ],
  });
  assert.deepEqual(userDisksConfig([], 2), {});
});
