/** What differs between the virtual machines of the architectures: board, CPU, CDs and firmware. */
import { type ArchName, ARCHS } from "$lib/arch/mod.ts";
import { statIfPresent } from "$lib/files/mod.ts";

/** UEFI firmware: the program, and the template of a new machine's variables. */
export interface Firmware {
  readonly code: string;
  readonly variables: string;
}

/** The virtual machine of an architecture. */
interface Hardware {
  /** QEMU's options of the machine. */
  readonly machine: Readonly<Record<string, string>>;
  /** A CPU model that is fast in emulation. */
  readonly emulatedCpu: string;
  /** The kernel argument that shows the first lines before the console's driver has started. */
  readonly earlyConsole: string;
  /** Returns the arguments for the CD drive with this index, from 0. `options` are the drive's. */
  readonly cdDrive: (index: number, options: string) => string[];
  /** Paths of UEFI in the packages of Debian, Fedora, Arch and Homebrew. */
  readonly firmware: readonly Firmware[];
  /** The packages of UEFI in Debian and Fedora. */
  readonly firmwarePackages: readonly [string, string];
}

/** The virtual machines by architecture. */
export const HARDWARE: Readonly<Record<ArchName, Hardware>> = {
  amd64: {
    machine: { type: "q35" },
    // The instruction set of Nehalem with the model number of Bonnell. Bonnell has no speculative
    // execution, so the kernel knows that it is not affected by Meltdown. The SHA instructions make
    // containerd unpack images twice as fast; Go uses them only together with AVX. QEMU before 8.2
    // ignores them. Without RDRAND or UEFI, /init waits until the kernel has random numbers.
    emulatedCpu: "Nehalem,model=28,+avx,+xsave,+xsaveopt,+sha-ni,+rdrand",
    earlyConsole: "earlyprintk=ttyS0",
    cdDrive: (index, options) => ["-device", `ide-cd,bus=ide.${index},${options}`],
    firmware: [
      pair("/usr/share/OVMF", "OVMF_CODE_4M.fd", "OVMF_VARS_4M.fd"),
      pair("/usr/share/edk2/ovmf", "OVMF_CODE.fd", "OVMF_VARS.fd"),
      pair("/usr/share/edk2/x64", "OVMF_CODE.4m.fd", "OVMF_VARS.4m.fd"),
      ...homebrew("edk2-x86_64-code.fd", "edk2-i386-vars.fd"),
    ],
    firmwarePackages: ["ovmf", "edk2-ovmf"],
  },
  arm64: {
    // The default interrupt controller allows only eight CPUs, and most hosts lack it with KVM.
    machine: { type: "virt", "gic-version": "max" },
    // It has the instructions for SHA and AES, but no pointer authentication, which is slow in
    // emulation. It runs instructions in order, so the kernel needs no measures against Spectre.
    emulatedCpu: "cortex-a53",
    earlyConsole: "earlycon",
    cdDrive: (index, options) => [
      ...index === 0 ? ["-device", "virtio-scsi-pci,id=cds"] : [],
      ...["-device", `scsi-cd,bus=cds.0,${options}`],
    ],
    firmware: [
      pair("/usr/share/AAVMF", "AAVMF_CODE.fd", "AAVMF_VARS.fd"),
      pair("/usr/share/edk2/aarch64", "QEMU_EFI-pflash.raw", "vars-template-pflash.raw"),
      pair("/usr/share/edk2/aarch64", "QEMU_EFI.fd", "QEMU_VARS.fd"),
      ...homebrew("edk2-aarch64-code.fd", "edk2-arm-vars.fd"),
    ],
    firmwarePackages: ["qemu-efi-aarch64", "edk2-aarch64"],
  },
};

function pair(directory: string, code: string, variables: string): Firmware {
  return { code: `${directory}/${code}`, variables: `${directory}/${variables}` };
}

/** Returns the paths of Homebrew's firmware on Macs with Intel and with Apple processors. */
function homebrew(code: string, variables: string): Firmware[] {
  return ["/opt/homebrew", "/usr/local"]
    .map((prefix) => pair(`${prefix}/share/qemu`, code, variables));
}

export function qemuProgram(arch: ArchName): string {
  return `qemu-system-${ARCHS[arch].machine}`;
}

/** Returns the value of QEMU's option `-machine`. */
export function machineOption(arch: ArchName): string {
  return Object.entries(HARDWARE[arch].machine).map(([key, value]) => `${key}=${value}`).join(",");
}

/**
 * Returns the UEFI that this host has for machines of `arch`.
 *
 * @throws {Error} if there is none; the message says how to install it
 */
export async function findFirmware(
  arch: ArchName,
  places: readonly Firmware[] = HARDWARE[arch].firmware,
): Promise<Firmware> {
  for (const place of places) {
    const { code, variables } = place;
    const found = [code, variables].map((path) => statIfPresent(path));
    if ((await Promise.all(found)).every((info) => info !== undefined)) return place;
  }
  const [debian, fedora] = HARDWARE[arch].firmwarePackages;
  throw new Error(
    `Cannot find UEFI firmware for ${arch} VMs: install it (Debian: apt-get install ${debian}, ` +
      `Fedora: dnf install ${fedora}, macOS: included in brew install qemu)`,
  );
}
