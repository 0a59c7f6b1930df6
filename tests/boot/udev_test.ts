/** Compares the links in /dev/disk and the udev database with Debian's udev, on the same disks. */
// @size long
import assert from "node:assert/strict";
import { basename, join } from "node:path";
import { lacksProgram } from "$ffi/testing.ts";
import { applyPatch, parsePatch } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { bootTest, lacksModules } from "../support/boot_test_case.ts";
import { bootDebianUdev } from "../support/debian_udev.ts";
import { BOOTED } from "../support/disk_node.ts";
import { blankDisk, makeStateDisk } from "../support/disks.ts";
import { createDisks, deviceOption, DISKS, sizeOf } from "../support/emulated_disks.ts";
import { BOOT_MS, type Node, startNode, textOf, until } from "../support/node.ts";
import type { Vm } from "../support/vm.ts";

/** The properties that Rook, ceph-volume and lsblk read. */
const PROPERTIES = new RegExp(
  "^(ID_(BUS|TYPE|PATH|VENDOR|MODEL|MODEL_ENC|REVISION|SERIAL|SERIAL_SHORT|SCSI_SERIAL" +
    "|WWN|WWN_WITH_EXTENSION|FS_(TYPE|USAGE|VERSION|(UUID|LABEL)(_ENC)?)" +
    "|PART_TABLE_(TYPE|UUID)|PART_ENTRY_(SCHEME|NAME|TYPE|UUID|NUMBER|FLAGS))" +
    "|DM_(NAME|UUID|VG_NAME|LV_NAME|LV_LAYER))=.",
);

/**
 * The remaining differences. They match lines of the form `<device>: only udev has <fact>` or
 * `<device>: only we have <fact>`. Each must occur, so that the list stays current.
 */
const DIFFERENCES: readonly { readonly reason: string; readonly lines: RegExp }[] = [
  {
    reason: "Linux reads no IDs from a SCSI-2 disk or QEMU's CD-ROM (BLIST_SKIP_VPD_PAGES), and " +
      "PID 1 sends no SCSI commands itself",
    lines: /^scsi-(2|cd): only udev has (ID_SERIAL|(S:)?disk\/by-id\/)/,
  },
  {
    reason: "we replace a slash in a serial number, so that a disk cannot choose a directory",
    lines: /^virtio-slash: only (udev has|we have) (S:)?disk\/by-id\/virtio-a[/_]b$/,
  },
  {
    reason: "we never read device mapper devices: that hangs while one is suspended, and " +
      "makes it busy when a storage driver wants to remove it",
    lines: /^my--group-data: only udev has (ID_FS_|(S:)?disk\/by-(uuid|label)\/)/,
  },
  {
    reason: "whatever activates a volume creates /dev/mapper/NAME and /dev/GROUP/NAME",
    lines: /^my--group-data: only udev has S:(mapper\/my--group-data|my-group\/data)$/,
  },
  {
    reason: "Debian's rules have no by-diskseq link for device mapper devices; it does no harm",
    lines: /^my--group-data: only we have (S:)?disk\/by-diskseq\/N$/,
  },
  {
    reason: "/dev/cdrom is just another name for /dev/sr0",
    lines: /-cd: only udev has S:cdrom$/,
  },
  {
    reason: "filesystem versions only fill the FSVER column of lsblk",
    lines: /: only udev has ID_FS_VERSION=/,
  },
  {
    reason: "we don't follow the chain of logical MBR partitions; their links don't depend on it",
    lines: /^virtio-no-serial#5: only udev has ID_PART_ENTRY_TYPE=/,
  },
];

/** Names a disk the way Proxmox users do. */
const PATCH = `
machine:
  disks:
    - device: /dev/disk/by-id/scsi-0QEMU_QEMU_HARDDISK_drive-scsi2
      partitions: [{ mountpoint: /var/mnt/proxmox }]
`;

/** The state of a machine's block devices. */
interface Snapshot {
  /** The content of /proc/partitions. */
  readonly partitions: string;
  /** The target of each link in /dev/disk. */
  readonly links: Record<string, string>;
  /** The content of each file in /run/udev/data. */
  readonly database: Record<string, string>;
}

/**
 * Returns a name for a device that is the same on both machines, such as `usb` or `usb#2`.
 * Undefined for the node's own devices.
 */
function labelOf(name: string, sizeBytes: number, entry: string, known: Map<string, string>) {
  if (name.startsWith("dm-")) return /^E:DM_NAME=(my--group-.*)/m.exec(entry)?.[1];
  const [, disk = "", partition] = /^([sv]d[a-z]+|.*\d(?=p))p?(\d+)$/.exec(name) ?? [];
  if (partition) return known.has(disk) ? `${known.get(disk)}#${partition}` : undefined;
  return DISKS.find((one) => sizeOf(one) === sizeBytes)?.id;
}

/** Returns one line for each link and property, starting with the device's label. */
function factsOf({ partitions, links, database }: Snapshot): Set<string> {
  const rows = [...partitions.matchAll(/^ *(\d+) +(\d+) +(\d+) (\S+)$/gm)];
  const labels = new Map<string, string>();
  const facts = new Set<string>();
  const claims = Object.values(database).flatMap((entry) => entry.match(/(?<=^S:).*/gm) ?? []);
  for (const [, major, minor, kibibytes, name = ""] of rows) {
    const entry = database[`b${major}:${minor}`] ?? "";
    const label = labelOf(name, Number(kibibytes) * 1024, entry, labels);
    if (!label) continue;
    labels.set(name, label);
    const recorded: string[] = entry.match(/(?<=^S:).*/gm) ?? [];
    // udev gives a link with several claims to whichever device it happens to process last.
    const isShared = (link: string) =>
      recorded.includes(link) && claims.indexOf(link) !== claims.lastIndexOf(link);
    const own = Object.keys(links)
      .filter((link) => basename(links[link]!) === name || isShared(link));
    const properties = entry.match(/(?<=^E:).*/gm)?.filter((line) => PROPERTIES.test(line)) ?? [];
    for (const fact of [...own, ...recorded.map((link) => `S:${link}`), ...properties]) {
      facts.add(`${label}: ${fact.replace(/by-diskseq\/\d+/, "by-diskseq/N")}`);
    }
  }
  const present = rows.map((row) => row[4]);
  for (const [link, target] of Object.entries(links)) {
    if (!present.includes(basename(target))) facts.add(`no device: ${link}`);
  }
  return facts;
}

function differences(udev: Snapshot, ours: Snapshot): string[] {
  const only = (who: string, a: Snapshot, b: Snapshot) =>
    [...factsOf(a).difference(factsOf(b))].map((fact) => fact.replace(": ", `: only ${who} `));
  return [...only("udev has", udev, ours), ...only("we have", ours, udev)].sort();
}

const isListed = (line: string) => DIFFERENCES.some(({ lines }) => lines.test(line));

/** Attaches and detaches the disks with `hotplug`. */
async function hotplug(vm: Vm): Promise<void> {
  for (const disk of DISKS.filter(({ hotplug }) => hotplug)) {
    const command = disk.hotplug === "add"
      ? `device_add ${deviceOption(disk)}`
      : `device_del device-${disk.id}`;
    assert.equal(await vm.monitor("human-monitor-command", { "command-line": command }), "");
  }
}

/** Returns shell commands that wait until the kernel has all disks except the `absent` ones. */
function waitForDisks(absent: "add" | "remove"): string {
  return DISKS.map((disk) => {
    const loop = disk.hotplug === absent ? "while" : "until";
    const isPresent = `grep -q ' ${sizeOf(disk) / 1024} ' /proc/partitions`;
    return `${loop} ${isPresent}; do echo "waiting for ${disk.id}"; sleep 2; done`;
  }).join("\n");
}

/** Also creates the logical volume that the node activates when it boots. */
const DEBIAN_SCRIPT = `
snapshot() {
  sleep 2
  udevadm settle
  echo "begin $1"
  cat /proc/partitions
  (cd /dev && find disk -type l -print0 | xargs -0 stat -c 'link %N')
  (cd /run/udev/data && grep '^[SE]:' b*)
  echo "end $1"
}
${waitForDisks("add")}
modprobe dm_mod
udevadm settle
lvm vgcreate --physicalextentsize 1m my-group /dev/disk/by-id/virtio-lvm
lvm lvcreate --size 1m --name data my-group
mkswap -L inside /dev/my-group/data
snapshot boot
${waitForDisks("remove")}
snapshot hotplug
exec sleep 1000
`;

async function readDebian(vm: Vm, name: string): Promise<Snapshot> {
  const [output] = await vm.until(new RegExp(`begin ${name}[^]*end ${name}`), 300_000);
  const text = output.replaceAll("\r", "");
  const database: Record<string, string> = {};
  for (const [, file = "", line] of text.matchAll(/^(b\d+:\d+):(.*)$/gm)) {
    database[file] = `${database[file] ?? ""}${line}\n`;
  }
  const links = text.matchAll(/^link '(.*)' -> '(.*)'$/gm).map(([, link, to]) => [link, to]);
  return { partitions: text, links: Object.fromEntries(links), database };
}

async function readNode({ machine }: Node): Promise<Snapshot> {
  const read = (path: string) => textOf(machine.read({ path }));
  const links: Record<string, string> = {};
  for await (const { name, link } of machine.list({ root: "/dev/disk", recurse: true })) {
    if (link) links[name.replace("/dev/", "")] = link;
  }
  const database: Record<string, string> = {};
  for await (const { name, isDir } of machine.list({ root: "/run/udev/data" })) {
    if (!isDir) database[basename(name)] = await read(name);
  }
  return { partitions: await read("/proc/partitions"), links, database };
}

/** Waits until only listed differences remain, and returns them. */
async function assertLikeUdev(node: Node, udev: Snapshot): Promise<string[]> {
  let found: string[] = [];
  await until(
    async () => {
      found = differences(udev, await readNode(node));
      assert.equal(found.filter((line) => !isListed(line)).join("\n"), "");
    },
    60_000,
    node.vm,
    3_000,
  );
  return found;
}

const PROGRAMS = ["cpio", "cryptsetup", "genisoimage", "mke2fs", "mkfs.vfat", "mkfs.xfs", "sgdisk"];

bootTest("disks get the same links and properties as with Debian's udev", async () => {
  await using directory = await tempDir();
  const at = (name: string) => join(directory.path, name);
  await makeStateDisk(at("state.img"));
  for (const name of ["var.img", "user.img"]) await blankDisk(at(name), 512 << 20);
  const hardware = {
    disks: [
      { path: at("state.img"), serial: "STATE" },
      { path: at("var.img"), serial: "EPHEMERAL" },
    ],
    args: [
      ...await createDisks(directory.path),
      ...["-drive", `file=${at("user.img")},format=raw,if=none,id=drive-scsi2,cache=unsafe`],
      ...["-device", "scsi-hd,bus=scsi.0,scsi-id=0,lun=2,drive=drive-scsi2"],
    ],
  };

  await using debian = await bootDebianUdev(DEBIAN_SCRIPT, {
    ...hardware,
    directory: directory.path,
  });
  const atBoot = await readDebian(debian, "boot");
  await hotplug(debian);
  const afterHotplug = await readDebian(debian, "hotplug");
  await debian[Symbol.asyncDispose]();
  const seen = [...factsOf(atBoot), ...factsOf(afterHotplug)];
  for (const id of [...DISKS.map(({ id }) => id), "usb#2", "my--group-data"]) {
    assert.ok(seen.some((fact) => fact.startsWith(`${id}: disk/`)), `udev has no link for ${id}`);
  }

  await using node = await startNode({
    ...hardware,
    config: (yaml) => applyPatch(yaml, parsePatch(PATCH)),
  });
  await node.vm.until(BOOTED, BOOT_MS);
  await node.ready();
  const found = await assertLikeUdev(node, atBoot);
  await hotplug(node.vm);
  await assertLikeUdev(node, afterHotplug);
  for (const root of ["/dev/mapper", "/dev/my-group"]) {
    const files = await Array.fromAsync(node.machine.list({ root }));
    assert.ok(files.some(({ name }) => name.endsWith("data")), `no logical volume in ${root}`);
  }
  const mounts = await textOf(node.machine.read({ path: "/proc/mounts" }));
  assert.match(mounts, /^\/dev\/sd\w+ \/var\/mnt\/proxmox /m);
  for (const { reason, lines } of DIFFERENCES) {
    assert.ok(found.some((line) => lines.test(line)), `no longer a difference: ${reason}`);
  }
}, { size: "long", unless: lacksModules() ?? lacksProgram(...PROGRAMS) });
