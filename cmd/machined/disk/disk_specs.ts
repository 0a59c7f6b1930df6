/** The properties of whole disks, and the disk that `machine.install` selects. */
import { readdir, readFile, realpath } from "node:fs/promises";
import { type Facts, matchesDisk, matchesGlob } from "$lib/cel/mod.ts";
import {
  hasDiskSelector,
  type MachineSection,
  NO_DISK,
  parseSizeCondition,
} from "$lib/config/mod.ts";
import type { DeviceFacts } from "$lib/disk/mod.ts";
import type { DiskSpec } from "$lib/resources/mod.ts";
import { fact } from "./block_devices.ts";
import { devicePath } from "./udevd.ts";

const SYS_BLOCK = "/sys/block";

/** Returns the whole disks by name, in the kernel's order: sdz before sdaa. Reads only /sys. */
export async function diskSpecs(root = SYS_BLOCK): Promise<Record<string, DiskSpec>> {
  const sortKey = (name: string) =>
    name.replace(/^(x?[sv]d)([a-z]+)$/, (_, driver, letters) => driver + letters.padStart(4, "_"))
      .replace(/\d+/g, (digits) => digits.padStart(4, "0"));
  const names = (await readdir(root)).filter((name) => !NO_DISK.test(name))
    .sort((a, b) => sortKey(a) < sortKey(b) ? -1 : 1);
  const entries = names.map(async (name) => [name, await diskSpec(root, name)] as const);
  return Object.fromEntries(await Promise.all(entries));
}

/** The unit of sizes in /sys/block, independent of the block size of the device. */
const SECTOR_BYTES = 512;
/** The transports by a part of the path in /sys. The first match counts. */
const TRANSPORTS = Object.entries({
  usb: /\/usb\d/,
  nvme: /\/nvme/,
  sata: /\/ata\d/,
  virtio: /\/virtio\d/,
  mmc: /\/mmc/,
  iscsi: /\/session\d/,
  sas: /\/end_device-/,
});

async function diskSpec(root: string, name: string): Promise<DiskSpec> {
  const read = (path: string) =>
    readFile(`${root}/${name}/${path}`, "utf8").then((text) => text.trim(), () => "");
  const vpdPage = () => readFile(`${root}/${name}/device/vpd_pg80`).catch(() => new Uint8Array());
  const size = Number(await read("size")) * SECTOR_BYTES;
  const path = await realpath(`${root}/${name}`).catch(() => "");
  return {
    dev_path: `/dev/${name.replaceAll("!", "/")}`,
    size,
    pretty_size: prettySize(size),
    readonly: await read("ro") === "1",
    cdrom: false,
    model: await read("device/model") || await read("device/name"),
    serial: await read("serial") || await read("device/serial") || vpdSerial(await vpdPage()),
    wwid: await read("wwid") || await read("device/wwid"),
    bus_path: /\/devices(\/.*?)(\/block)?\/[^/]+$/.exec(path)?.[1] ?? "",
    transport: TRANSPORTS.find(([, pattern]) => pattern.test(path))?.[0] ?? "",
    rotational: await read("queue/rotational") === "1",
  };
}

/** Returns the serial number in page 0x80 of the SCSI vital product data, after its header. */
function vpdSerial(page: Uint8Array): string {
  return new TextDecoder("latin1").decode(page.subarray(4)).replaceAll("\0", "").trim();
}

/** Formats a size as Talos does, such as `6.4 GB` or `105 MB`. */
export function prettySize(bytes: number): string {
  const power = Math.min(5, Math.floor(Math.log10(Math.max(1, bytes)) / 3));
  const value = bytes / 1000 ** power;
  return `${value.toFixed(power > 0 && value < 10 ? 1 : 0)} ${" kMGTP"[power]?.trim()}B`;
}

/** A disk with all that a selector can ask about, except for its links. */
export interface SelectableDisk extends DiskSpec, Pick<Facts<"disk">, "symlinks"> {
  /** Its name in /dev. */
  readonly id: string;
  /** The product name of an SD card. */
  readonly name: string;
  readonly modalias: string;
  readonly uuid: string;
  readonly io_size: number;
  readonly sector_size: number;
  readonly sub_system: string;
}

/** Returns the disks that selectors see. Those over the network are the volumes of pods. */
export async function selectableDisks(root = SYS_BLOCK): Promise<SelectableDisk[]> {
  const disks: SelectableDisk[] = [];
  for (const [id, spec] of Object.entries(await diskSpecs(root))) {
    const read = (path: string) => fact(`${root}/${id}/${path}`);
    // With multipathing, the device of an NVMe disk is a subsystem with links to its controllers.
    const controllers = await readdir(`${root}/${id}/device`).catch(() => []);
    const transports = await Promise.all(
      [".", ...controllers.filter((name) => /^nvme\d+$/.test(name))]
        .map((name) => read(`device/${name}/transport`)),
    );
    const isRemote = spec.transport === "iscsi" ||
      transports.some((one) => /^(tcp|rdma)$/.test(one));
    if (isRemote || spec.size === 0 || await read("hidden") === "1") continue;
    disks.push({
      ...spec,
      id,
      name: await read("device/name"),
      modalias: await read("device/modalias"),
      uuid: await read("uuid"),
      io_size: Number(await read("queue/optimal_io_size")) || SECTOR_BYTES,
      sector_size: Number(await read("queue/logical_block_size")),
      sub_system: "/sys/class/block",
    });
  }
  return disks;
}

type Install = NonNullable<MachineSection["install"]>;

/** Returns whether a disk has all the properties that `machine.install.diskSelector` asks for. */
function isSelected({ diskSelector = {} }: Install, disk: SelectableDisk): boolean {
  const { size, type, busPath, match, ...patterns } = diskSelector;
  const types: Readonly<Record<string, boolean>> = {
    ssd: !disk.rotational,
    hdd: disk.rotational,
    nvme: disk.transport === "nvme",
    sd: disk.transport === "mmc",
  };
  return !disk.readonly && (!type || types[type] === true) &&
    (!match || matchesDisk(match, disk, false)) &&
    (!size || parseSizeCondition(size)?.(disk.size) === true) &&
    Object.entries({ ...patterns, bus_path: busPath }).every(([key, pattern]) =>
      !pattern || matchesGlob(pattern, Reflect.get(disk, key))
    );
}

/** Returns `machine.install` with the disk that its selector finds first, or why there is none. */
export async function selectInstallDisk(
  install: Install | undefined,
  list: () => Promise<readonly SelectableDisk[]> = selectableDisks,
): Promise<{ readonly install?: Install | undefined; readonly fault?: string }> {
  if (!install || !hasDiskSelector(install)) return { install };
  const disks = await list();
  const disk = disks.find((one) => isSelected(install, one));
  if (disk) return { install: { ...install, disk: disk.dev_path } };
  const present = disks.map(({ dev_path, pretty_size }) => `${dev_path} (${pretty_size})`);
  return {
    fault: "Cannot install: no disk matches machine.install.diskSelector; this machine has " +
      `${present.join(", ") || "no disks"}; see "talosctl get disks" for details`,
  };
}

/** Like `selectInstallDisk()`, and replaces a link in /dev/disk with the device that it names. */
export async function resolveInstallDisk(
  wanted: Install | undefined,
  facts: () => Promise<readonly DeviceFacts[]>,
): ReturnType<typeof selectInstallDisk> {
  const selected = await selectInstallDisk(wanted);
  const { install } = selected;
  if (!install?.disk) return selected;
  return { install: { ...install, disk: await devicePath(install.disk, facts) } };
}
