import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { listFatDirectory } from "./fat.ts";
import { type MemoryDisk, memoryDisk } from "./testing.ts";
import { LACKS_FAT_TOOLS, makeFatWith } from "./testing/talos.ts";

const MIB = 1 << 20;
/** Enough long names to fill several clusters. */
const NAMES = Array.from({ length: 60 }, (_, i) => `A name that needs three entries ${i}.efi`);

async function fatDisk(mib: number, options: readonly string[]): Promise<MemoryDisk> {
  await using folder = await tempDir();
  const file = `${folder.path}/fat`;
  await Deno.writeFile(file, new Uint8Array(mib * MIB));
  const paths = [...NAMES, "SHORT.TXT"].map((name) => `EFI/Linux/${name}`);
  await makeFatWith(file, [...NAMES, ...paths], options);
  return memoryDisk(await Deno.readFile(file));
}

const FORMATS = {
  "FAT12": { mib: 1, options: ["-F", "12", "-s", "1"] },
  "FAT16": { mib: 8, options: ["-F", "16", "-s", "1"] },
  "FAT32": { mib: 36, options: ["-F", "32", "-s", "1"] },
  "FAT16 with 4 KiB sectors": { mib: 20, options: ["-F", "16", "-S", "4096", "-s", "1"] },
};

for (const [format, { mib, options }] of Object.entries(FORMATS)) {
  Deno.test(`listFatDirectory() lists a directory of ${format}`, {
    ignore: LACKS_FAT_TOOLS,
  }, async () => {
    const disk = await fatDisk(mib, options);
    const names = await listFatDirectory(disk, ["efi", "LINUX"]);
    assert.deepEqual(names?.toSorted(), [...NAMES, "SHORT.TXT"].toSorted());
    assert.equal(await listFatDirectory(disk, ["EFI", "slots"]), undefined);
    assert.equal(await listFatDirectory(disk, ["EFI", "Linux", "SHORT.TXT"]), undefined);
    assert.deepEqual(disk.writes, []);
  });
}

Deno.test("listFatDirectory() returns undefined when there is no FAT filesystem", async () => {
  assert.equal(await listFatDirectory(memoryDisk(MIB), []), undefined);
  assert.equal(await listFatDirectory(memoryDisk(new Uint8Array(MIB).fill(0xff)), []), undefined);
});

Deno.test("listFatDirectory() ends when a cluster chain is cyclic", {
  ignore: LACKS_FAT_TOOLS,
}, async () => {
  const disk = await fatDisk(FORMATS.FAT32.mib, FORMATS.FAT32.options);
  const view = new DataView(disk.bytes.buffer);
  const rootCluster = view.getUint32(44, true);
  view.setUint32(view.getUint16(14, true) * 512 + 4 * rootCluster, rootCluster, true);
  let reads = 0;
  const read = (offset: number, length: number) => {
    assert.ok(++reads < 1_000);
    return disk.read(offset, length);
  };
  assert.equal(await listFatDirectory({ read }, ["missing"]), undefined);
});
