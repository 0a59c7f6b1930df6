import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { openBlockFile } from "./block_file.ts";
import { writeGpt } from "./gpt_disk.ts";
import { markInstallation, nodeGpt } from "./node_disks.ts";
import { targetFault } from "./overwrite.ts";
import { findTalos, findTalosOnDisk } from "./talos_disks.ts";
import {
  deletePartitions,
  fillPartition,
  LACKS_FAT_TOOLS,
  type Layout,
  makeFatWith,
  partitionImage,
  resetLikeTalos,
  TALOS_BOOT_FILES,
  TALOS_LAYOUTS,
  talosMeta,
} from "./testing/talos.ts";

const MIB = 1 << 20;
const OWN_LAYOUT: Layout = [["EFI", 512], ["META", 1], ["STATE", 100], ["EPHEMERAL", 100]];
const OWN_FILES = ["EFI/BOOT/BOOTX64.EFI", "EFI/slots/a.efi"];

interface Content {
  readonly layout: Layout;
  /** Default: EFI has no filesystem. */
  readonly files?: readonly string[];
  /** Default: blank. */
  readonly meta?: Uint8Array;
}

/** Returns an image, and a read-only handle to it. */
async function image({ layout, files, meta }: Content) {
  await using stack = new AsyncDisposableStack();
  const path = `${stack.use(await tempDir()).path}/disk`;
  await partitionImage(path, layout);
  if (files) await fillPartition(path, "EFI", (file) => makeFatWith(file, files));
  if (meta) await fillPartition(path, "META", (file) => Deno.writeFile(file, meta));
  const disk = stack.use(await openBlockFile(path));
  const all = stack.move();
  return { path, disk, [Symbol.asyncDispose]: () => all.disposeAsync() };
}

async function talosOn(content: Content): Promise<string | undefined> {
  await using made = await image(content);
  return await findTalosOnDisk(made.disk);
}

function test(name: string, fn: () => Promise<void>): void {
  Deno.test(name, { ignore: LACKS_FAT_TOOLS }, fn);
}

Deno.test("findTalosOnDisk() recognizes each Talos layout when META is blank", async () => {
  for (const [name, layout] of Object.entries(TALOS_LAYOUTS)) {
    assert.equal(await talosOn({ layout }), "Talos", name);
  }
});

test("findTalosOnDisk() recognizes Talos' boot files, and names an unambiguous version", async () => {
  const withImages = (...names: string[]) =>
    talosOn({ layout: OWN_LAYOUT, files: names.map((name) => `EFI/Linux/${name}`) });
  assert.equal(await withImages("Talos-v1.12.6.efi", "Talos-v1.12.6~1.efi"), "Talos v1.12.6");
  assert.equal(await withImages("Talos-v1.13.0-alpha.1.efi"), "Talos v1.13.0-alpha.1");
  assert.equal(await withImages("Talos-v1.11.5.efi", "Talos-v1.12.6.efi"), "Talos");
  assert.equal(await withImages("Talos-; run this.efi"), "Talos");
  assert.equal(await withImages("debian-6.12.efi"), undefined);
});

Deno.test("findTalosOnDisk() recognizes one copy of either META format", async () => {
  const legacy = new Uint8Array(MIB);
  new DataView(legacy.buffer).setUint32(MIB - 1024, 0x5a2d2fa5, true);
  for (const meta of [talosMeta(), talosMeta().fill(0, 0, 4096), legacy]) {
    assert.equal(await talosOn({ layout: OWN_LAYOUT, meta }), "Talos");
  }
});

test("findTalosOnDisk() finds nothing on our disk when META is blank or damaged", async () => {
  for (const meta of [new Uint8Array(MIB), new Uint8Array(MIB).fill(0x5a)]) {
    assert.equal(await talosOn({ layout: OWN_LAYOUT, meta, files: OWN_FILES }), undefined);
    assert.equal(await talosOn({ layout: OWN_LAYOUT, meta }), undefined, "with a damaged EFI");
  }
});

test("findTalosOnDisk() finds nothing when our boot files are next to traces of Talos", async () => {
  const files = [...OWN_FILES, "EFI/Linux/Talos-v1.12.6.efi"];
  assert.equal(await talosOn({ layout: OWN_LAYOUT, files, meta: talosMeta() }), undefined);
});

Deno.test("findTalosOnDisk() finds nothing on another system's disk or a data disk", async () => {
  assert.equal(await talosOn({ layout: [["BIOS", 1], ["EFI", 1101], ["BOOT", 9]] }), undefined);
  assert.equal(await talosOn({ layout: [["EPHEMERAL", 9], ["u-BIOS", 9]] }), undefined);
});

Deno.test("findTalos() does not take a read error for evidence", async () => {
  const read = () => Promise.reject(new Error("I/O error"));
  const partitions = OWN_LAYOUT.map(([name, mib]) => ({ name, sizeBytes: mib * MIB, read }));
  assert.equal(await findTalos(partitions), undefined);
});

test("targetFault() refuses a disk that holds Talos, unless it may be wiped", async () => {
  await using made = await image({
    layout: TALOS_LAYOUTS["a systemd-boot image"],
    files: TALOS_BOOT_FILES,
  });
  assert.match(
    await targetFault(made.disk, false) ?? "",
    /^it contains Talos v1\.12\.6; .*"dd if=.* resetting .* machine\.install\.wipe to true$/,
  );
  assert.equal(await targetFault(made.disk, true), undefined);
  await using writable = await openBlockFile(made.path, { writable: true });
  await writable.write(0, new Uint8Array(1024));
  assert.match(await targetFault(made.disk, false) ?? "", /^it contains Talos/, "a damaged table");
});

test("targetFault() accepts a disk after the reset of any Talos 1.x release", async () => {
  for (const release of ["1.7", "1.12"] as const) {
    for (const layout of [TALOS_LAYOUTS.GRUB, TALOS_LAYOUTS["systemd-boot in 1.7"]]) {
      await using made = await image({ layout, files: TALOS_BOOT_FILES });
      await resetLikeTalos(made.path, release);
      assert.equal(await targetFault(made.disk, false), undefined, release);
    }
  }
});

Deno.test("targetFault() refuses a disk whose partitions were only deleted", async () => {
  await using made = await image({ layout: [["data", 700]] });
  await fillPartition(made.path, "data", (file) => Deno.writeTextFile(file, "recoverable"));
  await deletePartitions(made.path);
  assert.match(await targetFault(made.disk, false) ?? "", /^it is not blank \(.*data is still/);
  assert.equal(await targetFault(made.disk, true), undefined);
});

test("targetFault() refuses our own disk when only its first MiB is lost", async () => {
  await using made = await image({ layout: OWN_LAYOUT, files: OWN_FILES });
  await resetLikeTalos(made.path, "1.7");
  assert.match(await targetFault(made.disk, false) ?? "", /^it is not blank/);
});

test("findTalosOnDisk() ignores Talos' old files during our installation", async () => {
  await using made = await image({
    layout: TALOS_LAYOUTS["systemd-boot"],
    files: TALOS_BOOT_FILES,
  });
  await resetLikeTalos(made.path, "1.12");
  await using disk = await openBlockFile(made.path, { writable: true });
  const gpt = nodeGpt(disk);
  await markInstallation(disk, gpt);
  assert.equal(await targetFault(disk, false), undefined);
  await writeGpt(disk, gpt);
  assert.equal(await findTalosOnDisk(disk), undefined);
  assert.equal(await targetFault(disk, false), undefined);
});
