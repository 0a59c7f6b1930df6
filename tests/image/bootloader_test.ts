/**
 * One suite for both boot loaders. GRUB runs in QEMU. systemd-boot needs seconds for each start, so
 * its choice is simulated here, and the boot tests start the real one. GRUB for boards needs the
 * tools for arm64, and runs only with `TEST_SIZE=long`.
 */
// @size ci, long
import assert from "node:assert/strict";
import { join } from "node:path";
import { efiVariables } from "$ffi/efi_variable.ts";
import { lacksProgram, testUnless } from "$ffi/testing.ts";
import { ARCHS } from "$lib/arch/mod.ts";
import { writeBootArea } from "$lib/bootloader/boot_area.ts";
import { Grub } from "$lib/bootloader/grub.ts";
import { GRUB_FILES, GRUB_SCRIPT, NO_COUNTERS } from "$lib/bootloader/grub_files.ts";
import type { BootDisk, Bootloader } from "$lib/bootloader/loader.ts";
import {
  applyPlan,
  bootloaderPath,
  type BootStep,
  ESP_FILES,
  kernelSectors,
  type NewLayer,
  type NewRelease,
  planConfirm,
  planInstall,
  planRollback,
  planUpgrade,
  readEntries,
  type Slot,
  slotProgram,
  writeDurable,
} from "$lib/bootloader/mod.ts";
import { SystemdBoot, VARIABLES } from "$lib/bootloader/systemd_boot.ts";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { type BlockFile, openBlockFile, PARTITION_TYPE, readGpt, writeGpt } from "$lib/disk/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { makeFat, partition } from "../../mkimage/assets/disk.ts";
import { readBoardGrub, readGrub } from "../../mkimage/assets/grub.ts";
import { writeIso } from "../../mkimage/assets/iso.ts";
import { Tree } from "../../mkimage/files.ts";
import type { ImageManifest } from "../../mkimage/image.ts";
import { CACHE } from "../../mkimage/paths.ts";
import { run } from "../../mkimage/tools.ts";
import { readEntry, startedEntry } from "../powercut/entries.ts";
import { startUBoot, tinyBoardProgram, U_BOOT } from "./_tiny_board.ts";
import { startBios, tinyProgram, type TinyStart } from "./_tiny_kernel.ts";

const MIB = 2 ** 20;
const ESP_ID = "5a9e2b1c-0f3d-4c68-9b7a-112233445566";
const OPTIONS = ["quiet", "url=http://a/?b=$c&d;e", 'dyndbg="file drm.c +p"'];
const missing = lacksProgram("qemu-system-x86_64", "mkfs.vfat", "mcopy", "xorriso");
const lacksUBoot = missing ?? lacksProgram("qemu-system-aarch64") ??
  await Deno.stat(U_BOOT).then(() => undefined, () => "U-Boot is not installed");
const grub = async () => await readGrub(CACHE);

/** A machine with v1 in slot A. `esp` has the content of its EFI system partition. */
abstract class Machine {
  readonly esp: string;
  readonly disk: BootDisk;

  constructor(readonly directory: string) {
    const esp = this.esp = join(directory, "esp");
    this.disk = { path: join(directory, "disk.raw"), withEsp: (work) => work(esp) };
  }

  /** Runs the boot loader. */
  protected abstract load(): Promise<Bootloader>;

  protected program(version: string): Uint8Array<ArrayBuffer> {
    return tinyProgram(version);
  }

  async install(): Promise<void> {
    await this.#write("v1", planInstall);
  }

  async upgrade(running: Slot, version: string, layers: readonly NewLayer[] = []): Promise<void> {
    const entries = await readEntries(this.esp);
    await this.#write(version, (release) => planUpgrade(entries, running, { ...release, layers }));
  }

  /** A start that ends in the early boot stage. */
  async failToStart(): Promise<[Slot | undefined, number]> {
    const bootloader = await this.load();
    return [bootloader.start()?.slot, bootloader.countStart()];
  }

  /** A start that finishes. */
  async start(): Promise<Bootloader> {
    const bootloader = await this.load();
    bootloader.countStart();
    await bootloader.open(this.disk);
    await bootloader.resetStarts();
    return bootloader;
  }

  async entryFiles(): Promise<string[]> {
    const files = await Array.fromAsync(Deno.readDir(join(this.esp, ESP_FILES.entries)));
    return files.map(({ name }) => name).sort();
  }

  async #write(version: string, plan: (release: NewRelease) => BootStep[]): Promise<void> {
    const path = join(this.directory, "boot.efi");
    const program = this.program(version);
    await Deno.writeFile(path, program);
    const release = { version, options: OPTIONS, sectors: kernelSectors(program) };
    await applyPlan(this.esp, plan(release), path);
  }
}

class UefiMachine extends Machine {
  protected async load(): Promise<Bootloader> {
    const variables = efiVariables(this.directory);
    const set = (name: string, text: string) => {
      variables.remove(name);
      const units = Uint16Array.from(`${text}\0`, (letter) => letter.charCodeAt(0));
      variables.write(name, new Uint8Array(units.buffer));
    };
    const path = (name: string) => join(this.esp, ESP_FILES.entries, name);
    const entries = await Promise.all(
      (await this.entryFiles()).map(async (name) =>
        readEntry(name, await Deno.readTextFile(path(name)))!
      ),
    );
    const once = new TextDecoder("utf-16le").decode(variables.read(VARIABLES.oneShot));
    const { file, triesLeft } = entries.find(({ file }) => `${file}\0` === once) ??
      startedEntry(entries, () => true)!;
    for (const name of [VARIABLES.oneShot, VARIABLES.counted]) variables.remove(name);
    if (triesLeft) {
      await Deno.rename(path(file), path(file.replace("+1", "+0-1")));
      set(VARIABLES.counted, file);
    }
    set(VARIABLES.selected, file);
    set(VARIABLES.partition, ESP_ID);
    return new SystemdBoot(variables);
  }
}

abstract class GrubMachine extends Machine {
  protected abstract writeGrub(disk: BlockFile): Promise<void>;
  protected abstract startDrive(drive: string): Promise<TinyStart | undefined>;

  override async install(): Promise<void> {
    await partition(this.disk.path, { manifestText: "" }, 6 * MIB, () => [
      { name: "EFI", type: PARTITION_TYPE.esp, id: ESP_ID, sizeBytes: 4 * MIB },
    ]);
    await using disk = await openBlockFile(this.disk.path, { writable: true });
    await this.writeGrub(disk);
    // As when a partition grows.
    await writeGpt(disk, (await readGpt(disk))!.gpt);
    await writeDurable(join(this.esp, GRUB_FILES.script), GRUB_SCRIPT);
    await writeDurable(join(this.esp, GRUB_FILES.counters), NO_COUNTERS);
    await super.install();
  }

  /** Copies `esp` to the disk, starts it, and copies back what GRUB has written. */
  async run(more = "") {
    const place = `${this.disk.path}@@1M`;
    const env = { MTOOLS_SKIP_CHECK: "1" };
    const fat = { offsetBytes: MIB, sizeBytes: 4 * MIB, label: "EFI", epochSeconds: 1e9 };
    await makeFat(this.disk.path, [], { ...fat, bits: 12 });
    const tops = ["EFI", "loader"].map((name) => join(this.esp, name));
    await run("mcopy", ["-i", place, "-s", ...tops, "::/"], { env });
    const started = await this.startDrive(`file=${this.disk.path}${more}`);
    const { counters } = GRUB_FILES;
    await run("mcopy", ["-i", place, "-n", `::${counters}`, join(this.esp, counters)], { env });
    return started;
  }

  protected async load(): Promise<Bootloader> {
    const cmdline = KernelCmdline.parse((await this.run())?.cmdline ?? "");
    return new Grub(cmdline, () => Promise.resolve(["/dev/zero", this.disk.path]));
  }
}

class BiosMachine extends GrubMachine {
  protected startDrive = startBios;

  protected async writeGrub(disk: BlockFile): Promise<void> {
    await writeBootArea(disk, (await grub()).disk);
  }
}

class Board extends GrubMachine {
  protected startDrive = startUBoot;

  protected override program(version: string): Uint8Array<ArrayBuffer> {
    return tinyBoardProgram(version);
  }

  protected async writeGrub(disk: BlockFile): Promise<void> {
    await writeBootArea(disk);
    const { program } = await readBoardGrub(CACHE);
    await new Tree(this.esp).write(bootloaderPath(ARCHS.arm64), program);
  }
}

function machineTest<M extends Machine>(
  Kind: new (directory: string) => M,
  name: string,
  test: (machine: M) => Promise<void>,
): void {
  const reason = Object.is(Kind, Board) ? lacksUBoot : missing;
  testUnless(reason, name, async () => {
    await using scratch = await tempDir();
    const machine = new Kind(scratch.path);
    await machine.install();
    await test(machine);
  });
}

const GRUBS: [string, new (directory: string) => GrubMachine][] = [["Grub", BiosMachine]];
if (Deno.env.get("TEST_SIZE") === "long") GRUBS.push(["Grub on U-Boot", Board]);

const KINDS: [string, new (directory: string) => Machine][] = [
  ["SystemdBoot", UefiMachine],
  ...GRUBS,
];

for (const [name, Kind] of KINDS) {
  machineTest(Kind, `${name} tries a release once, and then the next one`, async (machine) => {
    await machine.upgrade("a", "v2");
    assert.deepEqual(await machine.failToStart(), ["b", 1]);
    assert.deepEqual((await machine.start()).start(), { slot: "a", isTrial: false });
    assert.deepEqual(await machine.entryFiles(), ["slot-a.conf", "slot-b+0-1.conf"]);
    // An interrupted upgrade has removed the entry, so the next one gets its generation.
    await Deno.remove(join(machine.esp, ESP_FILES.entries, "slot-b+0-1.conf"));
    await machine.upgrade("a", "v3");
    assert.deepEqual((await machine.start()).start(), { slot: "b", isTrial: true });
  });

  machineTest(Kind, `${name} keeps a confirmed release until a rollback`, async (machine) => {
    await machine.upgrade("a", "v2");
    await machine.start();
    await applyPlan(machine.esp, planConfirm(await readEntries(machine.esp), "b"));
    const starts = [];
    for (let i = 0; i < 6; i++) starts.push((await machine.failToStart()).join(""));
    assert.deepEqual(starts, ["b1", "b2", "b3", "a4", "b5", "b1"]);
    await machine.start();
    await applyPlan(machine.esp, planRollback(await readEntries(machine.esp), "b"));
    assert.deepEqual(await machine.failToStart(), ["a", 1]);
  });

  machineTest(Kind, `${name} keeps the last failure and the system disk`, async (machine) => {
    const first = await machine.start();
    assert.equal(first.partition(), ESP_ID);
    assert.deepEqual([await first.readFailure(), first.readDiskRecord()], [undefined, undefined]);
    const record = '{"hardware":"t10.ATA  $disk"}';
    await first.writeDiskRecord(record);
    await first.writeFailure(new TextEncoder().encode("no driver"));
    const second = await machine.start();
    assert.deepEqual([await second.readFailure(), second.readDiskRecord()], ["no driver", record]);
    await second.writeFailure(undefined);
    assert.equal(await second.readFailure(), undefined);
  });
}

for (const [name, Kind] of GRUBS) {
  machineTest(Kind, `${name} saves a failure before the disk is open`, async (machine) => {
    const cmdline = KernelCmdline.parse((await machine.run())!.cmdline);
    assert.deepEqual(cmdline.args.slice(-3), KernelCmdline.parse(OPTIONS.join(" ")).args);
    const early = new Grub(cmdline, () => Promise.resolve(["/dev/zero", machine.disk.path]));
    await early.writeFailure(new TextEncoder().encode("no root"));
    const fromCd = new Grub(KernelCmdline.parse(""));
    await fromCd.open(machine.disk);
    assert.equal(await fromCd.readFailure(), "no root");
    await Deno.writeFile(machine.disk.path, new Uint8Array(2 * MIB));
    await fromCd.writeFailure(new TextEncoder().encode("an erased disk stays blank"));
    assert.ok((await Deno.readFile(machine.disk.path)).every((byte) => byte === 0));
  });

  machineTest(Kind, `${name} skips a trial that it cannot record or load`, async (machine) => {
    await machine.upgrade("a", "v2");
    assert.equal((await machine.run(",readonly=on"))?.name, "v1");
    await Deno.writeFile(join(machine.esp, GRUB_FILES.counters), new Uint8Array(1024));
    assert.equal((await machine.start()).start()?.slot, "a");
    await Deno.truncate(join(machine.esp, slotProgram("b")), 2048);
    assert.equal((await machine.start()).start()?.slot, "a");
    assert.deepEqual(await machine.entryFiles(), ["slot-a.conf", "slot-b+0-1.conf"]);
  });
}

machineTest(BiosMachine, "Grub loads the layers of a slot, except for missing ones", async (
  machine,
) => {
  const source = join(machine.directory, "layer");
  await Deno.writeFile(source, new Uint8Array(4096));
  const layers = [{ name: "first", source, sizeBytes: 1 }, {
    name: "second",
    source,
    sizeBytes: 2,
  }];
  // The kernel prints its initramfs up to the first zero, so a whole sector shows the next file.
  const version = "v".repeat(512);
  await machine.upgrade("a", version, layers);
  await applyPlan(machine.esp, planConfirm(await readEntries(machine.esp), "b"));
  const directory = join(machine.esp, `${slotProgram("b")}.extra.d`);
  for (const { name } of layers) await Deno.writeTextFile(join(directory, `${name}.head`), name);
  const started = await machine.run();
  assert.equal(started?.name, `${version}first`);
  const { args } = KernelCmdline.parse(started.cmdline);
  assert.deepEqual(args.slice(-3), KernelCmdline.parse(OPTIONS.join(" ")).args);
  await Deno.remove(join(directory, "first.raw"));
  assert.equal((await machine.run())?.name, `${version}second`);
  await Deno.remove(directory, { recursive: true });
  assert.ok((await machine.run())?.name.startsWith(version));
});

machineTest(BiosMachine, "a BIOS tries the next device after a disk that cannot start", async (
  { disk },
) => {
  // The EFI system partition is still blank.
  assert.equal(await startBios(`file=${disk.path}`), undefined);
  await partition(disk.path, { manifestText: "" }, 6 * MIB, () => []);
  assert.equal(await startBios(`file=${disk.path}`), undefined);
});

testUnless(
  missing,
  "writeIso() creates an image that a BIOS starts as CD and as disk",
  async () => {
    await using scratch = await tempDir();
    const iso = join(scratch.path, "node.iso");
    const manifest = { built: "2026-01-01T00:00:00Z" } as ImageManifest;
    await writeIso(
      iso,
      {
        arch: ARCHS.amd64,
        bootloader: new Uint8Array(),
        bootloaderLicence: new Uint8Array(),
        manifest,
        grub: await grub(),
        program: () => tinyProgram("v1"),
      },
      OPTIONS,
    );
    for (const [drive, device] of [[",media=cdrom", "ide-cd"], ["", "virtio-blk-pci"]]) {
      const started = await startBios(`file=${iso}${drive}`, device);
      assert.equal(started?.name, "v1");
      const { args } = KernelCmdline.parse(started.cmdline);
      assert.deepEqual(args.slice(1), KernelCmdline.parse(OPTIONS.join(" ")).args);
    }
  },
);
