/** systemd-boot, for machines with UEFI. All values are EFI variables. */
import type { Bootloader, Start } from "./loader.ts";
import { entryFile, planStart, type Slot } from "./mod.ts";

/** The EFI variables of a machine, by `Name-vendor`. */
export interface EfiVariables {
  read(name: string): Uint8Array | undefined;
  write(name: string, value: Uint8Array): void;
  remove(name: string): void;
}

const SYSTEMD = "4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";
const OURS = "0e4c1f0a-6f7d-4f0e-9d55-3a7c8a1b62d4";

/** The EFI variables in use. Those of systemd-boot are in UTF-16, and ours in UTF-8. */
export const VARIABLES = {
  /** The name of the booted entry. */
  selected: `LoaderEntrySelected-${SYSTEMD}`,
  /** Exists only if the attempts of the booted entry are counted. */
  counted: `LoaderBootCountPath-${SYSTEMD}`,
  partition: `LoaderDevicePartUUID-${SYSTEMD}`,
  /** The entry to boot next, once. */
  oneShot: `LoaderEntryOneShot-${SYSTEMD}`,
  /** The number of incomplete starts, in one byte. */
  starts: `NodeStarts-${OURS}`,
  failure: `NodeFailure-${OURS}`,
  disk: `NodeDisk-${OURS}`,
} as const;

/** The boot loader of a machine with UEFI. */
export class SystemdBoot implements Bootloader {
  readonly name = "systemd-boot";

  constructor(readonly variables: EfiVariables) {}

  start(): Start | undefined {
    try {
      const slot = /^slot-([ab])\b/.exec(this.#text("selected", "utf-16le") ?? "")?.[1];
      if (slot === undefined) return undefined;
      return { slot: slot as Slot, isTrial: this.#text("counted") !== undefined };
    } catch {
      // The machine must start even if its firmware cannot read variables.
      return undefined;
    }
  }

  partition(): string | undefined {
    return this.#text("partition", "utf-16le")?.replace(/\0.*$/s, "");
  }

  countStart(): number {
    const { variables } = this;
    const number = (variables.read(VARIABLES.starts)?.[0] ?? 0) + 1;
    const plan = planStart(number, this.start()!.slot);
    if (plan.kind === "stay") {
      // The next boot starts counting from zero.
      variables.remove(VARIABLES.starts);
      return number;
    }
    variables.write(VARIABLES.starts, Uint8Array.of(number));
    if (plan.nextSlot) variables.write(VARIABLES.oneShot, entryName(plan.nextSlot));
    return number;
  }

  async resetStarts(): Promise<void> {
    // Remove the count last, so that a power failure in between cannot start the other slot.
    for (const name of [VARIABLES.oneShot, VARIABLES.starts]) this.variables.remove(name);
  }

  /** Has nothing to do, because systemd-boot has renamed the entry itself. */
  async open(): Promise<void> {}

  async readFailure(): Promise<string | undefined> {
    return this.#text("failure");
  }

  async writeFailure(failure: Uint8Array | undefined): Promise<void> {
    if (failure === undefined) this.variables.remove(VARIABLES.failure);
    else this.variables.write(VARIABLES.failure, failure);
  }

  readDiskRecord(): string | undefined {
    return this.#text("disk");
  }

  async writeDiskRecord(record: string): Promise<void> {
    this.variables.write(VARIABLES.disk, new TextEncoder().encode(record));
  }

  #text(name: keyof typeof VARIABLES, encoding = "utf-8"): string | undefined {
    const value = this.variables.read(VARIABLES[name]);
    return value && new TextDecoder(encoding).decode(value);
  }
}

/** Returns the name of the entry of a confirmed release, as a variable. */
function entryName(slot: Slot): Uint8Array {
  const name = entryFile({ slot }).split("/").at(-1)!;
  const units = Uint16Array.from(`${name}\0`, (character) => character.charCodeAt(0));
  return new Uint8Array(units.buffer);
}
