import assert from "node:assert/strict";
import { join } from "node:path";
import { lacksPath, lacksProgram, output, rootTest } from "$ffi/testing.ts";
import type { MachineSection } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { Trimmer, trimTargets } from "./trim.ts";

const HOUR_MS = 3_600_000;
const MIB = 2 ** 20;

/** Returns a trimmer with a clock that the test sets. */
function trimmerOf(seed: string) {
  const time = { nowMs: 1_000 * HOUR_MS };
  const lines: string[] = [];
  const log = (line: string) => void lines.push(line);
  const trimmer = new Trimmer({ clock: { now: () => time.nowMs }, log, seed: () => seed });
  return { trimmer, time, lines };
}

Deno.test("trimTargets() lists /var, volumes and disks, with the exceptions of volumes", () => {
  const machine: MachineSection = {
    type: "worker",
    token: "",
    certSANs: [],
    disks: [{ device: "/dev/sdb", partitions: [{ mountpoint: "/var/data/" }] }],
    volumes: { user: { a: {}, b: {} }, raw: { c: {} }, existing: { d: {} } },
  };
  assert.deepEqual(trimTargets(machine), []);
  const volumes = { "u-a": { enabled: false }, "e-d": { interval: HOUR_MS } };
  assert.deepEqual(trimTargets({ ...machine, filesystemTrim: { volumes } }), [
    { mountPoint: "/var/mnt/d", intervalMs: HOUR_MS },
  ]);
  const all = trimTargets({ ...machine, filesystemTrim: { interval: 2 * HOUR_MS, volumes } });
  assert.deepEqual(all.map(({ mountPoint }) => mountPoint), [
    "/var",
    "/var/mnt/b",
    "/var/mnt/d",
    "/var/data",
  ]);
});

Deno.test("Trimmer keeps its time over a reboot, and other nodes have another one", async () => {
  const targets = [{ mountPoint: "/missing", intervalMs: HOUR_MS }];
  const waitMs = await trimmerOf("a").trimmer.step(targets) ?? NaN;
  assert.ok(waitMs > 1_000 && waitMs <= HOUR_MS);
  const rebooted = trimmerOf("a");
  rebooted.time.nowMs += 1_000;
  assert.equal(await rebooted.trimmer.step(targets), waitMs - 1_000);
  assert.notEqual(await trimmerOf("b").trimmer.step(targets), waitMs);
});

for (const [type, options] of [["xfs", "-qK"], ["ext4", "-qEnodiscard"]] as const) {
  rootTest(
    `Trimmer discards the unused blocks of ${type} in steps, and only when it is due`,
    async () => {
      await using directory = await tempDir();
      const image = join(directory.path, "image");
      const mountPoint = join(directory.path, "mounted");
      await Deno.mkdir(mountPoint);
      await output("truncate", ["-s", "5G", image]);
      await output(`mkfs.${type}`, [options, image]);
      await output("mount", ["-o", "loop", image, mountPoint]);
      try {
        const usedMib = async () => ((await Deno.stat(image)).blocks ?? NaN) * 512 / MIB;
        await Deno.writeTextFile(join(mountPoint, "kept"), "kept");
        await Deno.writeFile(join(mountPoint, "removed"), new Uint8Array(32 * MIB).fill(1));
        await output("sync", ["-f", mountPoint]);
        await Deno.remove(join(mountPoint, "removed"));
        // XFS frees the blocks in the background.
        for (const step of ["-f", "-u"]) await output("fsfreeze", [step, mountPoint]);
        const before = await usedMib();
        const { trimmer, time, lines } = trimmerOf("a");
        const step = () => trimmer.step([{ mountPoint, intervalMs: HOUR_MS }]);

        time.nowMs += await step() ?? NaN;
        assert.ok(await usedMib() >= before);
        await step();
        assert.equal(lines.length, 0);
        await step();
        assert.match(lines.join("\n"), /^trimmed \S+mounted: 5\.\d GB unused$/);
        assert.ok(await usedMib() < before - 24, `${await usedMib()} of ${before} MiB are used`);
        assert.equal(await Deno.readTextFile(join(mountPoint, "kept")), "kept");
        assert.equal(await step(), HOUR_MS);

        time.nowMs += HOUR_MS;
        await trimmer.stop();
        assert.equal(await step(), undefined);
      } finally {
        await output("umount", [mountPoint]);
      }
    },
    lacksProgram(`mkfs.${type}`, "mount", "fsfreeze") ?? lacksPath("/dev/loop-control"),
  );
}
