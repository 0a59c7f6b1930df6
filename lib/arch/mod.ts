/**
 * The processor architectures of nodes, and the names that other projects have for them.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { findArch } from "$lib/arch/mod.ts";
 *
 * assert(findArch("arm64").triplet === "aarch64-linux-gnu");
 * ```
 *
 * @module
 */

/** The name in Debian, Go and OCI images. */
export type ArchName = "amd64" | "arm64";

export interface Arch {
  readonly name: ArchName;
  /** The name in `uname -m`, Deno and QEMU. */
  readonly machine: "x86_64" | "aarch64";
  /** The field `e_machine` in the header of its programs (elf(5)). */
  readonly elfMachine: number;
  /** Debian's name for directories of libraries, and the prefix of cross compilers. */
  readonly triplet: string;
  /** Path of the dynamic linker, as programs have it in their header. */
  readonly loader: string;
  /** The end of the names of EFI programs (UEFI specification, section 3.5.1.1). */
  readonly efiSuffix: "x64" | "aa64";
  /** The first serial port of a server or a virtual machine. */
  readonly console: string;
}

export const ARCHS: Readonly<Record<ArchName, Arch>> = {
  amd64: {
    name: "amd64",
    machine: "x86_64",
    elfMachine: 62,
    triplet: "x86_64-linux-gnu",
    loader: "/lib64/ld-linux-x86-64.so.2",
    efiSuffix: "x64",
    console: "ttyS0",
  },
  arm64: {
    name: "arm64",
    machine: "aarch64",
    elfMachine: 183,
    triplet: "aarch64-linux-gnu",
    loader: "/lib/ld-linux-aarch64.so.1",
    efiSuffix: "aa64",
    console: "ttyAMA0",
  },
};

/** The architecture that this program runs on. */
export const HOST_ARCH: Arch = Deno.build.arch === "aarch64" ? ARCHS.arm64 : ARCHS.amd64;

/** Returns the architecture with this name. @throws {TypeError} when there is none */
export function findArch(name: string): Arch {
  const arch = Object.values(ARCHS).find((arch) => arch.name === name);
  if (arch) return arch;
  const names = Object.keys(ARCHS).join(" or ");
  throw new TypeError(`Cannot use architecture "${name}": it must be ${names}`);
}
