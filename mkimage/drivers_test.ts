import assert from "node:assert/strict";
import { dirname, join } from "node:path";
import { type TempDir, tempDir } from "$lib/files/mod.ts";
import type { ModuleEntry } from "$lib/kmod/mod.ts";
import { imageModules, layOutFirmware, withCompressedFiles } from "./drivers.ts";
import { Tree, walkTree } from "./files.ts";
import { findModules, type KernelModules, requestIndex } from "./module_set.ts";
import { moduleWith } from "./testing.ts";

const MODULES: Record<string, string[]> = {
  "net/ethernet/intel/igb/igb.ko": ["depends="],
  "net/ethernet/example/card.ko": ["firmware=example/card.bin", "firmware=cxgb4/t6fw.bin"],
  "net/ethernet/3com/3c59x.ko": [],
  "net/phy/example-phy.ko": ["alias=mdio:0001????"],
  "ata/pata_via.ko": [],
  "scsi/st.ko": [],
  "gpu/drm/i915/i915.ko": [],
  "vfio/vfio-pci.ko": [],
  "vfio/vfio_iommu_type1.ko": [],
};

async function kernelIn({ path }: TempDir): Promise<KernelModules> {
  for (const [file, info] of Object.entries(MODULES)) {
    await Deno.mkdir(dirname(join(path, "kernel/drivers", file)), { recursive: true });
    await Deno.writeFile(join(path, "kernel/drivers", file), moduleWith(info));
  }
  await Deno.writeTextFile(join(path, "modules.builtin"), "");
  return await findModules(path);
}

Deno.test("imageModules() adds unlisted drivers as late ones, without the exceptions", async () => {
  await using scratch = await tempDir();
  const { modules } = await imageModules(await kernelIn(scratch));
  assert.deepEqual(
    Object.entries(modules).map(([name, { late }]) => late ? `late ${name}` : name),
    ["igb", "vfio_iommu_type1", "vfio_pci", "late card", "late example_phy"],
  );
  assert.deepEqual(modules.vfio_pci?.depends, ["vfio_iommu_type1"]);
});

Deno.test("requestIndex() has the drivers of PHYs, for which a network driver waits", async () => {
  await using scratch = await tempDir();
  const kernel = await kernelIn(scratch);
  const requests = await requestIndex(kernel, await imageModules(kernel));
  assert.match(requests, /^mdio:0001\?{4}\t.*example-phy\.ko$/m);
});

Deno.test("layOutFirmware() copies the files that modules need, and throws for a missing one", async () => {
  await using scratch = await tempDir();
  const kernel = await kernelIn(scratch);
  const parts = { kernel, modules: await imageModules(kernel) };
  const from = new Tree(join(scratch.path, "package"));
  const to = new Tree(join(scratch.path, "to"));
  await assert.rejects(
    layOutFirmware(to, parts, [from.root]),
    /firmware example\/card.bin for card/,
  );
  for (const name of ["example/card.bin", "example/other.bin", "cxgb4/t6fw.bin"]) {
    await from.write(`/lib/firmware/${name}`, name);
  }
  await layOutFirmware(to, parts, [from.root]);
  const files = (await walkTree(to.root)).filter(({ info }) => info.isFile);
  assert.deepEqual(files.map(({ path }) => path), ["/usr/lib/firmware/example/card.bin"]);
});

Deno.test("layOutFirmware() copies that of built-in drivers if there are no modules", async () => {
  await using scratch = await tempDir();
  const from = new Tree(join(scratch.path, "package"));
  const to = new Tree(join(scratch.path, "to"));
  await from.write("/modules.builtin", "kernel/drivers/net/card.ko\n");
  await from.write("/modules.builtin.modinfo", "card.license=GPL\0card.firmware=a/card.bin\0");
  await from.write("/lib/firmware/a/card.bin", "code");
  const kernel = await findModules(from.root);
  const modules = await imageModules(kernel);
  assert.deepEqual(modules, { modules: {}, always: [] });
  await layOutFirmware(to, { kernel, modules }, [from.root]);
  assert.equal(await Deno.readTextFile(to.host("/usr/lib/firmware/a/card.bin")), "code");
});

Deno.test("withCompressedFiles() selects xz for large modules, unless each boot loads them", async () => {
  await using scratch = await tempDir();
  const modules: Record<string, ModuleEntry> = {};
  for (const [name, size] of Object.entries({ small: 9, large: 200_000, xfs: 200_000 })) {
    modules[name] = { file: `${name}.ko`, depends: [], aliases: [] };
    await Deno.writeFile(join(scratch.path, `${name}.ko`), new Uint8Array(size));
    await Deno.writeFile(join(scratch.path, `${name}.ko.xz`), new Uint8Array(1));
  }
  const index = withCompressedFiles(await kernelIn(scratch), { modules, always: ["xfs"] });
  const files = Object.values(index.modules).map(({ file }) => file);
  assert.deepEqual(files, ["small.ko", "large.ko.xz", "xfs.ko"]);
});
