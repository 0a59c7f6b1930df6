/**
 * Tests the simulation with recordings of qemu-io: it must find the effects of a missing flush and
 * report nothing else.
 */
// @size ci
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { join } from "node:path";
import { entryFile, entryText, slotProgram } from "$lib/bootloader/mod.ts";
import { nodePartitions } from "$lib/disk/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { type FatFiles, makeFat, partition } from "../../mkimage/assets/disk.ts";
import { isOnPath, run } from "../../mkimage/tools.ts";
import { copyDisk } from "./volumes.ts";
import { cutPower } from "./run.ts";
import { logged } from "./_qemu_io.ts";

const MIB = 2 ** 20;
const ESP = {
  offsetBytes: MIB,
  sizeBytes: 512 * MIB,
  label: "EFI",
  bits: 32,
  epochSeconds: 1,
} as const;
const absent: string[] = [];
for (const program of ["qemu-io", "mkfs.vfat", "fsck.vfat", "mcopy"]) {
  if (!await isOnPath(program)) absent.push(program);
}
const missing = absent.length === 0 ? "" : ` (skipped: ${absent.join(", ")} not installed)`;

/** Returns the files of a release in a slot. Slot B has the newer one. */
function release(slot: "a" | "b"): FatFiles {
  const generation = slot === "a" ? 1 : 2;
  const entry = { slot, generation, version: "v1.0.0", options: ["quiet"] };
  const text = new TextEncoder().encode(entryText(entry));
  return [
    [slotProgram(slot), new Uint8Array(64 << 10).fill(generation)],
    [entryFile(entry), text],
  ];
}

/** Creates a disk with one release, and a copy with a second one. */
async function makeDisks(directory: string): Promise<[string, string]> {
  const old = join(directory, "old");
  const next = join(directory, "new");
  await partition(old, { manifestText: "one" }, 768 * MIB, nodePartitions);
  await makeFat(old, release("a"), ESP);
  await copyDisk(old, next);
  const file = join(directory, "file");
  for (const [path, content] of release("b")) {
    await Deno.writeFile(file, content);
    await run("mcopy", ["-i", `${next}@@1M`, "-Q", file, `::${path}`]);
  }
  return [old, next];
}

/**
 * Returns the commands that write the differences: first the programs with their metadata, then the
 * boot entries.
 */
async function commandsFrom(old: string, next: string): Promise<[string[], string[]]> {
  const before = await Deno.readFile(old);
  const after = await Deno.readFile(next);
  const entry = new TextEncoder().encode("sort-key node");
  const parts: [string[], string[]] = [[], []];
  for (let at = MIB; at < MIB + ESP.sizeBytes; at += 4096) {
    const block = after.subarray(at, at + 4096);
    if (Buffer.compare(block, before.subarray(at, at + 4096)) === 0) continue;
    const file = `${next}.${at}`;
    await Deno.writeFile(file, block);
    const isLast = new TextDecoder("latin1").decode(block).includes(
      new TextDecoder().decode(entry),
    );
    parts[isLast ? 1 : 0].push(`write -s ${file} ${at} 4096`);
  }
  return parts;
}

/** Runs these commands on a copy of the disk in QEMU, which records the log. */
async function record(directory: string, disk: string, commands: readonly string[]) {
  const copy = join(directory, "recorded.raw");
  const log = join(directory, "log");
  await copyDisk(disk, copy);
  await Deno.writeFile(log, new Uint8Array());
  await logged(copy, log, commands);
  return { disk, log };
}

async function faults(flushed: boolean): Promise<string[]> {
  await using scratch = await tempDir();
  const [old, next] = await makeDisks(scratch.path);
  const [programs, entries] = await commandsFrom(old, next);
  assert.ok(programs.length > 0 && entries.length > 0);
  const commands = flushed
    ? [...programs, "flush", ...entries, "flush"]
    : [...entries, ...programs, "flush"];
  const recording = await record(scratch.path, old, commands);
  const found: string[] = [];
  const { between } = await cutPower(recording, {
    times: 40,
    seed: 1,
    work: scratch.path,
    say: (line) => found.push(line),
  });
  assert.equal(between, 40);
  return found;
}

Deno.test({
  name: `cutPower() finds no problem if each step is flushed before the next one${missing}`,
  ignore: missing !== "",
  fn: async () => assert.deepEqual(await faults(true), []),
});

Deno.test({
  name: `cutPower() finds a boot entry with an incomplete program if a flush is missing${missing}`,
  ignore: missing !== "",
  async fn() {
    const found = await faults(false);
    assert.match(found.join("\n"), /: EFI: [0-9a-f]{64} is neither old nor new$/m);
  },
});
