/** The entries of udev's database, which lsblk, udevadm and ceph-volume read in pods. */
import { type DeviceFacts, deviceLinks, encodeName, filesystemId, idName } from "./device_links.ts";

/** Values by their names in udev. Empty ones are left out of an entry. */
export type UdevProperties = Readonly<Record<string, string | undefined>>;

/** Contents without links in /dev/disk. Storage add-ons must not take them for a blank disk. */
const SIGNATURES = [
  { at: 512 + 24, magic: "LVM2 001", type: "LVM2_member", usage: "raid" },
  { at: 4096, magic: "\xfc\x4e\x2b\xa9", type: "linux_raid_member", usage: "raid" },
  { at: 0, magic: "\xfc\x4e\x2b\xa9", type: "linux_raid_member", usage: "raid" },
  { at: 0, magic: "bluestore block device", type: "ceph_bluestore", usage: "other" },
  { at: 3, magic: "NTFS    ", type: "ntfs", usage: "filesystem" },
  { at: 3, magic: "EXFAT   ", type: "exfat", usage: "filesystem" },
] as const;

/** Returns the properties of a device that starts with `head`: see `FILESYSTEM_HEAD_BYTES`. */
export function contentProperties(head: Uint8Array): UdevProperties {
  const has = (at: number, magic: string) =>
    String.fromCharCode(...head.subarray(at, at + magic.length)) === magic;
  const other = SIGNATURES.find(({ at, magic }) => has(at, magic));
  if (other) return { ID_FS_TYPE: other.type, ID_FS_USAGE: other.usage };
  const filesystem = filesystemId(head);
  if (!filesystem) {
    if (!has(510, "\x55\xaa")) return {};
    return { ID_PART_TABLE_TYPE: has(512, "EFI PART") || has(4096, "EFI PART") ? "gpt" : "dos" };
  }
  const { type, uuid = "", label = "" } = filesystem;
  return {
    ID_FS_TYPE: type === "ext" ? extType(head) : type === "luks" ? "crypto_LUKS" : type,
    ID_FS_USAGE: type === "luks" ? "crypto" : type === "swap" ? "other" : "filesystem",
    ID_FS_UUID: idName(uuid),
    ID_FS_UUID_ENC: encodeName(uuid),
    ID_FS_LABEL: idName(label),
    ID_FS_LABEL_ENC: encodeName(label),
  };
}

/** The lowest bytes of two sets of features in the superblock of ext2, ext3 and ext4. */
const EXT = { compatible: 0x45c, journal: 0x4, incompatible: 0x460, extents: 0x40 } as const;

function extType(head: Uint8Array): string {
  if (head[EXT.incompatible]! & EXT.extents) return "ext4";
  return head[EXT.compatible]! & EXT.journal ? "ext3" : "ext2";
}

/** Returns the properties of a device of the device mapper, such as a logical volume. */
export function mapperProperties(name: string, uuid: string): UdevProperties {
  // LVM joins the names with a dash, and doubles the dashes in them.
  const parts = uuid.startsWith("LVM-") ? name.match(/(?:[^-]|--)+/g) ?? [] : [];
  const [group, volume, layer] = parts.map((part) => part.replaceAll("--", "-"));
  return {
    DM_NAME: name,
    DM_UUID: uuid,
    DM_VG_NAME: group,
    DM_LV_NAME: volume,
    DM_LV_LAYER: layer,
  };
}

/** Returns the file of a device in /run/udev/data. `more` has properties from /sys. */
export function udevEntry(facts: DeviceFacts, more: UdevProperties): string {
  const id = (pattern: RegExp) => facts.ids.map((name) => pattern.exec(name)?.[1]).find(Boolean);
  const wwn = id(/^wwn-(.+)/) ?? id(/^nvme-((?:eui|nvme|uuid)\..+)/);
  const properties: UdevProperties = {
    ID_BUS: id(/^(ata|scsi)-/),
    ID_SERIAL: id(/^(?:ata|scsi|virtio|nvme)-(?!(?:eui|nvme|uuid)\.)(.+)/),
    ID_WWN: wwn?.startsWith("0x") ? wwn.slice(0, 18) : wwn,
    ID_WWN_WITH_EXTENSION: wwn,
    ID_PATH: facts.paths[0],
    ID_PART_ENTRY_NUMBER: facts.partition?.toString(),
    ID_PART_ENTRY_UUID: facts.partitionId,
    ID_PART_ENTRY_NAME: encodeName(facts.partitionName ?? ""),
    ...facts.content,
    ...more,
  };
  return [
    ...deviceLinks(facts).map((link) => `S:${link}`),
    // The time of the initialization in microseconds. Readers only need it to be positive.
    "I:1",
    ...Object.entries(properties).flatMap(([name, value]) => value ? `E:${name}=${value}` : []),
    "V:1",
  ].map((line) => `${line.replace(/\p{Cc}/gu, "_")}\n`).join("");
}
