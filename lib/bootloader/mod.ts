/**
 * Manages the boot entries for a disk's two slots (UAPI.1 Boot Loader Specification), and decides
 * which one boots. systemd-boot and GRUB read the same entries; `loader.ts` has their differences.
 *
 * A plan is a list of steps, each synced to disk before the next one starts. If the power fails at
 * any point, one of the two releases is still bootable.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { entryFile } from "$lib/bootloader/mod.ts";
 *
 * assert(entryFile({ slot: "b", triesLeft: 1 }) === "/loader/entries/slot-b+1.conf");
 * ```
 *
 * @module
 */
import { dirname, join } from "node:path/posix";
import type { Arch } from "$lib/arch/mod.ts";
import { nodeFs } from "$lib/files/mod.ts";
import { hideSecrets } from "$lib/text/mod.ts";
import { BIOS_SECTOR_BYTES } from "./boot_area.ts";
import { copyDurable, renameDurable, syncDirectory, writeDurable } from "./durable.ts";
import { findSection } from "./efi_headers.ts";
import { environment, scriptWords } from "./grub_files.ts";
import {
  grubLayers,
  layerDirectory,
  layerHeader,
  layerPaths,
  layersInInitrd,
  type NewLayer,
} from "./layers.ts";

export { copyDurable, type NewLayer, writeDurable };

/** A disk has two slots, each of which can hold a release. */
export const SLOTS = ["a", "b"] as const;
export type Slot = typeof SLOTS[number];

/** The boot entry of a release. */
export interface SlotEntry {
  readonly slot: Slot;
  /** The bootable entry with the highest generation is booted. */
  readonly generation: number;
  /** The release as shown in the boot menu. */
  readonly version: string;
  /** Kernel arguments. */
  readonly options: readonly string[];
  /** Unset for releases that GRUB can't boot. */
  readonly sectors?: KernelSectors | undefined;
  /** The extensions whose layers GRUB loads. Unset if there are none. */
  readonly extensions?: readonly string[];
  /** Boot attempts left before falling back to the other slot. Unset once confirmed. */
  readonly triesLeft?: number;
  /** Failed boot attempts, if the boot loader counts them. */
  readonly triesDone?: number;
}

/** The location of the kernel and initramfs in an EFI binary, as `FIRST+COUNT` in sectors. */
export interface KernelSectors {
  readonly kernel: string;
  readonly initrd: string;
}

/**
 * Reads the sectors from an EFI binary's headers. Returns undefined if it isn't a unified kernel
 * image.
 *
 * @param start the binary's byte offset in the file that GRUB reads
 */
export function kernelSectors(head: Uint8Array<ArrayBuffer>, start = 0): KernelSectors | undefined {
  const [kernel, initrd] = [".linux", ".initrd"].map((name) => {
    const section = findSection(head, name);
    const numbers = section && [start + section.offset, section.length];
    if (!numbers || numbers.some((bytes) => bytes % BIOS_SECTOR_BYTES !== 0)) return undefined;
    return numbers.map((bytes) => bytes / BIOS_SECTOR_BYTES).join("+");
  });
  return kernel && initrd ? { kernel, initrd } : undefined;
}

/** Files on the EFI system partition. */
export const ESP_FILES = {
  settings: "/loader/loader.conf",
  entries: "/loader/entries",
  slots: "/EFI/slots",
} as const;

/** Returns the fallback path, where firmware looks for a boot loader on a disk it doesn't know. */
export function bootloaderPath({ efiSuffix }: Arch): string {
  return `/EFI/BOOT/BOOT${efiSuffix.toUpperCase()}.EFI`;
}

/** Boot immediately, and don't allow editing the kernel arguments at the console. */
export const LOADER_SETTINGS = ["timeout 0", "editor no", "auto-entries no", "auto-firmware no", ""]
  .join("\n");

/**
 * Returns the path of a slot's EFI binary, which holds the kernel, initramfs and root filesystem.
 */
export function slotProgram(slot: Slot): string {
  return `${ESP_FILES.slots}/${slot}.efi`;
}

/** Returns an entry's path. systemd-boot counts boot attempts in the file name: `+left-done`. */
export function entryFile(
  { slot, triesLeft, triesDone }: Pick<SlotEntry, "slot" | "triesLeft" | "triesDone">,
): string {
  const done = triesDone === undefined ? "" : `-${triesDone}`;
  const counter = triesLeft === undefined ? "" : `+${triesLeft}${done}`;
  return `${ESP_FILES.entries}/slot-${slot}${counter}.conf`;
}

/** Returns an entry file's content. Each boot loader ignores the other's lines. */
export function entryText(entry: Omit<SlotEntry, "triesLeft" | "triesDone">): string {
  const { slot, generation, version, options } = entry;
  return grubText(entry) + [
    `title ${version} (slot ${slot.toUpperCase()})`,
    // With equal sort keys, the version alone determines the order.
    "sort-key node",
    `version ${generation}`,
    `efi ${slotProgram(slot)}`,
    `options ${options.join(" ")}`,
    "",
  ].join("\n");
}

function grubText({ slot, generation, options, sectors, extensions = [] }: SlotEntry): string {
  if (!sectors) return "";
  const { initrd, commands } = grubLayers(slotProgram(slot), sectors.initrd, extensions);
  const words = scriptWords(options) + commands;
  return environment({ generation, kernel: sectors.kernel, initrd, arguments: words });
}

/** `slot-b.conf`, `slot-b+1.conf`, `slot-b+0-1.conf`. */
const NAME = /^slot-([ab])(?:\+(\d+)(?:-(\d+))?)?\.conf$/;

/** Parses an entry. Returns undefined for other files and incomplete entries. */
export function readEntry(name: string, text: string): SlotEntry | undefined {
  const [, slot, left, done] = NAME.exec(name) ?? [];
  const field = (key: string) => new RegExp(`^${key}[ \\t]+(.*\\S)`, "m").exec(text)?.[1];
  const generation = Number(field("version"));
  const title = field("title");
  if (slot === undefined || !Number.isSafeInteger(generation) || title === undefined) {
    return undefined;
  }
  const [, kernel, initrd, files = ""] = /^kernel=(.+)\ninitrd=(\S+)(.*)$/m.exec(text) ?? [];
  const extensions = layersInInitrd(files);
  return {
    slot: slot as Slot,
    generation,
    version: title.replace(/ \(slot [AB]\)$/, ""),
    options: (field("options") ?? "").split(/[ \t]+/).filter((option) => option !== ""),
    ...(kernel && initrd ? { sectors: { kernel, initrd } } : {}),
    ...(extensions.length > 0 ? { extensions } : {}),
    ...(left === undefined ? {} : { triesLeft: Number(left) }),
    ...(done === undefined ? {} : { triesDone: Number(done) }),
  };
}

/** A change on the EFI system partition. Paths are relative to it. */
export type BootStep =
  | { readonly kind: "write"; readonly path: string; readonly text: string }
  /** Copies the release's EFI binary to `temporary`. The `publish` step renames it to `path`. */
  | { readonly kind: "program"; readonly path: string; readonly temporary: string }
  | { readonly kind: "publish"; readonly temporary: string; readonly path: string }
  /** Copies a file from the installer. `source` is not relative to the partition. */
  | { readonly kind: "copy"; readonly source: string; readonly path: string }
  | { readonly kind: "rename"; readonly from: string; readonly to: string }
  | { readonly kind: "remove"; readonly path: string };

/** A release's boot entry fields and extension layers. */
export interface NewRelease extends Pick<SlotEntry, "version" | "options" | "sectors"> {
  readonly layers?: readonly NewLayer[];
}

/** Thrown when an operation is impossible with the entries on this disk. */
export class SlotError extends Error {
  override name = "SlotError";
}

/** How many boot attempts a new release gets. */
const TRIES = 1;

export function otherSlot(slot: Slot): Slot {
  return slot === "a" ? "b" : "a";
}

/** Returns a slot's entry. If there are several, returns the one that would be booted. */
export function entryOf(entries: readonly SlotEntry[], slot: Slot): SlotEntry | undefined {
  return bootOrder(entries).find((entry) => entry.slot === slot);
}

/** Sorts entries in boot order. Those without remaining attempts come last. */
export function bootOrder(entries: readonly SlotEntry[]): SlotEntry[] {
  const spent = ({ triesLeft }: SlotEntry) => triesLeft === 0 ? 1 : 0;
  return entries.toSorted((a, b) => spent(a) - spent(b) || b.generation - a.generation);
}

/**
 * Installs a release into the other slot, to be booted once. Never touches the running slot.
 * Writes the new program completely before the slot's old one is removed.
 */
export function planUpgrade(
  entries: readonly SlotEntry[],
  running: Slot,
  release: NewRelease,
): BootStep[] {
  const slot = otherSlot(running);
  const entry = { ...release, slot, generation: nextGeneration(entries), triesLeft: TRIES };
  const oldEntries = entries.filter((replaced) => replaced.slot === slot).map(entryFile);
  return fillSlot(entry, [...oldEntries, layerDirectory(slotProgram(slot))]);
}

/** Installs the first release on a disk. */
export function planInstall(release: NewRelease): BootStep[] {
  return fillSlot({ ...release, slot: SLOTS[0], generation: 1 }, []);
}

/**
 * Removes the paths in `replaced` and puts a new release in the slot. Layers don't need temporary
 * names: the slot has no entry while they are copied, and deleting its old files has freed the
 * space.
 */
function fillSlot(entry: SlotEntry & NewRelease, replaced: readonly string[]): BootStep[] {
  const { layers = [] } = entry;
  const path = slotProgram(entry.slot);
  const temporary = `${ESP_FILES.slots}/new.efi`;
  return [
    { kind: "program", path, temporary },
    ...replaced.map((old): BootStep => ({ kind: "remove", path: old })),
    { kind: "publish", temporary, path },
    ...layers.flatMap((layer) => writeLayer(path, layer)),
    // This comes last, because it makes the release the next one to boot.
    writeEntry({ ...entry, extensions: layers.map(({ name }) => name) }),
  ];
}

function writeLayer(program: string, layer: NewLayer): BootStep[] {
  const { header, content } = layerPaths(program, layer.name);
  return [
    { kind: "copy", source: layer.source, path: content },
    { kind: "write", path: header, text: layerHeader(layer) },
  ];
}

/** Returns the step that writes an entry, or replaces the one with the same file name. */
export function writeEntry(entry: SlotEntry): BootStep {
  return { kind: "write", path: entryFile(entry), text: entryText(entry) };
}

/**
 * Makes the release that isn't running the next one to boot.
 *
 * @throws {SlotError} if there is none, or if it failed to boot
 */
export function planRollback(entries: readonly SlotEntry[], running: Slot): BootStep[] {
  const slot = otherSlot(running);
  const entry = entryOf(entries, slot);
  if (!entry) {
    const label = slot.toUpperCase();
    throw new SlotError(
      `Cannot roll back: slot ${label} is empty; the only release on the disk is in slot ` +
        `${running.toUpperCase()}`,
    );
  }
  if (entry.triesLeft === 0) {
    throw new SlotError(
      `Cannot roll back to ${entry.version} in slot ${slot.toUpperCase()}: it failed to come up ` +
        "when it was last tried; upgrade to another release instead",
    );
  }
  return [writeEntry({ ...entry, generation: nextGeneration(entries) })];
}

/** Confirms the running release. Returns no steps when it is already confirmed. */
export function planConfirm(entries: readonly SlotEntry[], running: Slot): BootStep[] {
  const entry = entries.find(({ slot, triesLeft }) => slot === running && triesLeft !== undefined);
  if (!entry) return [];
  return [{ kind: "rename", from: entryFile(entry), to: entryFile({ slot: running }) }];
}

/** Whether the running release is not confirmed yet. */
export function onTrial(entries: readonly SlotEntry[], running: Slot): boolean {
  return planConfirm(entries, running).length > 0;
}

function nextGeneration(entries: readonly SlotEntry[]): number {
  return Math.max(0, ...entries.map(({ generation }) => generation)) + 1;
}

// Even a confirmed release can be corrupted on disk, so incomplete boots are counted. After three,
// the other slot is tried once. If that fails too, the machine stays up for a while and reports the
// problem. The last failure is stored outside of any filesystem, because logs are lost on reboot
// and the disk may be erased or broken.

/** Some firmware limits a variable to 1,024 bytes, including its name. */
const FAILURE_BYTES = 600;

/**
 * Encodes a failure as a single, size-limited line. URLs are cut down to their scheme and host,
 * because the rest can contain passwords and tokens.
 *
 * @param slot the slot that failed to boot. Undefined if a running release failed
 */
export function encodeFailure(failure: string, slot?: Slot): Uint8Array<ArrayBuffer> {
  const text = hideSecrets(failure)
    .replace(/(\b\w+:\/\/)(?:[^\s\/"]*@)?([^\s\/?#"]*)(?:[\/?#](?:[^\s"]*[^\s"':;,.)])?)?/g, "$1$2")
    .replace(/\s+/g, " ");
  const bytes = new Uint8Array(FAILURE_BYTES);
  // encodeInto() never splits a character.
  const { written } = new TextEncoder().encodeInto(text, bytes);
  const suffix = new TextEncoder().encode(slot === undefined ? "" : slotSuffix(slot));
  return Uint8Array.of(...bytes.subarray(0, written), ...suffix);
}

/** Returns whether the saved failure explains why the release in `slot` didn't boot. */
export function isStartFailure(failure: string, slot: Slot): boolean {
  return failure.endsWith(slotSuffix(slot));
}

function slotSuffix(slot: Slot): string {
  return ` (start from slot ${slot.toUpperCase()})`;
}

/** How many incomplete boots it takes to try the other release. */
export const MAX_FAILED_STARTS = 3;

/** What to do at the beginning of a boot. */
export type StartPlan =
  /** Keep booting. If this boot fails too, `nextSlot` is tried next. */
  | { readonly kind: "start"; readonly nextSlot?: Slot }
  /** Both releases have failed, so stop rebooting. */
  | { readonly kind: "stay" };

/** Decides how to boot `slot`. `number` counts consecutive boot attempts, starting at 1. */
export function planStart(number: number, slot: Slot): StartPlan {
  if (number > MAX_FAILED_STARTS + 1) return { kind: "stay" };
  if (number !== MAX_FAILED_STARTS) return { kind: "start" };
  return { kind: "start", nextSlot: otherSlot(slot) };
}

/** Returns the boot entries of the partition mounted at `root`. Ignores other entries. */
export async function readEntries(root: string): Promise<SlotEntry[]> {
  const { readFile, readdir } = await nodeFs();
  const directory = join(root, ESP_FILES.entries);
  const entries: SlotEntry[] = [];
  for (const name of (await readdir(directory)).sort()) {
    const entry = readEntry(name, await readFile(join(directory, name), "utf8"));
    if (entry) entries.push(entry);
  }
  return entries;
}

/**
 * Applies a plan to the partition mounted at `root`.
 *
 * @param program the path of the release's EFI binary, for plans that copy it
 */
export async function applyPlan(
  root: string,
  steps: readonly BootStep[],
  program?: string,
): Promise<void> {
  for (const step of steps) await applyStep(root, step, program);
}

async function applyStep(root: string, step: BootStep, program?: string): Promise<void> {
  const { rm } = await nodeFs();
  switch (step.kind) {
    case "program": {
      if (program === undefined) throw new TypeError("Cannot copy the program: no path given");
      return await copyDurable(program, join(root, step.temporary));
    }
    case "copy":
      await copyDurable(step.source, join(root, step.path));
      // The layer directory may have just been created, so sync its parent too.
      return await syncDirectory(join(root, ESP_FILES.slots));
    case "write":
      return await writeDurable(join(root, step.path), step.text);
    case "publish":
      return await renameDurable(join(root, step.temporary), join(root, step.path));
    case "rename":
      return await renameDurable(join(root, step.from), join(root, step.to));
    case "remove":
      await rm(join(root, step.path), { force: true, recursive: true });
      return await syncDirectory(dirname(join(root, step.path)));
  }
}
