import assert from "node:assert/strict";
import { contentProperties, mapperProperties, udevEntry } from "./udev_properties.ts";

Deno.test("udevEntry() has the links, the serial number and the WWN of a disk", () => {
  const ids = ["scsi-3600508b1001c0000aaaabbbbccccdddd", "wwn-0x600508b1001c0000aaaabbbbccccdddd"];
  assert.deepEqual(udevEntry({ name: "sda", ids, paths: [] }, { ID_MODEL: "" }).split("\n"), [
    ...ids.map((id) => `S:disk/by-id/${id}`),
    "I:1",
    "E:ID_BUS=scsi",
    "E:ID_SERIAL=3600508b1001c0000aaaabbbbccccdddd",
    "E:ID_WWN=0x600508b1001c0000",
    "E:ID_WWN_WITH_EXTENSION=0x600508b1001c0000aaaabbbbccccdddd",
    "V:1",
    "",
  ]);
});

Deno.test("udevEntry() has the names of a logical volume, which cannot add lines", () => {
  const entry = (name: string) =>
    udevEntry({ name: "dm-0", ids: [], paths: [] }, mapperProperties(name, "LVM-a"));
  assert.match(entry("ceph--1-osd--block"), /^E:DM_VG_NAME=ceph-1\nE:DM_LV_NAME=osd-block\nV:1$/m);
  assert.doesNotMatch(entry("a\nE:ID_FS_TYPE=xfs"), /^E:ID_FS_TYPE/m);
});

Deno.test("contentProperties() recognizes a physical volume, and nothing on a blank disk", () => {
  const head = new Uint8Array(8192);
  assert.deepEqual(contentProperties(head), {});
  head.set(new TextEncoder().encode(`LABELONE${"\0".repeat(16)}LVM2 001`), 512);
  assert.equal(contentProperties(head).ID_FS_TYPE, "LVM2_member");
});
