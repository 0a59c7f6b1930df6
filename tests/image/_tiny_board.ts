/** A kernel for arm64 that only prints what it got, and a machine with U-Boot that starts it. */
import { Buffer } from "node:buffer";
import { makeUki } from "../../mkimage/assets/release.ts";
import { efiProgram } from "../../mkimage/testing.ts";
import type { TinyStart } from "./_tiny_kernel.ts";

/** Debian's U-Boot for QEMU. */
export const U_BOOT = "/usr/lib/u-boot/qemu_arm64/u-boot.bin";

/** `ConOut->OutputString(ConOut, x1)`, with the system table in x19. */
const PRINT = [0xf9402260, 0xf9400403, 0xd63f0060];
/** Followed by `LOADED_IMAGE` and the name. */
const CODE = [
  // `HandleProtocol(x0, LOADED_IMAGE, sp)`
  ...[0xaa0103f3, 0xf9403023, 0xf9404c63, 0x10000201, 0xd10043ff, 0x910003e2, 0xd63f0060],
  // Its `LoadOptions`, then the name.
  ...[0xf94003e1, 0xf9401c21, ...PRINT, 0x10000161, ...PRINT],
  // PSCI's `SYSTEM_OFF`
  ...[0x52800100, 0x72b08000, 0xd4000002],
];
/** The GUID of `EFI_LOADED_IMAGE_PROTOCOL`. */
const LOADED_IMAGE = Uint8Array.fromHex("a1311b5b6295d2118e3f00a0c969723b");

/** Returns an EFI program with the header of Documentation/arch/arm64/booting.rst. */
function tinyKernel(name: string): Uint8Array {
  const bytes = Buffer.alloc(2048);
  const pe = 64;
  const optional = 88;
  const section = 328;
  const code = 512;
  const fields = (at: number, ...values: number[]) =>
    values.forEach((value, i) => bytes.writeUInt32LE(value, at + 4 * i));
  bytes.write("MZ");
  bytes.write("ARMd", 56);
  fields(60, pe, 0x4550, 0x1_aa64, 0, 0, 0, 0x206_00f0);
  fields(optional, 0x20b, 0, 0, 0, code, code, 0, 0, 512, 512);
  // The sizes of the image and of the headers, and the type of an application.
  fields(optional + 56, bytes.length, code, 0, 10);
  fields(optional + 108, 16);
  fields(section + 8, bytes.length - code, code, bytes.length - code, code, 0, 0, 0, 0x6000_0020);
  fields(code, ...CODE);
  const data = [...LOADED_IMAGE, ...Buffer.from(`|${name}|`, "utf16le")];
  bytes.set(data, code + 4 * CODE.length);
  return bytes;
}

/** Returns a unified kernel image whose kernel prints `name`. */
export function tinyBoardProgram(name: string): Uint8Array<ArrayBuffer> {
  return makeUki(efiProgram({ free: 4, symbols: 0 }), [
    { name: ".linux", content: tinyKernel(name) },
    { name: ".initrd", content: new Uint8Array(512) },
  ]);
}

/**
 * Starts a machine with U-Boot from a drive with these options. Returns undefined if U-Boot has
 * gone on, and found no other device.
 *
 * @throws {Error} with the console output if it hangs
 */
export async function startUBoot(drive: string): Promise<TinyStart | undefined> {
  const qemu = new Deno.Command("qemu-system-aarch64", {
    args: [
      ...["-nodefaults", "-no-user-config", "-display", "none", "-machine", "virt", "-m", "256"],
      ...["-cpu", "cortex-a72", "-bios", U_BOOT, "-serial", "stdio", "-no-reboot"],
      ...["-drive", `if=virtio,format=raw,cache=unsafe,${drive}`],
    ],
    stdin: "piped",
    stdout: "piped",
    stderr: "piped",
    signal: AbortSignal.timeout(60_000),
  }).spawn();
  // The blanks end the countdown of two seconds.
  await new Blob([`${" ".repeat(40)}boot; poweroff\n`]).stream().pipeTo(qemu.stdin);
  const { stdout, stderr } = await qemu.output();
  const [text, errors] = [stdout, stderr].map((bytes) => new TextDecoder().decode(bytes));
  if (errors !== "") throw new Error(`Cannot start GRUB: ${errors}${text}`);
  const [cmdline, name] = /BOOT_IMAGE=.*/s.exec(text!)?.[0].split("|") ?? [];
  return cmdline && name ? { cmdline, name } : undefined;
}
