import assert from "node:assert/strict";
import { assignVolumes, type BlockDevice } from "$lib/disk/mod.ts";
import type { Encryption } from "../disk/encryption.ts";
import { systemDisk } from "../disk/system_disk.ts";
import { testConfig } from "../testing.ts";
import { boardDevices, devicesOf, nodeDevices, readOnlyFault, resetFault } from "./reset.ts";

function device(name: string, more: Partial<BlockDevice> = {}): BlockDevice {
  return { name, readOnly: false, sizeBytes: 1 << 30, blank: false, ...more };
}

const part = (disk: string, number: number, volumeName: string) =>
  device(`${disk}${number}`, { disk, volumeName });

const INSTALLED = [
  device("vda"),
  part("vda", 1, "EFI"),
  part("vda", 2, "META"),
  part("vda", 3, "STATE"),
  part("vda", 4, "EPHEMERAL"),
];
const FOREIGN = [
  device("vdb"),
  part("vdb", 1, "EFI"),
  part("vdb", 2, "data"),
  device("vdc", { xfsLabel: "STATE" }),
  device("vdd", { luksLabel: "EPHEMERAL" }),
  device("vde", { unfinished: { work: "wipe" } }),
];
const VIRTUAL = [
  device("vdf", { serial: "STATE", xfsLabel: "STATE" }),
  device("vdg", { serial: "EPHEMERAL", blank: true }),
];

const UEFI = { uefi: true };
const all = (devices: readonly BlockDevice[]) => assignVolumes(devices, UEFI);
const names = (devices: readonly BlockDevice[]) => devices.map(({ name }) => name);

Deno.test("systemDisk() returns the disk that has all system partitions", () => {
  assert.equal(systemDisk(all([...FOREIGN, ...INSTALLED]))?.path, "/dev/vda");
  assert.equal(systemDisk(all(INSTALLED))?.partitions.META.name, "vda2");
  assert.equal(systemDisk(all([...FOREIGN, ...INSTALLED.slice(0, 3)])), undefined);
  assert.equal(systemDisk(all(VIRTUAL)), undefined);
});

Deno.test("devicesOf() returns partitions of the system disk only", () => {
  const devices = all([...FOREIGN, ...INSTALLED, ...VIRTUAL]);
  assert.deepEqual(names(devicesOf(["EPHEMERAL"], devices)), ["vda4"]);
  assert.deepEqual(names(devicesOf(["EFI", "META"], devices)), ["vda1", "vda2"]);
  assert.deepEqual(names(devicesOf(["BIOS", "BOOT"], devices)), []);
  assert.deepEqual(names(devicesOf(["EFI", "STATE"], all(FOREIGN))), []);
});

Deno.test("readOnlyFault() names a volume that a wipe has to skip", () => {
  const devices = all(INSTALLED.map((one) => ({ ...one, readOnly: one.name === "vda4" })));
  assert.equal(readOnlyFault(["STATE"], devices), undefined);
  assert.match(readOnlyFault(["STATE", "EPHEMERAL"], devices)!, /EPHEMERAL: \/dev\/vda4 is read/);
});

Deno.test("nodeDevices() returns the system disk or the virtual disks of the node, but no other disk", () => {
  assert.deepEqual(names(nodeDevices(all([...FOREIGN, ...INSTALLED, ...VIRTUAL]))), ["vda"]);
  assert.deepEqual(names(nodeDevices(all([...FOREIGN, ...VIRTUAL]))), ["vdf", "vdg"]);
  assert.deepEqual(names(nodeDevices(all(FOREIGN))), []);
});

Deno.test("boardDevices() returns all partitions of the system disk except EFI", () => {
  const devices = all([...FOREIGN, ...INSTALLED, part("vda", 5, "u-data")]);
  assert.deepEqual(names(boardDevices(devices)), ["vda2", "vda3", "vda4", "vda5"]);
  assert.deepEqual(names(boardDevices(all(FOREIGN))), []);
});

Deno.test("resetFault() refuses to erase EFI unless all partitions are erased", () => {
  assert.match(
    resetFault(["EFI"], undefined) ?? "",
    /omit EFI, or copy .* omit the partition list/,
  );
  assert.match(resetFault(["EFI", "STATE", "EPHEMERAL"], undefined) ?? "", /would no longer boot/);
  assert.equal(resetFault(["EFI", "BOOT", "META", "STATE", "EPHEMERAL"], undefined), undefined);
  assert.equal(resetFault(["BOOT"], undefined), undefined);
});

Deno.test("resetFault() refuses to erase META if it has the only key of STATE", async () => {
  const { config } = await testConfig();
  const withKeys = (...keys: Encryption["keys"]) => ({
    ...config,
    machine: {
      ...config.machine,
      systemDiskEncryption: { state: { provider: "luks2", keys } },
    },
  });
  const fixed = { slot: 0, static: { passphrase: "x" } };
  assert.match(
    resetFault(["META", "EPHEMERAL"], withKeys(fixed)) ?? "",
    /only encryption key for STATE/,
  );
  for (const labels of [["META", "STATE"], ["EPHEMERAL"], []]) {
    assert.equal(resetFault(labels, withKeys(fixed)), undefined);
  }
  assert.equal(resetFault(["META"], withKeys(fixed, { slot: 1, nodeID: {} })), undefined);
  assert.equal(resetFault(["META"], config), undefined);
});

Deno.test("resetFault() keeps an EPHEMERAL whose key cannot be made again from a placeholder UUID", () => {
  const ephemeral = { provider: "luks2", keys: [{ slot: 0, nodeID: {} }] };
  const config = { machine: { systemDiskEncryption: { ephemeral } } } as unknown as Parameters<
    typeof resetFault
  >[1];
  const placeholder = "03000200-0400-0500-0006-000700080009";
  assert.match(resetFault(["EPHEMERAL"], config, placeholder) ?? "", /^Cannot erase EPHEMERAL: /);
  assert.equal(resetFault(["EPHEMERAL", "STATE"], config, placeholder), undefined);
  assert.equal(
    resetFault(["EPHEMERAL"], config, "4c4c4544-0038-4410-8052-b7c04f4e3132"),
    undefined,
  );
});
