/** Covers the hardware that QEMU lacks. tests/boot/udev_test.ts compares the rest with udev. */
import assert from "node:assert/strict";
import { udevEntry } from "./udev_properties.ts";
import { diskIdentity } from "./disk_ids.ts";
import { fakeSysfs } from "./testing/sysfs.ts";

const SCSI = "/sys/devices/pci0000:00/0000:00:03.0/host0/target0:0:0/0:0:0:0/block/sda";
const USB = "/sys/devices/pci0000:00/usb2/2-1/2-1:1.0/host0/target0:0:0/0:0:0:1/block/sda";
const INQUIRY = { "device/vendor": "HC      \n", "device/model": "Volume          \n" };

/** @param files by their path relative to the disk's directory, or by an absolute one */
function identify(disk: string, files: Record<string, string | Uint8Array>) {
  const entries = Object.entries(files)
    .map(([name, content]) => [name.startsWith("/") ? name : `${disk}/${name}`, content]);
  return diskIdentity(fakeSysfs(Object.fromEntries(entries)), disk);
}

const ascii = (text: string) => new TextEncoder().encode(text);

/** Returns SCSI page 0x83. Each designator is the byte with its type, and text or binary data. */
function page83(...designators: (readonly [number, string | Uint8Array])[]): Uint8Array {
  const body = designators.flatMap(([type, value]) => {
    const bytes = typeof value === "string" ? ascii(value) : value;
    return [typeof value === "string" ? 2 : 1, type, 0, bytes.length, ...bytes];
  });
  return Uint8Array.from([0, 0x83, 0, body.length, ...body]);
}

/** Returns SCSI page 0x89 of a drive with a world wide name. */
function page89(model: string, serial: string): Uint8Array {
  const page = new Uint8Array(60 + 512);
  const words = page.subarray(60);
  words.set(ascii(serial.padEnd(20)), 2 * 10);
  words.set(ascii(model.padEnd(40)), 2 * 27);
  words.set([0x41, 0], 2 * 87);
  words.set(Uint8Array.fromHex("50014ee201234567"), 2 * 108);
  return page.map((_, at) => page[at ^ 1]!);
}

Deno.test("diskIdentity() names a SCSI disk after its best designator", async () => {
  const long = "60000000000000000e00000000010001";
  const vendor = [0, "100604251"] as const;
  const t10 = [1, "IET     00010001\0\0\0\0"] as const;
  const eui = [2, Uint8Array.fromHex("0011223344556677")] as const;
  const local = [3, Uint8Array.fromHex("3000000100000001")] as const;
  const ofPort = [0x13, Uint8Array.fromHex("5000c500a1b2c3d5")] as const;
  const cases = [
    [page83(ofPort, vendor), ["scsi-0HC_Volume_100604251"]],
    [page83(vendor, t10), ["scsi-1IET_00010001"]],
    [page83(t10, eui, [8, "iqn.x"]), ["scsi-20011223344556677"]],
    [page83(t10, local, [3, Uint8Array.fromHex(long)]), [`scsi-3${long}`, `wwn-0x${long}`]],
    [page83([3, "../../x"]), ["scsi-3.._.._x", "wwn-0x.._.._x"]],
    [page83(ofPort), ["scsi-SHC_Volume_S1"]],
    [page83(vendor).subarray(0, 6), ["scsi-SHC_Volume_S1"]],
  ] as const;
  for (const [page, ids] of cases) {
    const pages = { "device/vpd_pg83": page, "device/vpd_pg80": "\0\0\0\x04  S1" };
    assert.deepEqual((await identify(SCSI, { ...INQUIRY, ...pages })).ids, ids);
  }
  assert.deepEqual((await identify(SCSI, INQUIRY)).ids, []);
});

Deno.test("diskIdentity() splits a long WWN the way udev does", async () => {
  const naa = "600508b1001c0000aaaabbbbccccdddd";
  const { properties } = await identify(SCSI, {
    "device/vpd_pg83": page83([3, Uint8Array.fromHex(naa)]),
  });
  assert.equal(properties.ID_WWN, "0x600508b1001c0000");
  assert.equal(properties.ID_WWN_WITH_EXTENSION, `0x${naa}`);
});

Deno.test("diskIdentity() names a SATA drive behind a SAS or USB bridge", async () => {
  const names = ["ata-WDC_WD40_WD-1", "wwn-0x50014ee201234567"];
  const drive = { "device/vpd_pg89": page89("WDC  WD40", " WD-1") };
  const sas = await identify(SCSI, { ...drive, "device/vendor": "ATA     \n" });
  assert.deepEqual(sas.ids, names);
  const bridge = { ...INQUIRY, "/sys/devices/pci0000:00/usb2/2-1/serial": "42" };
  const usb = await identify(USB, { ...drive, ...bridge });
  assert.deepEqual(usb.ids, [names[0], "usb-HC_Volume_42-0:1", names[1]]);
  const blank = await identify(USB, { ...bridge, "device/vpd_pg89": new Uint8Array(572) });
  assert.equal(blank.properties.ID_SERIAL, "HC_Volume_42-0:1");
});

Deno.test("diskIdentity() keeps each space in an NVMe drive's model and serial number", async () => {
  const { ids } = await identify("/sys/devices/nvme/nvme0/nvme0n1", {
    "device/model": "CT500  P3    \n",
    "device/serial": "  22E6  \n",
    "wwid": "eui.00a07501e6\n",
    "nsid": "1\n",
  });
  const eui = "nvme-eui.00a07501e6";
  assert.deepEqual(ids, [eui, "nvme-CT500__P3___22E6", "nvme-CT500__P3___22E6_1"]);
});

Deno.test("diskIdentity() names a logical volume, which cannot add paths or properties", async () => {
  const volume = (name: string, size = "8") =>
    identify("/sys/devices/virtual/block/dm-0", { "dm/name": name, "dm/uuid": "LVM-a/b", size });
  const { ids, properties } = await volume("ceph--1-osd--block");
  assert.deepEqual(ids, ["dm-name-ceph--1-osd--block", "dm-uuid-LVM-a_b"]);
  assert.deepEqual([properties.DM_VG_NAME, properties.DM_LV_NAME], ["ceph-1", "osd-block"]);
  assert.deepEqual((await volume("without-table", "0")).ids, []);
  const hostile = await volume("a\nE:ID_FS_TYPE=xfs");
  assert.doesNotMatch(udevEntry({ name: "dm-0", paths: [], ...hostile }), /^E:ID_FS_TYPE/m);
});
