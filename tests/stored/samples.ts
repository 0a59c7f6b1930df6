/** Access to the samples. Tests never write to them. */
import { cp } from "node:fs/promises";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { zstdDecompressSync } from "node:zlib";
import { type MemoryDisk, memoryDisk } from "$lib/disk/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { type Folder, openFolder } from "../../cmd/talosctl/folder/mod.ts";
import { denoHost, type Host } from "../../cmd/talosctl/host.ts";

/** The SMBIOS UUID of the machine that the samples belong to. */
export const MACHINE_UUID = "6f1c2d84-93ab-4e57-b0c6-5a7e1d29f438";
/** The time of the saved clock and of the first backup. */
export const SAVED_MS = Date.parse("2026-01-02T03:04:05Z");

export const HOST: Host = denoHost({}, { out() {}, err() {} });
export const SIGNAL: AbortSignal = new AbortController().signal;

export function samplePath(name: string): string {
  return join(fileURLToPath(new URL("samples", import.meta.url)), name);
}

export function sampleText(name: string): Promise<string> {
  return Deno.readTextFile(samplePath(name));
}

/** Copies a directory of samples, for readers that also write. */
export async function sampleCopy(name: string): ReturnType<typeof tempDir> {
  const copy = await tempDir();
  await cp(samplePath(name), copy.path, { recursive: true });
  return copy;
}

/** Decompresses `NAME.img.zst` into memory. */
export async function sampleDisk(name: string): Promise<MemoryDisk & AsyncDisposable> {
  const disk = memoryDisk(zstdDecompressSync(await Deno.readFile(samplePath(`${name}.img.zst`))));
  return Object.assign(disk, { async [Symbol.asyncDispose]() {} });
}

/** Opens the cluster folder. All other samples use its secrets. */
export function sampleFolder(): Promise<Folder> {
  return openFolder(HOST, samplePath("folder"));
}

/** A logger for readers that only log the damage that they find. */
export function failOnLog(line: string): never {
  throw new Error(`unexpected log line: ${line}`);
}
