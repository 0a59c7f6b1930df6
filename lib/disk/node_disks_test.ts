import assert from "node:assert/strict";
import { assignVolumes, type FirmwareFacts } from "./node_disks.ts";
import { type BlockDevice, chooseVolume } from "./volume.ts";

const DEVICE_DEFAULTS = { readOnly: false, sizeBytes: 1 << 30, blank: false };
const NAMES = ["EFI", "META", "STATE", "EPHEMERAL"];

/** A disk with these partitions; EFI has the GUID `id`. */
function disk(
  name: string,
  id: string,
  partitions: readonly Partial<BlockDevice>[],
): BlockDevice[] {
  const separator = /\d$/.test(name) ? "p" : "";
  return [
    { ...DEVICE_DEFAULTS, name, hardware: `maker's number of ${name}` },
    ...partitions.map((partition, i) => ({
      ...DEVICE_DEFAULTS,
      name: `${name}${separator}${i + 1}`,
      disk: name,
      ...(partition.volumeName === "EFI" ? { partitionId: id } : {}),
      ...partition,
    })),
  ];
}

const PLAIN = NAMES.map((volumeName) => ({
  volumeName,
  ...(["STATE", "EPHEMERAL"].includes(volumeName) ? { xfsLabel: volumeName } : {}),
}));
const ENCRYPTED = NAMES.map((volumeName) => ({
  volumeName,
  ...(["STATE", "EPHEMERAL"].includes(volumeName) ? { luksLabel: volumeName } : {}),
}));
const OWN = "0A0A0A0A-0000-4000-8000-000000000001";
const OTHER = "0b0b0b0b-0000-4000-8000-000000000002";

const FOREIGN: Readonly<Record<string, (name: string) => readonly BlockDevice[]>> = {
  "a disk labelled STATE": (name) => [{ ...DEVICE_DEFAULTS, name, xfsLabel: "STATE" }],
  "an encrypted disk labelled STATE": (name) => [{ ...DEVICE_DEFAULTS, name, luksLabel: "STATE" }],
  "a disk labelled EPHEMERAL": (name) => [{ ...DEVICE_DEFAULTS, name, xfsLabel: "EPHEMERAL" }],
  "a disk with the serial number STATE": (name) => [
    { ...DEVICE_DEFAULTS, name, serial: "STATE", xfsLabel: "STATE" },
  ],
  "a partition named STATE": (name) =>
    disk(name, OTHER, [{ volumeName: "STATE", xfsLabel: "STATE" }]),
  "the disk of another node": (name) => disk(name, OTHER, PLAIN),
  "a copy of the system disk": (name) => disk(name, OWN, PLAIN),
  "an interrupted format of STATE": (name) => [
    { ...DEVICE_DEFAULTS, name, unfinished: { work: "format", label: "STATE" } },
  ],
};

const recorded = (name: string) => ({
  efiPartition: OWN.toLowerCase(),
  hardware: `maker's number of ${name}`,
});
/** The values that the firmware reports for each boot source when the system disk is `name`. */
const BOOT_SOURCES: Readonly<Record<string, (name: string) => FirmwareFacts>> = {
  "started from the disk": (name) => ({ uefi: true, startedFrom: OWN, recorded: recorded(name) }),
  "started from a CD": (name) => ({
    uefi: true,
    startedFrom: OTHER.replaceAll("b", "c"),
    recorded: recorded(name),
  }),
  "started from the network": (name) => ({ uefi: true, recorded: recorded(name) }),
};

/** The name of the system disk, then names that sort before and after it. */
const DISK_NAMES = [["vdb", "vda", "vdc"], ["sdb", "sda", "sdc"], ["nvme1n1", "nvme0n1", "sda"]];

for (const [start, firmware] of Object.entries(BOOT_SOURCES)) {
  for (const [what, foreign] of Object.entries(FOREIGN)) {
    Deno.test(`assignVolumes() ignores ${what} on a node ${start}`, () => {
      for (const [own = "", ...others] of DISK_NAMES) {
        for (const layout of [PLAIN, ENCRYPTED]) {
          for (const other of others) {
            const system = disk(own, OWN, layout);
            for (const all of [[...system, ...foreign(other)], [...foreign(other), ...system]]) {
              const devices = assignVolumes(all, firmware(own));
              for (const label of ["STATE", "EPHEMERAL"]) {
                assert.equal(chooseVolume(label, devices)?.device.disk, own, `${label}, ${other}`);
              }
              const named = devices.filter(({ volumeName }) => volumeName !== undefined);
              assert.deepEqual(new Set(named.map(({ disk }) => disk)), new Set([own]));
              const whole = devices.filter(({ isSystemDisk }) => isSystemDisk);
              assert.deepEqual(whole.map(({ name }) => name), [own]);
            }
          }
        }
      }
    });
  }
}

const names = (devices: readonly BlockDevice[]) =>
  devices.flatMap(({ name, volumeName }) =>
    volumeName === undefined ? [] : `${name} ${volumeName}`
  );

Deno.test("assignVolumes() finds no system disk when firmware names another one or none", () => {
  const other = disk("vda", OTHER, PLAIN);
  const cases: FirmwareFacts[] = [
    { uefi: false },
    { uefi: true, recorded: null },
    { uefi: true, recorded: recorded("vdb") },
  ];
  for (const firmware of cases) assert.deepEqual(names(assignVolumes(other, firmware)), []);
});

Deno.test("assignVolumes() takes the only installed disk when firmware has no record yet", () => {
  const first = disk("vda", OTHER, PLAIN);
  const firmware = { uefi: true };
  assert.equal(names(assignVolumes(first, firmware)).length, 4);
  assert.deepEqual(names(assignVolumes([...first, ...disk("vdb", OWN, PLAIN)], firmware)), []);
});

Deno.test("assignVolumes() takes the only installed disk with a BIOS, unless STATE has a disk", () => {
  const first = disk("vda", OTHER, PLAIN);
  const firmware = { uefi: false, bios: true };
  assert.equal(names(assignVolumes(first, firmware)).length, 4);
  const state = blank("vdb", { serial: "STATE" });
  assert.deepEqual(names(assignVolumes([...first, state], firmware)), ["vdb STATE"]);
});

Deno.test("assignVolumes() lets a machine with a BIOS finish the wipe that erased its record", () => {
  const wiped = [blank("sda", { unfinished: { work: "wipe" } })];
  assert.equal(assignVolumes(wiped, { uefi: false, bios: true })[0]?.isSystemDisk, true);
  assert.equal(assignVolumes(wiped, { uefi: true })[0]?.isSystemDisk, undefined);
});

Deno.test("assignVolumes() recognises the system disk whose partition table is wiped", () => {
  const unfinished = { work: "wipe" } as const;
  const wiped = disk("vda", OWN, []).map((device) => ({ ...device, unfinished }));
  const other = disk("vdb", OTHER, []).map((device) => ({ ...device, unfinished }));
  const devices = assignVolumes([...wiped, ...other], { uefi: true, recorded: recorded("vda") });
  assert.deepEqual(devices.map(({ isSystemDisk }) => isSystemDisk), [true, undefined]);
});

const blank = (name: string, more: Partial<BlockDevice> = {}): BlockDevice => ({
  ...DEVICE_DEFAULTS,
  name,
  blank: true,
  ...more,
});
const labelled = (name: string, xfsLabel: string): BlockDevice => ({
  ...DEVICE_DEFAULTS,
  name,
  xfsLabel,
});

for (
  const { name, devices, want } of [
    {
      name: "uses virtual disks by their serial numbers",
      devices: [
        blank("vda", { serial: "EPHEMERAL" }),
        { ...labelled("vdb", "x"), serial: "STATE" },
        blank("vdc"),
      ],
      want: ["vda EPHEMERAL", "vdb STATE"],
    },
    {
      name: "uses the first virtual disk without a serial number for EPHEMERAL",
      devices: [blank("vdaa"), blank("vda", { serial: "data" }), blank("vdb"), blank("vdc")],
      want: ["vdb EPHEMERAL"],
    },
    {
      name: "does not prefer a later disk for its label",
      devices: [blank("vda"), labelled("vdb", "EPHEMERAL"), labelled("vdc", "STATE")],
      want: ["vda EPHEMERAL"],
    },
    {
      name: "does not use a later disk when the first one holds data",
      devices: [labelled("vda", "DATA"), labelled("vdb", "EPHEMERAL")],
      want: [],
    },
    {
      name: "does not use disks that are not virtual",
      devices: [blank("sda"), labelled("sdb", "EPHEMERAL"), { ...blank("sdc"), serial: "STATE" }],
      want: [],
    },
  ]
) {
  Deno.test(`assignVolumes() without a system disk ${name}`, () => {
    assert.deepEqual(names(assignVolumes(devices, { uefi: false })), want);
  });
}

Deno.test("assignVolumes() reports the volume that a foreign disk claims to be", () => {
  const found = assignVolumes([labelled("sda", "STATE"), labelled("sdb", "DATA")], { uefi: true });
  assert.deepEqual(found.map(({ foreignVolume }) => foreignVolume), ["STATE", undefined]);
});

Deno.test("assignVolumes() never chooses a disk that holds Talos", () => {
  const [whole, ...partitions] = disk("sda", OTHER, PLAIN);
  const talos = [{ ...whole!, talos: "Talos" }, ...partitions];
  const ownedBy = (devices: readonly BlockDevice[], firmware: FirmwareFacts) =>
    assignVolumes(devices, firmware).filter((one) => one.isSystemDisk || one.volumeName)
      .map(({ name }) => name);
  const withoutRecord = [{ uefi: true }, { uefi: false, bios: true }];
  // An earlier release may have adopted the disk, and recorded it.
  const record = { efiPartition: OTHER, hardware: whole!.hardware! };
  const named = [{ uefi: true, recorded: record }, { uefi: true, startedFrom: OTHER }];
  for (const firmware of [...withoutRecord, ...named]) {
    assert.deepEqual(ownedBy(talos, firmware), []);
  }
  for (const firmware of withoutRecord) {
    const own = disk("sdb", OWN, PLAIN);
    assert.deepEqual(ownedBy([...talos, ...own], firmware), own.map(({ name }) => name));
  }
});
