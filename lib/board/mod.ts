/**
 * Boards: arm64 machines that start with U-Boot. It cannot store EFI variables while Linux runs,
 * and systemd-boot would try a bad release forever. So boards start with GRUB.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { boardOfDeviceTree } from "$lib/board/mod.ts";
 *
 * assert(boardOfDeviceTree(["raspberrypi,4-model-b", "brcm,bcm2711"]).name === "rpi_4");
 * ```
 *
 * @module
 */

/** Where a file of a board comes from. Device trees are in the package of the kernel. */
export type FirmwareSource =
  | { readonly package: string; readonly path: string }
  | { readonly deviceTree: string }
  | { readonly text: string };

export interface Board {
  /** The value of `talos.board` and of `--board`. */
  readonly name: string;
  /** Values of `compatible` in the device trees of such boards. */
  readonly compatible: readonly string[];
  /** Consoles of a disk image, the main one last. */
  readonly consoles: readonly string[];
  /** What the board needs in the root of the EFI system partition to start U-Boot, by name. */
  readonly firmware: Readonly<Record<string, FirmwareSource>>;
}

/** Any board that has U-Boot and its device tree in its own flash memory. */
const GENERIC: Board = {
  name: "u-boot",
  compatible: [],
  consoles: ["tty0", "ttyAMA0"],
  firmware: {},
};

const RASPBERRY_PI_4: Board = {
  name: "rpi_4",
  compatible: ["raspberrypi,4-model-b", "raspberrypi,400"],
  // The mini UART, on pins 8 and 10.
  consoles: ["tty0", "ttyS1,115200"],
  firmware: {
    "start4.elf": { package: "raspi-firmware", path: "usr/lib/raspi-firmware/start4.elf" },
    "fixup4.dat": { package: "raspi-firmware", path: "usr/lib/raspi-firmware/fixup4.dat" },
    "u-boot.bin": { package: "u-boot-rpi", path: "usr/lib/u-boot/rpi_4/u-boot.bin" },
    // The firmware adapts these to the revision of the board. U-Boot would prefer a copy in
    // /broadcom, with which newer revisions cannot read their SD card.
    "bcm2711-rpi-4-b.dtb": { deviceTree: "broadcom/bcm2711-rpi-4-b.dtb" },
    "bcm2711-rpi-400.dtb": { deviceTree: "broadcom/bcm2711-rpi-400.dtb" },
    "config.txt": { text: "arm_64bit=1\nenable_uart=1\nupstream_kernel=1\nkernel=u-boot.bin\n" },
  },
};

export const BOARDS: readonly Board[] = [RASPBERRY_PI_4, GENERIC];

/** Returns the board with this name. @throws {TypeError} when there is none */
export function findBoard(name: string): Board {
  const board = BOARDS.find((board) => board.name === name);
  if (board) return board;
  const names = BOARDS.map(({ name }) => name).join(" or ");
  throw new TypeError(`Cannot use board "${name}": it must be ${names}`);
}

/** Returns the board of a machine with U-Boot, from `compatible` in its device tree. */
export function boardOfDeviceTree(compatible: readonly string[]): Board {
  const matches = (board: Board) => board.compatible.some((one) => compatible.includes(one));
  return BOARDS.find(matches) ?? GENERIC;
}

/** Returns the name in an installer image of a file in `Board.firmware`. */
export function firmwarePart(board: string, file: string): string {
  return `${board}-${file}`;
}
