import assert from "node:assert/strict";
import { mkdir, writeFile } from "node:fs/promises";
import { Code, createClient, createRouterTransport } from "@connectrpc/connect";
import { attachLoop } from "$ffi/block_device.ts";
import { Fd, O } from "$ffi/fd.ts";
import { lacksPath, lacksProgram, output, rootTest } from "$ffi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { StorageService } from "$proto/storage/storage_pb.ts";
import { loopDisk, partitionsOf } from "../disk/testing.ts";
import { hostStorage, storageService } from "./storage.ts";
import { assertRpcError } from "./testing.ts";

Deno.test("storageService() lists only disks, with size, model and serial number", async () => {
  await using folder = await tempDir();
  for (
    const [name, size, model] of [
      ["vda", "12582912", undefined],
      ["sda", "2048", "QEMU HARDDISK   "],
      ["cciss!c0d0", "8", undefined],
      ["loop0", "8", undefined],
      ["sr0", "8", "QEMU DVD-ROM"],
      ["dm-0", "8", undefined],
    ] as const
  ) {
    await mkdir(`${folder.path}/${name}/device`, { recursive: true });
    await writeFile(`${folder.path}/${name}/size`, `${size}\n`);
    if (model) await writeFile(`${folder.path}/${name}/device/model`, `${model}\n`);
  }
  await writeFile(`${folder.path}/vda/serial`, "disk-1");
  await writeFile(`${folder.path}/sda/device/vpd_pg80`, "\0\0\0\x08   QM001");
  const client = createClient(
    StorageService,
    createRouterTransport(({ service }) => {
      service(
        StorageService,
        storageService({ ...hostStorage(() => {}, folder.path), devices: async () => [] }),
      );
    }),
  );
  const { messages } = await client.disks({});
  const disks = messages[0]?.disks.map((d) => [d.deviceName, d.size, d.model, d.serial]);
  assert.deepEqual(disks, [
    ["/dev/cciss/c0d0", 4096n, "", ""],
    ["/dev/sda", 1_048_576n, "QEMU HARDDISK", "QM001"],
    ["/dev/vda", 6_442_450_944n, "", "disk-1"],
  ]);
});

rootTest("storageService() wipes a disk only if nothing uses it", async () => {
  await using folder = await tempDir();
  const file = `${folder.path}/disk`;
  const sizeBytes = 40 << 20;
  await writeFile(file, new Uint8Array(sizeBytes).fill(7));
  using loop = attachLoop(file, { autoclear: true });
  const name = loop.path.slice("/dev/".length);
  const plain = { sizeBytes, readOnly: false, blank: false };
  const devices = async () => [
    { ...plain, name },
    { ...plain, name: "system", isSystemDisk: true },
    { ...plain, name: "system1", disk: "system" },
    { ...plain, name: "other" },
    { ...plain, name: "other1", disk: "other", volumeName: "EPHEMERAL" },
  ];
  const handlers = storageService({ devices, disks: async () => ({}) });
  const transport = createRouterTransport(({ service }) => void service(StorageService, handlers));
  const wipe = (names: string[], method = 0) =>
    createClient(StorageService, transport)
      .blockDeviceWipe({ devices: names.map((device) => ({ device, method })) });
  const samples = async () => {
    const bytes = await Deno.readFile(loop.path);
    return [bytes[0], bytes[sizeBytes / 2], bytes.at(-1)];
  };
  for (const other of ["system", "system1", "other", "other1"]) {
    await assertRpcError(wipe([name, other]), Code.FailedPrecondition, /holds system data/);
  }
  await assertRpcError(wipe([name, "../null"]), Code.NotFound, /no such disk/);
  {
    using _user = Fd.open(loop.path, O.RDONLY | O.EXCL);
    await assertRpcError(wipe([name]), Code.FailedPrecondition, /in use/);
  }
  assert.deepEqual(await samples(), [7, 7, 7]);
  await wipe([name]);
  assert.deepEqual(await samples(), [0, 7, 0]);
  await wipe([name], 1);
  assert.deepEqual(await samples(), [0, 0, 0]);
}, lacksPath("/dev/loop-control"));

rootTest("storageService() drops only the partition of a volume, beside one in use", async () => {
  await using folder = await tempDir();
  await using loop = await loopDisk(folder.path, "disk", 40);
  const { id: disk, dev_path: path } = loop.spec;
  await output("sgdisk", ["-n1:0:+8M", "-c1:EPHEMERAL", "-n2:0:+8M", "-c2:u-data", loop.file]);
  await output("partx", ["--add", path]);
  const devices = async () =>
    [`${disk}p1`, `${disk}p2`]
      .map((name) => ({ name, disk, sizeBytes: 8 << 20, readOnly: false, blank: false }));
  const handlers = storageService({ devices, disks: async () => ({}) });
  const transport = createRouterTransport(({ service }) => void service(StorageService, handlers));
  const drop = (device: string) =>
    createClient(StorageService, transport)
      .blockDeviceWipe({ devices: [{ device, dropPartition: true }] });
  await assertRpcError(
    drop(`${disk}p1`),
    Code.FailedPrecondition,
    /not a user volume or raw volume partition/,
  );
  using _user = Fd.open(`${path}p1`, O.RDONLY | O.EXCL);
  await drop(`${disk}p2`);
  assert.deepEqual(await partitionsOf(disk), [`${disk}p1`]);
  assert.match(await output("sgdisk", ["-p", loop.file]), /EPHEMERAL\s*$/);
}, lacksPath("/dev/loop-control") ?? lacksProgram("sgdisk", "partx"));
