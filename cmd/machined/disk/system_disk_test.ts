import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { efiVariables } from "$ffi/efi_variable.ts";
import { SystemdBoot } from "$lib/bootloader/systemd_boot.ts";
import { assignVolumes, type BlockDevice } from "$lib/disk/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { withoutUserDisks } from "./disks.ts";
import {
  awaitSystemDisk,
  firmwareFacts,
  isNamedByFirmware,
  refuseInstalled,
  writeRecord,
} from "./system_disk.ts";

const ID = "5a9e2b1c-0f3d-4c68-9b7a-112233445566";
const NEW = "5a9e2b1c-0f3d-8c68-9b7a-112233445566";
const DISK: readonly BlockDevice[] = ["", "EFI", "META", "STATE", "EPHEMERAL"].map((name, i) => ({
  name: `vda${i || ""}`,
  readOnly: false,
  sizeBytes: 1 << 20,
  blank: false,
  ...(i === 0 ? { hardware: "wwid" } : { disk: "vda", volumeName: name }),
  ...(name === "EFI" ? { partitionId: ID } : {}),
}));

const log = (line: string) => assert.fail(line);
const loader = (directory: string) => new SystemdBoot(efiVariables(directory));

async function withVariables(work: (directory: string) => Promise<void>): Promise<void> {
  await using directory = await tempDir("system-disk-");
  await work(directory.path);
}

Deno.test("writeRecord() keeps the recorded system disk if it is missing later", () =>
  withVariables(async (directory) => {
    const facts = () => firmwareFacts(log, loader(directory));
    assert.deepEqual(facts(), { uefi: true, startedFrom: undefined, recorded: undefined });
    const record = { efiPartition: ID, hardware: "wwid" };
    for (const devices of [DISK, []]) {
      await writeRecord(assignVolumes(devices, { uefi: true }), facts(), log, loader(directory));
      assert.deepEqual(facts().recorded, record);
    }
  }));

Deno.test("writeRecord() records that a node has no system disk", () =>
  withVariables(async (directory) => {
    await writeRecord([], {}, log, loader(directory));
    assert.equal(firmwareFacts(log, loader(directory)).recorded, null);
  }));

Deno.test("firmwareFacts() reads the partition that the boot loader was started from", () =>
  withVariables(async (directory) => {
    const text = `${ID.toUpperCase()}\0`;
    const units = Uint16Array.from(text, (character) => character.charCodeAt(0));
    await Deno.writeFile(
      `${directory}/LoaderDevicePartUUID-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f`,
      Uint8Array.of(6, 0, 0, 0, ...new Uint8Array(units.buffer)),
    );
    assert.equal(firmwareFacts(log, loader(directory)).startedFrom, ID.toUpperCase());
  }));

for (
  const [what, earlier] of [
    ["that names an erased installation", { efiPartition: "erased", hardware: "wwid" }],
    ["that names no disk", null],
  ] as const
) {
  Deno.test(`writeRecord() replaces a record ${what} after an installation from a CD`, () =>
    withVariables(async (directory) => {
      const facts = () => firmwareFacts(log, loader(directory));
      const path = `${directory}/NodeDisk-0e4c1f0a-6f7d-4f0e-9d55-3a7c8a1b62d4`;
      await Deno.writeTextFile(path, `\x07\0\0\0${JSON.stringify(earlier)}`);
      const { recorded } = facts();
      const devices = assignVolumes(DISK, { uefi: true, recorded });
      await writeRecord(devices, { recorded, installed: "vda" }, log, loader(directory));
      const names = assignVolumes(DISK, facts()).map(({ volumeName }) => volumeName);
      assert.deepEqual(names, [undefined, "EFI", "META", "STATE", "EPHEMERAL"]);
    }));
}

function writeVariable(directory: string, name: string, bytes: Uint8Array): Promise<void> {
  return Deno.writeFile(`${directory}/${name}`, Uint8Array.of(7, 0, 0, 0, ...bytes));
}

/** Writes the record of a system disk with this EFI partition. */
async function writeRecorded(directory: string, efiPartition: string): Promise<void> {
  const text = new TextEncoder().encode(JSON.stringify({ efiPartition, hardware: "wwid" }));
  await writeVariable(directory, "NodeDisk-0e4c1f0a-6f7d-4f0e-9d55-3a7c8a1b62d4", text);
}

/** Writes the variables of a boot loader on the partition `from`. */
async function writeStart(directory: string, from?: string, slot = false): Promise<void> {
  const vendor = "4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";
  if (from) {
    const units = Uint16Array.from(from.toUpperCase(), (letter) => letter.charCodeAt(0));
    const bytes = new Uint8Array(units.buffer);
    await writeVariable(directory, `LoaderDevicePartUUID-${vendor}`, bytes);
  }
  const entry = Buffer.from("slot-a.conf", "utf16le");
  if (slot) await writeVariable(directory, `LoaderEntrySelected-${vendor}`, entry);
}

Deno.test("withoutUserDisks() keeps the system disk when it has the name of a user's disk", () => {
  const other = { name: "vdb", readOnly: false, sizeBytes: 1 << 20, blank: true };
  const devices = assignVolumes([...DISK, other, { ...other, name: "vdb1", disk: "vdb" }], {
    uefi: true,
    startedFrom: ID,
  });
  const names = (...users: string[]) =>
    withoutUserDisks(devices, new Set(users)).map(({ name }) => name);
  assert.deepEqual(names("vda"), ["vda", "vda1", "vda2", "vda3", "vda4", "vdb", "vdb1"]);
  assert.deepEqual(names("vdb"), ["vda", "vda1", "vda2", "vda3", "vda4"]);
});

for (
  const [what, { slot, recorded, appearsAt, suspendedMs = 0 }, result] of [
    ["waits for a slow disk", { slot: true, recorded: ID, appearsAt: 20 }, 10_000],
    ["continues to wait after the machine was suspended", {
      slot: true,
      recorded: ID,
      appearsAt: 20,
      suspendedMs: 3_600_000,
    }, 3_610_000],
    ["continues without a disk that was never used", { slot: true, appearsAt: Infinity }, 60_000],
    ["continues without the recorded disk on a machine started from a CD", {
      slot: false,
      recorded: ID,
      appearsAt: Infinity,
    }, 60_000],
    ["fails without the recorded disk on a machine started from it", {
      slot: true,
      recorded: ID,
      appearsAt: Infinity,
    }, "Cannot use the system disk: the kernel did not detect the disk within 60 s"],
    ["does not wait on a new machine started from a CD", { slot: false, appearsAt: Infinity }, 0],
  ] as readonly [
    string,
    { slot: boolean; recorded?: string; appearsAt: number; suspendedMs?: number },
    number | string,
  ][]
) {
  Deno.test(`awaitSystemDisk() ${what}`, () =>
    withVariables(async (directory) => {
      await writeStart(directory, ID, slot);
      if (recorded) await writeRecorded(directory, recorded);
      let nowMs = 0;
      let loads = 0;
      const task = awaitSystemDisk({
        modules: { loadDrivers: () => Promise.resolve(void loads++) },
        hasSystemDisk: () => Promise.resolve(loads >= appearsAt),
        clock: {
          sleep: (ms) => Promise.resolve(void (nowMs += ms + (nowMs === 0 ? suspendedMs : 0))),
        },
        log: () => {},
        bootloader: loader(directory),
      });
      const end = await Promise.resolve(task.run(new AbortController().signal))
        .then(() => nowMs, (error: Error) => error.message.split(";")[0]);
      assert.equal(end, result);
    }));
}

Deno.test("isNamedByFirmware() finds the partition, or the recorded disk without partitions", () => {
  const recorded = { efiPartition: ID, hardware: "wwid" };
  const found = (startedFrom?: string) =>
    [{ partitionId: ID }, { partitionId: NEW }, { hardware: "wwid" }, { hardware: "other" }, {}]
      .map((device) => isNamedByFirmware(device, { uefi: true, startedFrom, recorded }));
  assert.deepEqual(found(ID.toUpperCase()), [true, false, true, false, false]);
  assert.deepEqual(found(), [true, false, true, false, false]);
  assert.deepEqual(found(NEW), [false, true, false, false, false]);
});

Deno.test("refuseInstalled() refuses to install a machine whose system disk appeared late", () => {
  const devices = (startedFrom: string) =>
    assignVolumes(DISK, { uefi: true, startedFrom, recorded: null });
  assert.throws(
    () => refuseInstalled(devices(ID)),
    /^Error: Cannot install: .* \/dev\/vda appeared/,
  );
  refuseInstalled(devices("another"));
});
