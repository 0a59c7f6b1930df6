/** A disk's names in /dev/disk/by-path, which describe how it is attached. */
import { basename, dirname } from "node:path/posix";
import type { Sysfs } from "./sysfs.ts";

/** The subsystems that add `<subsystem>-<device>` to a name. */
const BUSES = ["pci", "platform", "amba", "acpi", "xen"];

/** Returns the parts of a name for the buses above a disk, such as `pci-0000:00:02.0`. */
async function busParts(sys: Sysfs, disk: string): Promise<string[]> {
  const parts: string[] = [];
  let previous = "";
  for (let path = dirname(disk); path.startsWith("/sys/devices/"); path = dirname(path)) {
    const subsystem = basename(await sys.realPath(`${path}/subsystem`));
    const name = basename(path);
    // Bridges and hubs don't count: only the innermost device of each bus does.
    if (subsystem === previous) continue;
    if (BUSES.includes(subsystem)) parts.unshift(`${subsystem}-${name}`);
    if (subsystem === "usb") parts.unshift(name.replace(/^\d+-/, "usb-0:"));
    previous = subsystem;
  }
  return parts;
}

/** Matches the directory of a SCSI disk. */
const SCSI =
  /^(?<controller>.*)\/host\d+\/.*\/(?<host>\d+):(?<bus>\d+):(?<target>\d+):(?<lun>\d+)\/block\//;

type ScsiDisk = Readonly<Record<"controller" | "host" | "bus" | "target" | "lun", string>>;

function scsiDisk(disk: string): ScsiDisk | undefined {
  return SCSI.exec(disk)?.groups as ScsiDisk | undefined;
}

/** udev writes a LUN above 255 as the eight bytes of its SCSI address. */
function lunName(disk: ScsiDisk): string {
  const lun = Number(disk.lun);
  const word = (value: number) => value.toString(16).padStart(4, "0");
  return lun < 256 ? `lun-${lun}` : `lun-0x${word(lun & 0xffff)}${word(lun >>> 16)}00000000`;
}

/** Returns the last parts of a SCSI disk's names. `groups` are those that its pattern matched. */
type Transport = (sys: Sysfs, disk: ScsiDisk, groups: string[]) => Promise<string[]> | string[];

/** The SCSI transports by a part of the disk's directory. The first match counts. */
const TRANSPORTS: readonly (readonly [RegExp, Transport])[] = [
  [/\/rport-[^/]+\/(target[^/]+)/, fibreChannel],
  [/\/([^/]+)\/(port-[^/]+)\/(end_device-[^/]+)/, sas],
  [/\/session(\d+)\//, iscsi],
  [/\/(ata\d+)\//, ata],
  [/\/VMBUS[^/]*\/([0-9a-f-]{36})\/host/, hyperV],
];

async function fibreChannel(sys: Sysfs, disk: ScsiDisk, [target]: string[]) {
  return [`fc-${await sys.text(`/sys/class/fc_transport/${target}/port_name`)}-${lunName(disk)}`];
}

async function sas(sys: Sysfs, disk: ScsiDisk, [parent = "", port, device = ""]: string[]) {
  const read = (name: string, file: string) => sys.text(`/sys/class/sas_device/${name}/${file}`);
  const isWidePort = await sys.text(`/sys/class/sas_port/${port}/num_phys`) !== "1";
  if (isWidePort) return [`sas-${await read(device, "sas_address")}-${lunName(disk)}`];
  const expander = await read(parent, "sas_address");
  const phy = `phy${await read(device, "phy_identifier")}-${lunName(disk)}`;
  return [expander ? `sas-exp${expander}-${phy}` : `sas-${phy}`];
}

async function iscsi(sys: Sysfs, disk: ScsiDisk, [session]: string[]) {
  const connection = `/sys/class/iscsi_connection/connection${session}:0`;
  const target = await sys.text(`/sys/class/iscsi_session/session${session}/targetname`);
  const address = await sys.text(`${connection}/persistent_address`);
  const port = await sys.text(`${connection}/persistent_port`);
  // The server chooses the name of its target, so check it before it becomes a path.
  const isName = [target, address, port].every((part) => /^[\w.:-]+$/.test(part));
  return isName ? [`ip-${address}:${port}-iscsi-${target}-${lunName(disk)}`] : [];
}

async function ata(sys: Sysfs, { bus, target }: ScsiDisk, [name]: string[]) {
  const port = await sys.text(`/sys/class/ata_port/${name}/port_no`);
  return [`ata-${port}.${bus === "0" ? target : `${bus}.0`}`, `ata-${port}`];
}

function hyperV(_: Sysfs, disk: ScsiDisk, [guid = ""]: string[]) {
  return [`vmbus-${guid.replaceAll("-", "")}-${lunName(disk)}`];
}

/** Host numbers depend on the order of detection, so a controller's first host counts as 0. */
async function plainScsi(sys: Sysfs, { controller, host, bus, target, lun }: ScsiDisk) {
  const hosts = (await sys.list(controller)).flatMap((name) => /(?<=^host)\d+$/.exec(name) ?? []);
  const first = Math.min(...[host, ...hosts].map(Number));
  return [`scsi-${Number(host) - first}:${bus}:${target}:${lun}`];
}

/** Returns the names of the disk with this directory below /sys/devices, the current one first. */
export async function diskPaths(sys: Sysfs, disk: string): Promise<string[]> {
  // A multipath NVMe namespace is a virtual device. udev takes the controller with its number.
  const nvme = /\/nvme-subsystem\/.*\/(nvme\d+)n\d+$/.exec(disk)?.[1];
  const buses = await busParts(sys, nvme ? await sys.realPath(`/sys/class/nvme/${nvme}`) : disk);
  const name = basename(disk);
  const base = buses.join("-");
  const scsi = scsiDisk(disk);
  if (scsi) {
    const [pattern, transport = plainScsi] = TRANSPORTS.find(([one]) => one.test(disk)) ?? [];
    const ends = await transport(sys, scsi, pattern?.exec(disk)?.slice(1) ?? []);
    return base || transport === iscsi ? ends.map((end) => [...buses, end].join("-")) : [];
  }
  if (base === "") return [];
  if (name.startsWith("nvme")) return [`${base}-nvme-${await sys.text(`${disk}/nsid`)}`];
  if (name.startsWith("vd")) return base.startsWith("pci-") ? [base, `virtio-${base}`] : [base];
  // Other disks, such as SD cards, only have a name if their controller is built into the board.
  if (!buses.some((part) => /^(platform|amba)-/.test(part))) return [];
  return [[base, ...name.match(/boot\d$/) ?? []].join("-")];
}
