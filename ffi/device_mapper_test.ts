import assert from "node:assert/strict";
import { attachLoop } from "./block_device.ts";
import { DM, DM_REQUESTS, DmDevice, dmRequest, openVerity, verityTarget } from "./device_mapper.ts";
import {
  lacksDeviceMapper,
  lacksProgram,
  layoutTest,
  output,
  rootTest,
  testUnless,
} from "./testing.ts";

layoutTest("DM and DM_REQUESTS", ["sys/ioctl.h", "linux/dm-ioctl.h"], {
  "sizeof(struct dm_ioctl)": DM.headerSize,
  "offsetof(struct dm_ioctl, version)": DM.version,
  "offsetof(struct dm_ioctl, data_size)": DM.dataSize,
  "offsetof(struct dm_ioctl, data_start)": DM.dataStart,
  "offsetof(struct dm_ioctl, target_count)": DM.targetCount,
  "offsetof(struct dm_ioctl, flags)": DM.flags,
  "offsetof(struct dm_ioctl, dev)": DM.dev,
  "offsetof(struct dm_ioctl, name)": DM.name,
  "DM_NAME_LEN": DM.nameSize,
  "offsetof(struct dm_ioctl, uuid)": DM.uuid,
  "DM_UUID_LEN": DM.uuidSize,
  "sizeof(struct dm_target_spec)": DM.targetSize,
  "offsetof(struct dm_target_spec, sector_start)": DM.targetStart,
  "offsetof(struct dm_target_spec, length)": DM.targetLength,
  "offsetof(struct dm_target_spec, next)": DM.targetNext,
  "offsetof(struct dm_target_spec, target_type)": DM.targetType,
  "DM_MAX_TYPE_NAME": DM.targetTypeSize,
  "DM_READONLY_FLAG": DM.READONLY,
  ...DM_REQUESTS,
});

const TARGETS = [
  { start: 0n, length: 8n, type: "zero", params: "" },
  { start: 8n, length: 16n, type: "linear", params: "/dev/loop0 2048" },
];

Deno.test("dmRequest() aligns targets to 8 bytes", () => {
  const view = new DataView(dmRequest("root", { flags: DM.READONLY, targets: TARGETS }).buffer);
  assert.equal(view.getUint32(DM.dataSize, true), view.byteLength);
  assert.equal(view.getUint32(DM.targetCount, true), 2);
  assert.equal(view.getUint32(DM.headerSize + DM.targetNext, true), 48);
  assert.equal(view.getUint32(DM.headerSize + 48 + DM.targetNext, true), 56);
});

Deno.test("dmRequest() throws for a name that is too long", () => {
  assert.throws(() => dmRequest("x".repeat(128)), RangeError);
});

rootTest("DmDevice exists from create() to remove()", () => {
  const name = `test-${Deno.pid}`;
  const device = DmDevice.create(name);
  try {
    device.load([{ start: 0n, length: 8n, type: "zero", params: "" }]);
    device.resume();
    assert.equal(DmDevice.named(name).path(), device.path());
  } finally {
    device.remove();
  }
  assert.throws(() => device.path(), { code: "ENXIO" });
}, lacksDeviceMapper());

testUnless(
  !lacksDeviceMapper() && "this kernel has device mapper",
  "DmDevice.create() throws an error with the path of the control device without device mapper",
  () => {
    assert.throws(() => DmDevice.create("x"), { subject: "/dev/mapper/control" });
  },
);

const ROOT = "ab".repeat(32);
const IMAGE = { device: "/dev/loop0", dataBlocks: 100, rootHash: ROOT, salt: "0102" };

Deno.test("verityTarget() returns a table line for dm-verity", () => {
  assert.deepEqual(verityTarget({ ...IMAGE, onCorruption: "panic" }), {
    start: 0n,
    length: 800n,
    type: "verity",
    params: `1 /dev/loop0 /dev/loop0 4096 4096 100 101 sha256 ${ROOT} 0102 1 panic_on_corruption`,
  });
});

Deno.test(`verityTarget() writes "-" without a salt, and no options by default`, () => {
  assert.ok(verityTarget({ ...IMAGE, salt: "" }).params.endsWith(`sha256 ${ROOT} -`));
});

Deno.test("verityTarget() throws for a hash that is not hexadecimal", () => {
  assert.throws(() => verityTarget({ ...IMAGE, rootHash: `${ROOT} - 1 ignore` }), TypeError);
  assert.throws(() => verityTarget({ ...IMAGE, rootHash: "" }), TypeError);
});

rootTest(
  "openVerity() returns a device that reads valid blocks and fails with EIO for a changed one",
  async () => {
    const dir = await Deno.makeTempDir({ prefix: "verity-" });
    const blocks = 64;
    try {
      const path = `${dir}/image`;
      await Deno.writeFile(path, new Uint8Array(blocks * 4096).fill(7));
      const printed = await output("veritysetup", [
        "format",
        `--hash-offset=${blocks * 4096}`,
        "--salt=0102",
        path,
        path,
      ]);
      const rootHash = /Root hash:\s+([0-9a-f]+)/.exec(printed)?.[1] ?? "";
      {
        using file = await Deno.open(path, { write: true });
        await file.seek(4096 * 5, Deno.SeekMode.Start);
        await file.write(new Uint8Array([8]));
      }
      using loop = attachLoop(path, { readOnly: true, autoclear: true });
      const image = { device: loop.path, dataBlocks: blocks, rootHash, salt: "0102" };
      const device = openVerity(`test-verity-${Deno.pid}`, image);
      try {
        using opened = await Deno.open(device.path());
        const block = new Uint8Array(4096);
        assert.equal(await opened.read(block), 4096);
        assert.equal(block[0], 7);
        await opened.seek(4096 * 5, Deno.SeekMode.Start);
        await assert.rejects(opened.read(block), /os error 5/);
      } finally {
        device.remove();
      }
    } finally {
      await Deno.remove(dir, { recursive: true });
    }
  },
  lacksDeviceMapper() ?? lacksProgram("veritysetup"),
);
