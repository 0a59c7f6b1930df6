/** Tests of the disk and the size of EPHEMERAL, with loop devices. */
import assert from "node:assert/strict";
import { lacksPath, lacksProgram, output, rootTest } from "$ffi/testing.ts";
import type { Provisioning } from "$lib/config/mod.ts";
import {
  assignVolumes,
  formatWithMarker,
  markWiping,
  openBlockFile,
  openWholeDisk,
  readGpt,
  writeGpt,
} from "$lib/disk/mod.ts";
import { smallGpt } from "$lib/disk/testing.ts";
import { writeRaidSuperblock } from "$lib/disk/testing/raid.ts";
import {
  deletePartitions,
  fillPartition,
  partitionImage,
  resetLikeTalos,
} from "$lib/disk/testing/talos.ts";
import { tempDir } from "$lib/files/mod.ts";
import { blockDevice, followMarker } from "./block_devices.ts";
import { ephemeralDifference, ephemeralFault, placeEphemeral } from "./ephemeral_place.ts";
import { systemDisk } from "./system_disk.ts";
import { attachImage, type LoopDisk, loopDisk, partitionsOf } from "./testing.ts";

const missing = lacksPath("/dev/loop-control") ?? lacksProgram("partx");
const MIB = 1 << 20;

/** Returns a disk of 200 MiB that an image of 16 MiB was written to. */
async function installed(directory: string): Promise<LoopDisk> {
  const disk = await loopDisk(directory, "system", 200);
  await using file = await openWholeDisk(disk.spec.dev_path, { writable: true });
  const partitions = smallGpt(16 * MIB / 512).partitions.map((one) => ({
    ...one,
    id: crypto.randomUUID(),
  }));
  await writeGpt(file, { ...smallGpt(200 * MIB / 512), partitions });
  await file.write(198 * MIB, Uint8Array.of(7));
  await output("partx", ["--add", disk.spec.dev_path]);
  return disk;
}

/** Returns the devices as `blockDevices()` does, which leaves out loop devices. */
async function devicesOf(disks: readonly LoopDisk[]) {
  const devices = [];
  for (const { spec: { id, dev_path } } of disks) {
    await using file = await openWholeDisk(dev_path);
    const partitions = (await readGpt(file))?.gpt.partitions ?? [];
    devices.push((await blockDevice(id))!);
    for (const { number, name, id: partitionId } of partitions) {
      devices.push({ ...(await blockDevice(`${id}p${number}`))!, volumeName: name, partitionId });
    }
  }
  return await followMarker(assignVolumes(devices, { uefi: true }));
}

/** Runs the task, and returns EPHEMERAL afterwards. */
async function boot(disks: readonly LoopDisk[], wanted: Provisioning, fault?: string) {
  await placeEphemeral({
    log: (line) => assert.doesNotMatch(line, /Cannot/),
    blockDevices: () => devicesOf(disks),
    diskSpecs: async () => disks.map(({ spec }) => spec),
    provisioning: () => wanted,
    provisioningFault: () => fault,
  }, { sleep: async () => {} }).run(new AbortController().signal);
  const device = systemDisk(await devicesOf(disks))!.partitions.EPHEMERAL;
  const { name, sizeBytes } = device;
  const open = () => openBlockFile(`/dev/${name}`, { writable: true, sizeBytes });
  return { ...device, mib: sizeBytes / MIB, open };
}

rootTest(
  "placeEphemeral() shrinks only a blank partition, and extends it up to maxSize",
  async () => {
    await using folder = await tempDir();
    await using disk = await installed(folder.path);
    await assert.rejects(boot([disk], {}, "a wrong value"), /as configured: a wrong value/);
    const whole = await boot([disk], {});
    assert.deepEqual([whole.mib, whole.blank], [195, true]);
    const small = await boot([disk], { maxSize: "50MiB" });
    assert.deepEqual([small.mib, small.blank], [50, true]);
    {
      await using file = await small.open();
      await assert.rejects(formatWithMarker(file, "EPHEMERAL", () => Promise.reject(new Error())));
      assert.equal((await boot([disk], {})).mib, 50, "while its format is interrupted");
      await formatWithMarker(file, "EPHEMERAL", () => file.write(0, Uint8Array.of(1)));
    }
    assert.equal((await boot([disk], { maxSize: "20MiB" })).mib, 50);
    assert.equal((await boot([disk], { grow: false })).mib, 50);
    assert.equal((await boot([disk], { maxSize: "80MiB" })).mib, 80);
    const grown = await boot([disk], { diskSelector: { match: "!system_disk" } });
    assert.deepEqual([grown.disk, grown.mib, grown.blank], [disk.spec.id, 195, false]);
  },
  missing,
);

rootTest(
  "placeEphemeral() moves a blank volume to the selected disk, and needs that disk",
  async () => {
    await using folder = await tempDir();
    await using system = await installed(folder.path);
    await using second = await loopDisk(folder.path, "second", 150);
    const both = [system, second];
    const wanted = { diskSelector: { match: "!system_disk" } };
    await assert.rejects(boot([system], wanted), /no disk matches its selector/);
    const moved = await boot(both, wanted);
    assert.deepEqual([moved.disk, moved.mib, moved.blank], [second.spec.id, 148, true]);
    await assert.rejects(boot([system], wanted), /on a separate disk, which is missing/);
    const home = await boot(both, {});
    assert.deepEqual([home.disk, home.mib, home.blank], [system.spec.id, 195, true]);
    {
      await using file = await moved.open();
      await file.write(0, Uint8Array.of(1));
      await assert.rejects(boot(both, wanted), /contains data from a previous installation/);
      await markWiping(file);
      assert.equal((await boot(both, wanted)).blank, true);
      await file.write(0, Uint8Array.of(1));
    }
    assert.equal((await boot(both, {})).disk, second.spec.id, "with data, it stays");
    assert.equal((await partitionsOf(second.spec.id)).length, 1);
  },
  missing,
);

rootTest(
  "placeEphemeral() uses the disk of Talos' EPHEMERAL only after Talos has reset it",
  async () => {
    await using folder = await tempDir();
    await using system = await installed(folder.path);
    const file = `${folder.path}/second`;
    await partitionImage(file, [["EPHEMERAL", 148]]);
    await fillPartition(file, "EPHEMERAL", (path) => Deno.writeTextFile(path, "Talos' data"));
    const wanted = { diskSelector: { match: "!system_disk" } };
    {
      await using second = await attachImage(file, "second");
      await output("partx", ["--add", second.spec.dev_path]);
      await assert.rejects(boot([system, second], wanted), /previous installation.*wipe disk loop/);
    }
    await resetLikeTalos(file, "1.12");
    await using second = await attachImage(file, "second");
    const moved = await boot([system, second], wanted);
    assert.deepEqual([moved.disk, moved.blank], [second.spec.id, true]);
  },
  missing,
);

rootTest(
  "placeEphemeral() refuses a disk with a deleted partition, and a RAID member",
  async () => {
    await using folder = await tempDir();
    await using system = await installed(folder.path);
    const wanted = { diskSelector: { match: "!system_disk" } };
    const file = `${folder.path}/deleted`;
    await partitionImage(file, [["data", 148]]);
    await fillPartition(file, "data", (path) => Deno.writeTextFile(path, "recoverable"));
    await deletePartitions(file);
    await using deleted = await attachImage(file, "deleted");
    await assert.rejects(boot([system, deleted], wanted), /other data .*data is still there/);

    await using member = await loopDisk(folder.path, "member", 150);
    await using disk = await openWholeDisk(member.spec.dev_path, { writable: true });
    await writeGpt(disk, { ...smallGpt(150 * MIB / 512), partitions: [] });
    await writeRaidSuperblock(disk, "1.2");
    await assert.rejects(boot([system, member], wanted), /other data .*linux_raid_member/);
  },
  missing,
);

Deno.test("ephemeralDifference() and ephemeralFault() compare settings and disks", async () => {
  const spec = { dev_path: "/dev/sda", size: 20e9, transport: "sata" } as LoopDisk["spec"];
  const differs = (wanted: Provisioning) =>
    ephemeralDifference(wanted, { disk: { spec, isSystem: true }, sizeBytes: 10e9 });
  const nvme = { diskSelector: { match: "disk.transport == 'nvme'" } };
  assert.equal(differs({ minSize: 10e9, maxSize: "60%" }), undefined);
  assert.equal(differs({ maxSize: "6GiB" }), "/var is 10 GB, which exceeds maxSize");
  assert.equal(differs({ minSize: 15e9 }), "/var is 10 GB, which is below minSize");
  assert.match(differs(nvme) ?? "", /is on \/dev\/sda, which does not match its disk selector/);
  assert.match(await ephemeralFault(nvme, async () => [spec]) ?? "", /no disk matches/);
  assert.equal(
    await ephemeralFault({ diskSelector: { match: "system_disk" } }, async () => [spec]),
    undefined,
  );
});
