import assert from "node:assert/strict";
import { join } from "node:path";
import { type TempDir, tempDir } from "$lib/files/mod.ts";
import {
  findModules,
  indexModules,
  type KernelModules,
  orderedFiles,
  parseModuleInfo,
  requestIndex,
} from "./module_set.ts";
import { allowedModules, EARLY_MODULES } from "./modules.ts";
import { isOnPath, run } from "./tools.ts";
import { moduleWith } from "./testing.ts";

Deno.test("parseModuleInfo() returns dependencies and aliases", () => {
  const module = moduleWith(["license=GPL", "depends=a,b-c", "alias=pci:v1*", "alias=fs-x"]);
  assert.deepEqual(parseModuleInfo(module), {
    depends: ["a", "b-c"],
    before: [],
    aliases: ["pci:v1*", "fs-x"],
    firmware: [],
  });
});

Deno.test("parseModuleInfo() returns the pre: soft dependencies and ignores the post: ones", () => {
  const before = (softdep: string) => parseModuleInfo(moduleWith([`softdep=${softdep}`])).before;
  assert.deepEqual(before("pre: crc32c"), ["crc32c"]);
  assert.deepEqual(before("pre: a b post: c"), ["a", "b"]);
  assert.deepEqual(before("post: c"), []);
});

Deno.test("parseModuleInfo() returns no dependencies for an empty list", () => {
  assert.deepEqual(parseModuleInfo(moduleWith(["depends="])), {
    depends: [],
    before: [],
    aliases: [],
    firmware: [],
  });
});

Deno.test({
  name: "parseModuleInfo() reads a compiled module (needs gcc)",
  ignore: !await isOnPath("gcc"),
  async fn() {
    await using scratch = await tempDir();
    const source = join(scratch.path, "m.c");
    await Deno.writeTextFile(
      source,
      'const char a[] __attribute__((section(".modinfo"), used)) = "depends=x,y";\n' +
        "int padding[1000];\n",
    );
    await run("gcc", ["-c", "-o", join(scratch.path, "m.o"), source]);
    const info = parseModuleInfo(await Deno.readFile(join(scratch.path, "m.o")));
    assert.deepEqual(info.depends, ["x", "y"]);
  },
});

Deno.test("parseModuleInfo() throws without an ELF header and without the section", () => {
  assert.throws(() => parseModuleInfo(new Uint8Array(100)), /not a 64-bit ELF file/);
  const other = moduleWith(["depends="]);
  other[64 + "depends=\0".length + 1] = 0x78;
  assert.throws(() => parseModuleInfo(other), /has no .modinfo section/);
});

async function kernel(scratch: TempDir): Promise<KernelModules> {
  const modules: Record<string, string[]> = {
    "drivers/virtio/virtio.ko": ["depends="],
    "drivers/virtio/virtio_pci.ko": ["depends=virtio,virtio-ring", "alias=pci:v1AF4*"],
    "drivers/virtio/virtio-ring.ko": ["depends=virtio,crc32"],
    "fs/xfs/xfs.ko": ["depends=libcrc32c", "alias=fs-xfs"],
    "lib/libcrc32c.ko": ["depends=", "softdep=pre: crc32c gone"],
    "crypto/crc32c_generic.ko": ["depends=", "alias=crypto-crc32c", "alias=crc32c"],
    "fs/unwanted.ko": ["depends="],
    "drivers/net/mlx4_en.ko": ["depends=", "alias=auxiliary:mlx4_core.eth"],
  };
  for (const [file, info] of Object.entries(modules)) {
    const path = join(scratch.path, "kernel", file);
    await Deno.mkdir(join(path, ".."), { recursive: true });
    await Deno.writeFile(path, moduleWith(info));
  }
  await Deno.writeTextFile(join(scratch.path, "modules.builtin"), "kernel/lib/crc32.ko\n");
  return await findModules(scratch.path);
}

Deno.test("indexModules() includes dependencies and leaves out built-in modules", async () => {
  await using scratch = await tempDir();
  const index = await indexModules(await kernel(scratch), ["virtio-pci", "xfs", "absent"], [
    "xfs",
    "absent",
  ]);
  assert.deepEqual(index.modules.libcrc32c?.depends, ["crc32c_generic"], "found by its alias");
  assert.deepEqual(Object.keys(index.modules), [
    "crc32c_generic",
    "libcrc32c",
    "virtio",
    "virtio_pci",
    "virtio_ring",
    "xfs",
  ]);
  assert.deepEqual(index.modules.virtio_ring?.depends, ["virtio"]);
  assert.deepEqual(index.modules.virtio_pci?.aliases, ["pci:v1AF4*"]);
  assert.deepEqual(index.modules.xfs?.aliases, [], "only device aliases are kept");
  assert.deepEqual(index.always, ["xfs"]);
});

Deno.test("indexModules() keeps the aliases of the auxiliary bus, on which mlx4_en finds its cards", async () => {
  await using scratch = await tempDir();
  const { modules } = await indexModules(await kernel(scratch), ["mlx4_en"], []);
  assert.deepEqual(modules.mlx4_en?.aliases, ["auxiliary:mlx4_core.eth"]);
});

Deno.test({
  name: "indexModules() unpacks the compressed modules that it needs, and no others (needs xz)",
  ignore: !await isOnPath("xz"),
  async fn() {
    await using scratch = await tempDir();
    const { directory, files } = await kernel(scratch);
    const path = (name: string) => join(directory, files.get(name)!);
    const before = await Deno.readFile(path("libcrc32c"));
    await run("xz", [...files.keys()].map(path));
    const index = await indexModules(await findModules(directory), ["xfs"], []);
    assert.deepEqual(Object.keys(index.modules), ["crc32c_generic", "libcrc32c", "xfs"]);
    assert.deepEqual(await Deno.readFile(path("libcrc32c")), before);
    await assert.rejects(Deno.stat(path("unwanted")), Deno.errors.NotFound);
  },
});

Deno.test("findModules() throws if it knows the format of no module", async () => {
  await using scratch = await tempDir();
  await Deno.mkdir(join(scratch.path, "kernel"));
  await Deno.writeTextFile(join(scratch.path, "kernel", "xfs.ko.zst"), "");
  await assert.rejects(findModules(scratch.path), /no file ends with \.ko or \.ko\.xz/);
});

Deno.test("requestIndex() lists the files to load for each module name and each alias that is not a device alias", async () => {
  await using scratch = await tempDir();
  const modules = await kernel(scratch);
  const text = await requestIndex(modules, await indexModules(modules, ["virtio-pci", "xfs"], []));
  const rows = text.trimEnd().split("\n").map((line) => line.split("\t"));
  const files = ["crypto/crc32c_generic.ko", "lib/libcrc32c.ko", "fs/xfs/xfs.ko"];
  assert.deepEqual(
    rows.find(([request]) => request === "fs_xfs"),
    ["fs_xfs", ...files.map((file) => `kernel/${file}`)],
  );
  assert.deepEqual(rows[0], ["crc32"], "a built-in module");
  assert.deepEqual(rows.map(([request]) => request), [
    ...["crc32", "crc32c", "crc32c_generic", "crypto_crc32c", "fs_xfs", "libcrc32c"],
    ...["virtio", "virtio_pci", "virtio_ring", "xfs"],
  ]);
});

Deno.test("orderedFiles() returns dependencies first", async () => {
  await using scratch = await tempDir();
  const index = await indexModules(await kernel(scratch), ["virtio_pci"], []);
  assert.deepEqual(orderedFiles(index, ["virtio_pci", "absent"]), [
    "kernel/drivers/virtio/virtio.ko",
    "kernel/drivers/virtio/virtio-ring.ko",
    "kernel/drivers/virtio/virtio_pci.ko",
  ]);
});

Deno.test("EARLY_MODULES starts with the watchdog", () => {
  assert.equal(EARLY_MODULES[0], "i6300esb");
});

Deno.test("allowedModules() has the filesystems and protocols of pod volumes", () => {
  const modules = allowedModules();
  for (
    const name of [
      "ext4",
      "nfsv3",
      "nfsv4",
      "cifs",
      "ceph",
      "rbd",
      "iscsi_tcp",
      "nvme_tcp",
      "raid1",
    ]
  ) assert.ok(modules.includes(name), name);
});

Deno.test("allowedModules() has the drivers of common USB serial adapters", () => {
  const modules = allowedModules();
  for (const name of ["cdc_acm", "ch341", "cp210x", "ftdi_sio", "pl2303"]) {
    assert.ok(modules.includes(name), name);
  }
});

Deno.test("allowedModules() has the schedulers that kube-proxy accepts for IPVS", () => {
  const modules = allowedModules();
  for (const name of "rr wrr lc wlc lblc lblcr sh dh sed nq mh".split(" ")) {
    assert.ok(modules.includes(`ip_vs_${name}`), name);
  }
});

Deno.test("allowedModules() has no duplicates", () => {
  const names = allowedModules().map((name) => name.replaceAll("-", "_"));
  assert.equal(new Set(names).size, names.length);
});
