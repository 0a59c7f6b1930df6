/**
 * A disk's names in /dev/disk/by-id and its udev properties. udev's helpers send commands to the
 * disk; we read the responses that the kernel has cached in /sys instead.
 */
import { basename } from "node:path/posix";
import { encodeName, udevName, type UdevProperties } from "./device_links.ts";
import type { Sysfs } from "./sysfs.ts";

export interface DiskIdentity {
  /** The names that udev gives the disk. */
  readonly ids: readonly string[];
  readonly properties: UdevProperties;
}

/** Identifies the disk with this directory below /sys/devices. Undefined: try the next rule. */
type Rule = (sys: Sysfs, disk: string) => Promise<Partial<DiskIdentity> | undefined>;

/** The rules by kernel name, in udev's order. The first one with a result identifies the disk. */
const RULES: readonly (readonly [RegExp, Rule])[] = [
  [/^nvme/, nvmeIdentity],
  [/^vd/, virtioIdentity],
  [/^s[dr]/, ataIdentity],
  [/^s[dr]/, usbIdentity],
  [/^s[dr]/, scsiIdentity],
  [/^mmcblk\d+$/, mmcIdentity],
  [/^dm-/, mapperIdentity],
];

/** Identifies the whole disk with this directory below /sys/devices. */
export async function diskIdentity(sys: Sysfs, disk: string): Promise<DiskIdentity> {
  const name = basename(disk);
  let found: Partial<DiskIdentity> | undefined;
  for (const [names, rule] of RULES) if (names.test(name)) found ??= await rule(sys, disk);
  const { ids = [], properties = {} } = found ?? {};
  return { ids: [...ids, ...named("wwn-", properties.ID_WWN_WITH_EXTENSION)], properties };
}

function named(prefix: string, name: string | undefined): string[] {
  return name ? [prefix + name] : [];
}

/** Decodes a field, which may be padded with zero bytes. */
function decode(bytes: Uint8Array): string {
  return new TextDecoder().decode(bytes).split("\0", 1)[0]!;
}

/** Escapes a value the way udev rules do, which keep spaces and some punctuation. */
function asAttribute(text: string): string {
  return text.trimEnd().replace(/[^ /$%?,]+/g, udevName);
}

async function nvmeIdentity(sys: Sysfs, disk: string): Promise<DiskIdentity> {
  const read = async (file: string) => decode(await sys.bytes(`${disk}/${file}`)).trimEnd();
  const model = await read("device/model");
  const serial = await read("device/serial");
  const wwid = await read("wwid");
  const suffixes = model && serial ? ["", `_${await read("nsid")}`] : [];
  // Unlike in other names, every single space becomes an underscore.
  const names = suffixes.map((suffix) =>
    udevName(`${model}_${serial}${suffix}`.replaceAll(" ", "_"))
  );
  return {
    ids: [udevName(wwid), ...names].flatMap((name) => named("nvme-", name)),
    properties: {
      ID_MODEL: asAttribute(model),
      ID_REVISION: asAttribute(await read("device/firmware_rev")),
      ID_SERIAL: names.at(-1),
      ID_SERIAL_SHORT: asAttribute(serial),
      ID_WWN: wwid,
    },
  };
}

async function virtioIdentity(sys: Sysfs, disk: string): Promise<DiskIdentity> {
  const serial = await sys.text(`${disk}/serial`);
  return {
    ids: named("virtio-", udevName(serial)),
    properties: { ID_SERIAL: asAttribute(serial) },
  };
}

/** Offset of the IDENTIFY DEVICE data in SCSI page 0x89. */
const IDENTIFY = 60;
/** Indexes of 16-bit words in that data; ranges exclude their end. */
const WORDS = {
  serial: [10, 20],
  revision: [23, 27],
  model: [27, 47],
  features: 87,
  wwn: [108, 112],
} as const;
/** Bits 15 and 14 are 01 when the word is valid. Bit 8 is set when there is a world wide name. */
const WWN_MASK = 0xc100;
const WWN_VALID = 0x4100;

/** Returns a drive's IDENTIFY data with big-endian words. Empty if it isn't an ATA drive. */
async function identifyData(sys: Sysfs, disk: string): Promise<Uint8Array> {
  const [, port, drive] = /\/ata(\d+)\/.*\/\d+:0:(\d+):\d+\/block\/sr/.exec(disk) ?? [];
  if (port) {
    const words = await sys.text(`/sys/class/ata_device/dev${port}.${drive}/id`);
    return Uint8Array.fromHex(words.replace(/\s/g, ""));
  }
  const data = (await sys.bytes(`${disk}/device/vpd_pg89`)).subarray(IDENTIFY, IDENTIFY + 512);
  return data.map((_, at) => data[at ^ 1] ?? 0);
}

async function ataIdentity(sys: Sysfs, disk: string): ReturnType<Rule> {
  const isAtaVendor = await sys.text(`${disk}/device/vendor`) === "ATA";
  if (!isAtaVendor && !/\/(ata|usb)\d+\//.test(disk)) return undefined;
  const data = await identifyData(sys, disk);
  if (data.length < 512) return undefined;
  const field = ([from, to]: readonly [number, number]) => data.subarray(2 * from, 2 * to);
  const features = new DataView(data.buffer).getUint16(2 * WORDS.features);
  const wwn = (features & WWN_MASK) === WWN_VALID ? `0x${field(WORDS.wwn).toHex()}` : undefined;
  const model = decode(field(WORDS.model));
  // Some USB bridges return an empty page.
  if (!isAtaVendor && model === "") return undefined;
  const serial = udevName(decode(field(WORDS.serial)));
  const name = [udevName(model), ...named("", serial)].join("_");
  return {
    ids: [...named("ata-", name), ...(await usbIdentity(sys, disk))?.ids ?? []],
    properties: {
      ...modelProperties(disk, model, decode(field(WORDS.revision))),
      ID_BUS: "ata",
      ID_SERIAL: name,
      ID_SERIAL_SHORT: serial,
      ID_WWN: wwn,
      ID_WWN_WITH_EXTENSION: wwn,
    },
  };
}

function modelProperties(disk: string, model: string, revision: string): UdevProperties {
  return {
    ID_TYPE: basename(disk).startsWith("sr") ? "cd" : "disk",
    ID_MODEL: udevName(model),
    ID_MODEL_ENC: encodeName(model),
    ID_REVISION: udevName(revision),
  };
}

/** Returns the properties from a SCSI INQUIRY, and the padded vendor and model. */
async function inquiry(sys: Sysfs, disk: string) {
  const read = async (file: string) =>
    decode(await sys.bytes(`${disk}/device/${file}`)).replace(/\n$/, "");
  const vendor = await read("vendor");
  const model = await read("model");
  const properties = modelProperties(disk, model, await read("rev"));
  return { vendor, model, properties: { ...properties, ID_VENDOR: udevName(vendor) } };
}

/** Matches the directory of a USB device, and the SCSI target and LUN of a disk in it. */
const USB_DISK = /^(.*)\/\d+-[\d.]+:\d+\.\d+\/.*\/\d+:\d+:(\d+:\d+)\/block\//;

async function usbIdentity(sys: Sysfs, disk: string): ReturnType<Rule> {
  const [, device, instance] = USB_DISK.exec(disk) ?? [];
  if (!device) return undefined;
  const read = (file: string) => sys.text(`${device}/${file}`);
  const scsi = await inquiry(sys, disk);
  const vendor = udevName(
    scsi.vendor.trim() || await read("manufacturer") || await read("idVendor"),
  );
  const model = udevName(scsi.model.trim() || await read("product") || await read("idProduct"));
  const reported = await read("serial");
  // udev ignores serial numbers with commas or with characters other than printable ASCII.
  const serial = /[^ -\x7f]|,/.test(reported) ? "" : udevName(reported);
  const name = `${[vendor, model, ...named("", serial)].join("_")}-${instance}`;
  return {
    ids: [`usb-${name}`],
    properties: {
      ...scsi.properties,
      ID_BUS: "usb",
      ID_VENDOR: vendor,
      ID_MODEL: model,
      ID_SERIAL: name,
      ID_SERIAL_SHORT: serial,
    },
  };
}

/**
 * The designator types in SCSI page 0x83, best first: NAA (3) in the formats 6 and 5, any other
 * NAA, EUI-64 (2), T10 vendor ID (1) and vendor-specific (0).
 */
const PREFERRED = [/^36/, /^35/, /^3/, /^2/, /^1/, /^0/];
const ASCII_CODE_SET = 2;

/** Returns the best designator of the logical unit in page 0x83, after the digit of its type. */
function bestDesignator(page: Uint8Array): string | undefined {
  const binary: string[] = [];
  const ascii: string[] = [];
  for (let at = 4; at + 4 <= page.length; at += 4 + page[at + 3]!) {
    const [codeSet = 0, type = 0, , length = 0] = page.subarray(at);
    // The other designators identify a port or the whole target.
    if (type & 0x30) continue;
    const value = page.subarray(at + 4, at + 4 + length);
    const digit = (type & 0xf).toString(16);
    if ((codeSet & 0xf) === ASCII_CODE_SET) ascii.push(digit + decode(value));
    else binary.push(digit + value.toHex());
  }
  return PREFERRED.flatMap((kind) => [...binary, ...ascii].filter((one) => kind.test(one)))[0];
}

async function scsiIdentity(sys: Sysfs, disk: string): ReturnType<Rule> {
  const { vendor, model, properties } = await inquiry(sys, disk);
  const unitSerial = decode((await sys.bytes(`${disk}/device/vpd_pg80`)).subarray(4));
  const designator = bestDesignator(await sys.bytes(`${disk}/device/vpd_pg83`));
  const id = designator ?? (unitSerial && `S${unitSerial}`);
  const type = id.slice(0, 1);
  const value = id.slice(1);
  // Vendor-specific IDs and serial numbers are only unique within a product.
  const name = udevName(["0", "S"].includes(type) ? type + vendor + model + value : id);
  const wwn = type === "3" ? `0x${udevName(value).slice(0, 32)}` : undefined;
  return {
    ids: named("scsi-", name),
    properties: {
      ...properties,
      ID_BUS: "scsi",
      ID_SERIAL: name,
      ID_SERIAL_SHORT: udevName(value),
      ID_SCSI_SERIAL: designator && unitSerial.trim(),
      ID_WWN: wwn?.slice(0, 18),
      ID_WWN_WITH_EXTENSION: wwn,
    },
  };
}

async function mmcIdentity(sys: Sysfs, disk: string): ReturnType<Rule> {
  const name = udevName(await sys.text(`${disk}/device/name`));
  const serial = udevName(await sys.text(`${disk}/device/serial`));
  return {
    ids: name && serial ? [`mmc-${name}_${serial}`] : [],
    properties: { ID_SERIAL: serial },
  };
}

async function mapperIdentity(sys: Sysfs, disk: string): ReturnType<Rule> {
  const name = await sys.text(`${disk}/dm/name`);
  const uuid = await sys.text(`${disk}/dm/uuid`);
  // LVM joins the names with a dash, and doubles the dashes in them.
  const parts = uuid.startsWith("LVM-") ? name.match(/(?:[^-]|--)+/g) ?? [] : [];
  const [group, volume, layer] = parts.map((part) => part.replaceAll("--", "-"));
  const hasTable = await sys.text(`${disk}/size`) !== "0";
  return {
    ids: hasTable
      ? [...named("dm-name-", udevName(name)), ...named("dm-uuid-", udevName(uuid))]
      : [],
    properties: {
      DM_NAME: name,
      DM_UUID: uuid,
      DM_VG_NAME: group,
      DM_LV_NAME: volume,
      DM_LV_LAYER: layer,
    },
  };
}
