/** The filesystem on a device, and the links to it in /dev, with the same names as from udev. */

/** Values by their names in udev. Empty ones are left out of its database. */
export type UdevProperties = Readonly<Record<string, string | undefined>>;

/** The properties from which links are made. A partition includes those of its disk. */
export interface DeviceFacts {
  /** Device name in /dev. */
  readonly name: string;
  /** Partition number. Absent for a whole disk. */
  readonly partition?: number;
  /**
   * Names from the disk's model and serial number, without `-part1`: `virtio-STATE`,
   * `wwn-0x5000…`.
   */
  readonly ids: readonly string[];
  /** Names from the disk's port: `pci-0000:00:1f.2-ata-1.0`. */
  readonly paths: readonly string[];
  /** The udev properties of the hardware and the partition table. */
  readonly properties?: UdevProperties;
  /** The kernel's sequence number of the disk since the machine started. */
  readonly sequence?: string;
  readonly filesystem?: FilesystemId;
  /** The result of `contentProperties`. */
  readonly content?: UdevProperties;
  /** GUID and name in the partition table. */
  readonly partitionId?: string;
  readonly partitionName?: string;
}

/** Returns the links, relative to /dev. */
export function deviceLinks(facts: DeviceFacts): string[] {
  const { ID_FS_TYPE, ID_FS_UUID_ENC } = facts.content ?? {};
  const isLvm = ID_FS_TYPE === "LVM2_member" && ID_FS_UUID_ENC;
  const lvm = isLvm ? [`disk/by-id/lvm-pv-uuid-${ID_FS_UUID_ENC}`] : [];
  return [...new Set([...linksOf(facts), ...lvm])];
}

function linksOf(facts: DeviceFacts): string[] {
  const directory = facts.name.startsWith("tty") ? "serial" : "disk";
  const part = facts.partition === undefined ? "" : `-part${facts.partition}`;
  const { filesystem, partitionId, partitionName, sequence } = facts;
  return [
    ...facts.ids.map((id) => `by-id/${id}${part}`),
    ...facts.paths.map((path) => `by-path/${path}${part}`),
    ...link("by-uuid", filesystem?.uuid),
    ...link("by-label", filesystem?.label),
    ...link("by-partuuid", partitionId),
    ...link("by-partlabel", partitionName),
    ...(facts.partition === undefined ? link("by-diskseq", sequence) : []),
  ].filter(isValidLink).map((name) => `${directory}/${name}`);
}

/** Maximum length of a file name in bytes, without the suffix of the temporary link. */
const NAME_BYTES = 255 - ".new".length;

/**
 * Whether a link can be created. Pods can give a filesystem any label, and an error for one link
 * would prevent all later ones.
 */
function isValidLink(link: string): boolean {
  const name = link.slice(link.indexOf("/") + 1);
  return name !== "." && name !== ".." && new TextEncoder().encode(name).length <= NAME_BYTES;
}

function link(directory: string, name: string | undefined): string[] {
  return name ? [`${directory}/${encodeName(name)}`] : [];
}

/** ASCII characters that udev does not escape. */
const PLAIN = /[A-Za-z0-9#+\-.:=@_]/;

/** Escapes characters that are unsafe in a path, such as `\x20`. */
export function encodeName(name: string): string {
  return Array.from(name, (char) => {
    const code = char.charCodeAt(0);
    return PLAIN.test(char) || code > 0x7f ? char : `\\x${code.toString(16).padStart(2, "0")}`;
  }).join("");
}

/** Replaces runs of blanks and unsafe characters in a vendor's text by `_`. */
export function idName(text: string): string {
  return text.trim().replace(/\s+/g, "_").replace(/[^A-Za-z0-9#+\-.:=@_]/g, "_");
}

/** Like `idName()`, but keeps non-ASCII characters and escapes such as `\x20`, as udev does. */
export function udevName(text: string): string {
  return text.trim().replace(/[\t-\r ]+/g, "_")
    .replace(/\\(?!x)|\ufffd|[^\w#+\-.:=@\\\P{ASCII}]/gu, "_");
}

/** A filesystem, swap area or encrypted volume, with the type names of blkid. */
export interface FilesystemId {
  readonly type: "xfs" | "ext" | "btrfs" | "vfat" | "iso9660" | "swap" | "luks";
  readonly uuid?: string;
  readonly label?: string;
}

/** Bytes to read from the start of a device. The btrfs superblock is at 64 KiB. */
export const FILESYSTEM_HEAD_BYTES = 72 << 10;

/** Offsets of the magic bytes, the 16-byte UUID and the label. */
const SUPERBLOCKS = [
  { type: "xfs", magic: [0, "XFSB"], uuid: 32, label: 108, labelBytes: 12 },
  { type: "ext", magic: [0x438, "\x53\xef"], uuid: 0x468, label: 0x478, labelBytes: 16 },
  { type: "btrfs", magic: [0x10040, "_BHRfS_M"], uuid: 0x10020, label: 0x1012b, labelBytes: 256 },
  { type: "swap", magic: [4086, "SWAPSPACE2"], uuid: 1036, label: 1052, labelBytes: 16 },
] as const;
const LUKS = {
  magic: "LUKS\xba\xbe",
  version: 7,
  uuid: 168,
  uuidBytes: 40,
  label: 24,
  labelBytes: 48,
};
/** Offsets in an ISO image. Its UUID is the time of modification, or else of creation. */
const ISO = {
  descriptor: 32_768,
  magic: 32_769,
  label: 32_808,
  labelBytes: 32,
  created: 32_768 + 813,
  modified: 32_768 + 830,
  timeDigits: 16,
} as const;
/** Offsets in a boot sector. FAT32 stores label and serial number at higher offsets. */
const FAT = {
  signature: 510,
  type16: 54,
  label16: 43,
  serial16: 39,
  type32: 82,
  label32: 71,
  serial32: 67,
  labelBytes: 11,
} as const;
/** mkfs.vfat writes this text when the user gives no label. */
const NO_NAME = "NO NAME";

/** Returns the filesystem that starts with `head`, or undefined when its type is unknown. */
export function filesystemId(head: Uint8Array): FilesystemId | undefined {
  if (magicAt(head, 0, LUKS.magic.length) === LUKS.magic) return luksId(head);
  for (const { type, magic, uuid, label, labelBytes } of SUPERBLOCKS) {
    const [at, bytes] = magic;
    if (magicAt(head, at, bytes.length) !== bytes) continue;
    return identified(
      type,
      uuidText(head.subarray(uuid, uuid + 16)),
      text(head, label, labelBytes),
    );
  }
  const volume = volumeLabel(head);
  if (!volume) return undefined;
  const { type, label } = volume;
  return type === "vfat"
    ? identified(type, fatSerial(head), label === NO_NAME ? "" : label)
    : identified(type, isoTime(head), label);
}

/** A filesystem that may contain a configuration, with the type name for mount(2). */
export interface VolumeLabel {
  readonly type: "iso9660" | "vfat";
  readonly label: string;
}

/**
 * Bytes to read from the start of a device. The volume descriptor of an ISO image is in sector
 * 16.
 */
export const VOLUME_HEAD_BYTES = 34 * 1024;

/**
 * Returns the label in the first `VOLUME_HEAD_BYTES` of a device, or undefined for other
 * filesystems.
 */
export function volumeLabel(head: Uint8Array): VolumeLabel | undefined {
  if (head[ISO.descriptor] === 1 && latin1(head, ISO.magic, 5) === "CD001") {
    return { type: "iso9660", label: latin1(head, ISO.label, ISO.labelBytes) };
  }
  if (head[FAT.signature] !== 0x55 || head[FAT.signature + 1] !== 0xAA) return undefined;
  if (latin1(head, FAT.type32, 5) === "FAT32") {
    return { type: "vfat", label: latin1(head, FAT.label32, FAT.labelBytes) };
  }
  return latin1(head, FAT.type16, 3) === "FAT"
    ? { type: "vfat", label: latin1(head, FAT.label16, FAT.labelBytes) }
    : undefined;
}

function latin1(bytes: Uint8Array, at: number, length: number): string {
  // Latin-1 accepts any byte.
  return new TextDecoder("latin1").decode(bytes.subarray(at, at + length)).trimEnd();
}

function luksId(head: Uint8Array): FilesystemId {
  const label = head[LUKS.version] === 2 ? text(head, LUKS.label, LUKS.labelBytes) : "";
  return identified("luks", text(head, LUKS.uuid, LUKS.uuidBytes), label);
}

function identified(type: FilesystemId["type"], uuid: string, label: string): FilesystemId {
  return { type, ...(uuid ? { uuid } : {}), ...(label ? { label } : {}) };
}

/**
 * Decodes each byte to one character. TextDecoder's "latin1" is windows-1252, which differs from
 * 0x80 on.
 */
function magicAt(bytes: Uint8Array, at: number, length: number): string {
  return String.fromCharCode(...bytes.subarray(at, at + length));
}

/** Decodes UTF-8 up to the first zero byte. */
function text(bytes: Uint8Array, at: number, length: number): string {
  const field = bytes.subarray(at, at + length);
  const end = field.indexOf(0);
  return new TextDecoder().decode(end < 0 ? field : field.subarray(0, end)).trimEnd();
}

function uuidText(bytes: Uint8Array): string {
  if (bytes.length < 16 || bytes.every((byte) => byte === 0)) return "";
  return bytes.toHex().replace(/^(.{8})(.{4})(.{4})(.{4})(.{12})$/, "$1-$2-$3-$4-$5");
}

function fatSerial(head: Uint8Array): string {
  const at = text(head, FAT.type32, 5) === "FAT32" ? FAT.serial32 : FAT.serial16;
  const hex = head.slice(at, at + 4).reverse().toHex().toUpperCase();
  return hex === "00000000" ? "" : `${hex.slice(0, 4)}-${hex.slice(4)}`;
}

function isoTime(head: Uint8Array): string {
  const times = [ISO.modified, ISO.created].map((at) => text(head, at, ISO.timeDigits));
  const digits = times.find((time) => /^\d{16}$/.test(time) && !/^0+$/.test(time));
  return digits?.replace(/^(....)(..)(..)(..)(..)(..)(..)$/, "$1-$2-$3-$4-$5-$6-$7") ?? "";
}
