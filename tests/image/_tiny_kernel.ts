/** A kernel that only prints what it got, so that a start of GRUB takes less than a second. */
import { makeUki } from "../../mkimage/assets/release.ts";
import { efiProgram } from "../../mkimage/testing.ts";

/** `mov esi, [ebx + field]`, then `lodsb; out dx, al; test al, al; jnz` up to a zero. */
const print = (field: number) => [0x8b, 0xb3, field & 0xff, field >> 8, 0, 0, ...PRINT_LOOP];
const PRINT_LOOP = [0xac, 0xee, 0x84, 0xc0, 0x75, 0xfa];
/** `out 0xf4, al`, which ends QEMU. */
const EXIT = [0xe6, 0xf4];

/** Returns a bzImage (Documentation/arch/x86/boot.rst) that prints its arguments and initramfs. */
function tinyKernel(): Uint8Array {
  const bytes = new Uint8Array(2048);
  const view = new DataView(bytes.buffer);
  view.setUint8(0x1f1, 1);
  view.setUint16(0x1fe, 0xaa55, true);
  bytes.set([0xeb, 0x66, ...new TextEncoder().encode("HdrS"), 6, 2], 0x200);
  view.setUint8(0x211, 1);
  view.setUint32(0x214, 0x10_0000, true);
  view.setUint32(0x22c, 0x7fff_ffff, true);
  view.setUint32(0x238, 2047, true);
  // `mov ebx, esi; mov dx, 0x3f8`: the parameters, and the serial port.
  bytes.set([0x89, 0xf3, 0x66, 0xba, 0xf8, 3, ...print(0x228), ...print(0x218), ...EXIT], 1024);
  return bytes;
}

/** Returns a unified kernel image whose initramfs is the text `name`. */
export function tinyProgram(name: string): Uint8Array<ArrayBuffer> {
  return makeUki(efiProgram({ free: 4, symbols: 0 }), [
    { name: ".linux", content: tinyKernel() },
    { name: ".initrd", content: new TextEncoder().encode(name) },
  ]);
}

/** What the tiny kernel got. */
export interface TinyStart {
  readonly cmdline: string;
  readonly name: string;
}

/**
 * Starts a machine with a BIOS from a drive with these options. Returns undefined if the BIOS
 * has gone on, and found no other device.
 *
 * @throws {Error} with the console output if it hangs
 */
export async function startBios(
  drive: string,
  device = "virtio-blk-pci",
): Promise<TinyStart | undefined> {
  const { stdout, stderr } = await new Deno.Command("qemu-system-x86_64", {
    args: [
      ...["-nodefaults", "-no-user-config", "-display", "none", "-machine", "q35", "-m", "64"],
      ...["-serial", "stdio", "-device", "isa-debug-exit,iobase=0xf4"],
      ...["-drive", `if=none,id=first,format=raw,cache=unsafe,${drive}`],
      ...["-device", `${device},drive=first,bootindex=1`],
      ...["-boot", "strict=on,reboot-timeout=0", "-no-reboot"],
    ],
    stdin: "null",
    signal: AbortSignal.timeout(60_000),
  }).output();
  const [text, errors] = [stdout, stderr].map((bytes) => new TextDecoder().decode(bytes));
  if (errors !== "") throw new Error(`Cannot start GRUB: ${errors}${text}`);
  const [cmdline, name] = /BOOT_IMAGE=.*/s.exec(text!)?.[0].split("\0") ?? [];
  return cmdline && name ? { cmdline, name } : undefined;
}
