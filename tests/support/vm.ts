/**
 * A virtual machine for boot tests: QEMU, with its console output and its monitor. Only
 * ends processes that it started.
 *
 * @module
 */
import { join } from "node:path";
import { type Arch, HOST_ARCH } from "$lib/arch/mod.ts";
import {
  type Firmware,
  HARDWARE,
  machineOption,
  qemuProgram,
} from "../../cmd/talosctl/cluster/hardware.ts";
import { cpuArguments, emulation } from "../../cmd/talosctl/cluster/qemu.ts";
import { monitorCommand } from "../../cmd/talosctl/cluster/saved_machine.ts";

/** A disk with a serial number, which tells the node which volume it is for. */
export interface VirtualDisk {
  readonly path: string;
  readonly serial?: string;
  /** Set to free the blocks of the file that the node discards. */
  readonly discards?: true;
}

export interface VmOptions {
  /** Directory for the console log and the monitor socket. The caller removes it. */
  readonly directory: string;
  /** Default: that of this host. */
  readonly arch?: Arch;
  readonly kernel: string;
  readonly initrd: string;
  readonly cmdline: string;
  /** Boots from the disks instead of the kernel above. */
  readonly firmware?: VmFirmware;
  /** URL of a script for iPXE in the network card, which is booted instead of the kernel above. */
  readonly netboot?: string;
  /** CD images. With `firmware`, the first one is booted if no disk is bootable. */
  readonly cds?: readonly string[];
  readonly memoryMib?: number;
  readonly cpus?: number;
  /**
   * Makes each instruction take 1 ns on the machine's clock (`-icount` in qemu(1)). A process is
   * then charged about the CPU time that it needs on hardware. The machine has one CPU, and its
   * clock falls behind while it is busy.
   */
  readonly countsInstructions?: boolean;
  /** Ports to forward in QEMU's user-mode network, from a host address and port to a guest port. */
  readonly forwards?: readonly { address: string; port: number; guestPort: number }[];
  /** The addresses of that network, as options of QEMU. Default: 10.0.2.0/24. */
  readonly network?: Readonly<Record<"net" | "host" | "dns" | "dhcpstart", string>>;
  /** Raw disk images, in the order /dev/vda, /dev/vdb, … */
  readonly disks?: readonly (string | VirtualDisk)[];
  /** Arguments that connect the machine to the user-mode network `net0`. Default: one adapter. */
  readonly adapters?: readonly string[];
  /** Additional arguments for QEMU. */
  readonly args?: readonly string[];
  /** A command that executes QEMU, such as `nsenter`. */
  readonly wrapper?: readonly string[];
}

/** UEFI with the file for its variables, a BIOS, or a program such as U-Boot. */
export type VmFirmware = Firmware | "bios" | { readonly rom: string };

/**
 * CPUs of a machine. The test runner sets this to 1 if it runs several machines at the same time.
 */
const CPUS = Number(Deno.env.get("TEST_MACHINE_CPUS") ?? 2);
/** The test runner sets this for the machine of a quick run. All other machines are emulated. */
const ACCELERATOR = Deno.env.get("TEST_ACCELERATOR") === "kvm" ? "kvm" : "tcg";
/** Interval of reading the console. */
const POLL_MS = 100;

/** A running virtual machine. */
export class Vm implements AsyncDisposable {
  readonly directory: string;
  readonly #process: Deno.ChildProcess;
  readonly ended: Promise<Deno.CommandStatus>;
  /** Whether QEMU has exited. */
  exited = false;

  private constructor(directory: string, process: Deno.ChildProcess) {
    this.directory = directory;
    this.#process = process;
    this.ended = process.status.finally(() => this.exited = true);
  }

  /** Starts QEMU. It runs until the machine powers off or is disposed. */
  static start(options: VmOptions): Vm {
    const { directory, forwards = [], disks = [], cds = [], netboot } = options;
    const arch = (options.arch ?? HOST_ARCH).name;
    const network = forwards
      .map(({ address, port, guestPort }) => `,hostfwd=tcp:${address}:${port}-:${guestPort}`)
      .concat(netboot === undefined ? [] : [`,bootfile=${netboot}`])
      .concat(Object.entries(options.network ?? {}).map(([key, value]) => `,${key}=${value}`))
      .join("");
    // QEMU reserves boot index 0 for a kernel passed with -kernel.
    const firstCd = 1 + disks.length;
    const card = netboot === undefined ? "" : `,bootindex=${firstCd + cds.length}`;
    const args = [
      ...["-nodefaults", "-no-user-config", "-display", "none", "-machine", machineOption(arch)],
      ...processorArguments(options),
      ...["-m", String(options.memoryMib ?? 1024)],
      ...startArguments(options),
      ...["-chardev", `file,id=console,path=${join(directory, "console.log")},append=on`],
      ...["-serial", "chardev:console"],
      ...["-qmp", `unix:${join(directory, "qmp.sock")},server=on,wait=off`],
      ...["-netdev", `user,id=net0${network}`],
      ...options.adapters ?? ["-device", `virtio-net-pci,netdev=net0${card}`],
      ...["-device", "virtio-rng-pci", "-device", "i6300esb", "-action", "watchdog=reset"],
      ...disks.flatMap((disk, i) => {
        const { path, serial, discards }: VirtualDisk = typeof disk === "string"
          ? { path: disk }
          : disk;
        const discard = discards ? ",discard=unmap" : "";
        const number = serial === undefined ? "" : `,serial=${serial}`;
        return [
          "-drive",
          // Data that the guest has written is in the host's page cache. Only a crash of the host
          // would lose it.
          `file=${path},format=raw,if=none,id=disk${i},cache=unsafe${discard}`,
          "-device",
          `virtio-blk-pci,drive=disk${i},bootindex=${1 + i}${number}`,
        ];
      }),
      ...cds.flatMap((path, i) => [
        ...["-drive", `file=${path},format=raw,if=none,id=cd${i},media=cdrom,readonly=on`],
        ...HARDWARE[arch].cdDrive(i, `drive=cd${i},bootindex=${firstCd + i}`),
      ]),
      ...options.args ?? [],
    ];
    // The machine must not outlive a test that is killed.
    const guard = Deno.build.os === "linux" ? ["setpriv", "--pdeathsig", "KILL"] : [];
    const command = [...options.wrapper ?? [], ...guard, qemuProgram(arch), ...args];
    const process = new Deno.Command(command[0]!, {
      args: command.slice(1),
      stdin: "null",
      stdout: "null",
      stderr: "inherit",
    }).spawn();
    return new Vm(directory, process);
  }

  get pid(): number {
    return this.#process.pid;
  }

  /** Returns the console output so far. */
  async console(): Promise<string> {
    const bytes = await Deno.readFile(join(this.directory, "console.log")).catch(() => undefined);
    return new TextDecoder().decode(bytes);
  }

  /** Waits until the console output after offset `from` matches `pattern`. */
  async until(pattern: RegExp, timeoutMs: number, from = 0): Promise<RegExpExecArray> {
    const deadline = performance.now() + timeoutMs;
    for (;;) {
      const { exited } = this;
      const text = (await this.console()).slice(from);
      const match = pattern.exec(text);
      if (match) return match;
      if (exited || performance.now() > deadline) {
        const tail = text.split("\n").slice(-30).join("\n");
        const when = exited ? "before QEMU ended" : `after ${timeoutMs} ms`;
        throw new Error(`Cannot see ${pattern} on the console ${when}:\n${tail}`);
      }
      await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    }
  }

  /** Socket of QEMU's monitor. */
  get monitorPath(): string {
    return join(this.directory, "qmp.sock");
  }

  /** Sends a command such as `system_powerdown` to the monitor and returns its result. */
  async monitor(command: string, args: Record<string, unknown> = {}): Promise<unknown> {
    return await monitorCommand(this.monitorPath, command, args);
  }

  /**
   * Waits until the machine has powered off. Kills it after `timeoutMs`.
   *
   * @throws {Error} after the timeout
   */
  async off(timeoutMs: number): Promise<void> {
    const timer = setTimeout(() => this[Symbol.asyncDispose](), timeoutMs);
    const { success } = await this.ended;
    clearTimeout(timer);
    if (!success) throw new Error(`The machine did not power off in ${timeoutMs} ms`);
  }

  /** Kills the machine. */
  async [Symbol.asyncDispose](): Promise<void> {
    try {
      this.#process.kill("SIGKILL");
    } catch {
      // QEMU has already exited.
    }
    await this.ended;
  }
}

function processorArguments(options: VmOptions): string[] {
  const arch = (options.arch ?? HOST_ARCH).name;
  if (options.countsInstructions) {
    const accelerator = emulation().replace("thread=multi", "thread=single");
    return ["-accel", accelerator, "-icount", "shift=0", "-cpu", HARDWARE[arch].emulatedCpu];
  }
  return [
    ...cpuArguments({ accelerator: arch === HOST_ARCH.name ? ACCELERATOR : "tcg", arch }),
    ...["-smp", String(options.cpus ?? CPUS)],
  ];
}

function startArguments({ firmware, netboot, kernel, initrd, cmdline }: VmOptions): string[] {
  if (firmware === "bios") return [];
  if (!firmware) {
    return netboot ? [] : ["-kernel", kernel, "-initrd", initrd, "-append", cmdline];
  }
  if ("rom" in firmware) return ["-bios", firmware.rom];
  const flash = "if=pflash,format=raw";
  return [
    ...["-drive", `${flash},unit=0,readonly=on,file=${firmware.code}`],
    ...["-drive", `${flash},unit=1,file=${firmware.variables}`],
  ];
}
