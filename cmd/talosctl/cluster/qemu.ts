import { join } from "node:path";
import { type ArchName, ARCHS } from "$lib/arch/mod.ts";
import { defaultArguments } from "$lib/cmdline/mod.ts";
import type { NodeState } from "./state.ts";
import {
  cardOptions,
  type ClusterNetwork,
  hostAliasArguments,
  NODE_PORTS,
  userNetwork,
} from "./network.ts";
import { bootFile, switchArguments } from "./switch.ts";
import { type UserDisk, userDiskFile } from "./disks.ts";
import { type Firmware, HARDWARE } from "./hardware.ts";

/** Accelerator of QEMU. `tcg` is emulation. */
export type Accelerator = "kvm" | "hvf" | "tcg";

/**
 * Returns QEMU's options for emulation. The code that it translates while Kubernetes starts needs 2
 * GB. With the default of 1 GB it discards everything in between and translates it again, which
 * takes half a minute.
 *
 * @param hostBytes memory of this host; below 16 GB the default is used
 */
export function emulation(hostBytes = Deno.systemMemoryInfo().total): string {
  return `tcg,thread=multi${hostBytes < 16e9 ? "" : ",tb-size=2047"}`;
}

export type QemuBoot =
  | {
    readonly kind: "kernel";
    readonly kernel: string;
    readonly initrd: string;
    readonly cmdline: string;
  }
  | { readonly kind: "iso"; readonly path: string }
  /** `image` is copied to the machine's disk. */
  | { readonly kind: "disk"; readonly image: string }
  /** `script` is the URL of a script for iPXE. */
  | { readonly kind: "pxe"; readonly script: string };

export interface QemuSpec {
  readonly node: NodeState;
  readonly arch: ArchName;
  readonly accelerator: Accelerator;
  /** Directory of the node's files: disk, console log, sockets. */
  readonly directory: string;
  readonly boot: QemuBoot;
  /** UEFI, whose variables are copied to the node's directory. Default: a BIOS, if on amd64. */
  readonly firmware?: Firmware;
  /** Disk image that the system disk starts as a copy of. Default: it is blank. */
  readonly diskTemplate?: string;
  /** Whether STATE has a disk of its own instead of a partition on the system disk. */
  readonly stateDisk: boolean;
  /** Additional disks, in the order in which the node sees them. */
  readonly userDisks: readonly UserDisk[];
  readonly network: ClusterNetwork;
  /** Directory of the switch that the machine is connected to; undefined for a single machine. */
  readonly switchDirectory?: string;
}

export const NODE_FILES = {
  console: "console.log",
  disk: "disk.raw",
  state: "state.raw",
  variables: "variables.fd",
  monitor: "monitor.sock",
  pid: "qemu.pid",
  machine: "machine.cfg",
  config: "config.yaml",
  /** The command line, for restarts. Exists once the machine has been started. */
  command: "command.json",
  /** The settings of a machine that has not been started yet. */
  plan: "plan.json",
} as const;

/**
 * Returns the kernel command line of a node. `config` is the URL of its configuration, if there is
 * one.
 */
export function nodeCmdline(
  arch: ArchName,
  { config, more = [] }: { readonly config?: string; readonly more?: readonly string[] },
): string {
  const own = defaultArguments({
    platform: "metal",
    consoles: [ARCHS[arch].console],
    ...(config === undefined ? {} : { config }),
  });
  return [...own, ...more].join(" ");
}

/** Returns the command line of QEMU. QEMU daemonizes once the machine is set up. */
export function qemuArguments(spec: QemuSpec): string[] {
  const { node, directory } = spec;
  const file = (name: keyof typeof NODE_FILES): string =>
    escapeCommas(join(directory, NODE_FILES[name]));
  return [
    ...["-name", escapeCommas(node.name)],
    ...["-readconfig", join(directory, NODE_FILES.machine)],
    ...["-nodefaults", "-no-user-config", "-display", "none"],
    ...cpuArguments(spec),
    ...["-smp", String(node.cpus)],
    ...["-m", String(Math.round(node.memoryBytes / 2 ** 20))],
    ...firmwareArguments(spec, file("variables")),
    // Boot from the disk once it is bootable.
    ...disk("disk", file("disk"), spec.boot.kind === "kernel" ? "" : ",bootindex=1"),
    // The node recognizes this disk by its serial number and formats it.
    ...(spec.stateDisk ? disk("state", file("state"), ",serial=STATE") : []),
    ...spec.userDisks.flatMap((_, index) =>
      // Without a serial number, the node would use the disk for /var.
      disk(
        `user-${index + 1}`,
        escapeCommas(join(directory, userDiskFile(index))),
        `,serial=user-${index + 1}`,
      )
    ),
    ...(spec.boot.kind === "iso" ? cd(spec.arch, spec.boot.path) : []),
    ...["-uuid", node.uuid],
    ...["-smbios", `type=1,sku=${hostAliasArguments(spec.network)}`],
    ...networkArguments(spec),
    ...["-device", "virtio-rng-pci"],
    ...["-device", "i6300esb"],
    ...["-chardev", `file,id=console,path=${file("console")},append=on`],
    ...["-serial", "chardev:console"],
    ...["-qmp", `unix:${file("monitor")},server=on,wait=off`],
    ...["-pidfile", join(directory, NODE_FILES.pid)],
    "-daemonize",
  ];
}

/**
 * Returns the part of the machine's settings that belongs in a file with mode 0600. All users of
 * the host can read the arguments of a process, and the kernel command line has the secret URL of
 * the configuration.
 */
export function machineFile(
  { arch, boot, network }: Pick<QemuSpec, "arch" | "boot" | "network">,
): string {
  // Without firmware, an arm64 machine has no SMBIOS.
  const aliases = arch === "arm64" ? ` ${hostAliasArguments(network)}` : "";
  const quoted = (text: string): string =>
    `"${text.replaceAll("\\", "\\\\").replaceAll('"', '\\"')}"`;
  return [
    "[machine]",
    ...Object.entries(HARDWARE[arch].machine).map(([key, value]) => `  ${key} = ${quoted(value)}`),
    ...boot.kind !== "kernel" ? [] : [
      `  kernel = ${quoted(boot.kernel)}`,
      `  initrd = ${quoted(boot.initrd)}`,
      `  append = ${quoted(boot.cmdline + aliases)}`,
    ],
    "",
  ].join("\n");
}

function firmwareArguments({ firmware }: QemuSpec, variables: string): string[] {
  if (firmware === undefined) return [];
  const flash = "if=pflash,format=raw";
  return [
    ...["-drive", `${flash},unit=0,readonly=on,file=${escapeCommas(firmware.code)}`],
    ...["-drive", `${flash},unit=1,file=${variables}`],
  ];
}

function networkArguments(spec: QemuSpec): string[] {
  const bootIndex = spec.boot.kind === "pxe" ? ",bootindex=2" : "";
  const { switchDirectory, network, node } = spec;
  if (switchDirectory === undefined) return singleMachineNetwork(spec, bootIndex);
  return switchArguments(switchDirectory, network, node, bootIndex);
}

/** Returns the network arguments of a single machine. */
function singleMachineNetwork({ node, network, boot }: QemuSpec, bootIndex: string): string[] {
  const forwards = NODE_PORTS.map((port) => `hostfwd=tcp:${node.address}:${port}-:${port}`);
  const script = boot.kind === "pxe" ? boot.script : undefined;
  return [
    ...["-netdev", userNetwork("net", network, [...forwards, ...bootFile(script)])],
    ...["-device", `virtio-net-pci,netdev=net${cardOptions(network)}${bootIndex}`],
  ];
}

export function cpuArguments(
  { accelerator, arch }: Pick<QemuSpec, "accelerator" | "arch">,
): string[] {
  if (accelerator !== "tcg") return ["-accel", accelerator, "-cpu", "host"];
  return ["-accel", emulation(), "-cpu", HARDWARE[arch].emulatedCpu];
}

function disk(id: string, file: string, more = ""): string[] {
  // The machine does not survive a crash of the host, so flushing its disk would have no benefit.
  const drive = `if=none,id=${id},format=raw,file=${file},discard=unmap,cache=unsafe`;
  return ["-drive", drive, "-device", `virtio-blk-pci,drive=${id}${more}`];
}

function cd(arch: ArchName, path: string): string[] {
  const drive = `if=none,id=cd,format=raw,media=cdrom,readonly=on,file=${escapeCommas(path)}`;
  return ["-drive", drive, ...HARDWARE[arch].cdDrive(0, "drive=cd,bootindex=2")];
}

/** Escapes commas for the options of QEMU. */
function escapeCommas(value: string): string {
  return value.replaceAll(",", ",,");
}

const LONG_PATH = "the cluster's state directory path is too long: choose a shorter --name, " +
  "or a shorter directory with --state, such as --state /var/tmp/clusters";
/** Maximum length of the path of a UNIX socket in bytes, on macOS. Linux allows four more. */
const MAX_SOCKET_PATH = 103;

/** @throws {Error} if the path of a UNIX socket is too long; the message says what to do */
export function checkSocketPath(path: string, os = Deno.build.os): void {
  const limit = os === "linux" ? MAX_SOCKET_PATH + 4 : MAX_SOCKET_PATH;
  if (new TextEncoder().encode(path).length <= limit) return;
  throw new Error(`Cannot create the socket "${path}": ${LONG_PATH}`);
}

/** Explains an error message of QEMU to the user in one sentence. */
export function qemuFault(stderr: string): string {
  if (/Could not set up host forwarding/i.test(stderr)) {
    const [, where] = /rule '?tcp:([\d.]+:\d+)/.exec(stderr) ?? [];
    const port = where === undefined ? `${NODE_PORTS.join(" or ")}` : where;
    return `port ${port} is in use; stop the process that is using it and create the cluster again`;
  }
  if (/Cannot allocate memory|cannot set up guest memory/i.test(stderr)) {
    return "the host does not have enough free memory: lower --memory or close other programs";
  }
  if (/No space left/i.test(stderr)) return "the disk is full: free some space and try again";
  // The switch needs this kind of network. The text depends on the version.
  if (/parameter.*'stream'|expects a netdev backend type/i.test(stderr)) {
    return "this QEMU version cannot connect VMs to each other: install QEMU 7.2 or later, " +
      "or create a single-node cluster";
  }
  if (/UNIX socket path .* is too long/i.test(stderr)) return LONG_PATH;
  return stderr.trim().split("\n").at(-1) || "QEMU failed without an error message";
}
