import assert from "node:assert/strict";
import { deviceLinks, encodeName, filesystemId, idName } from "./mod.ts";

Deno.test("deviceLinks() returns links by disk, partition table and filesystem", () => {
  const facts = {
    name: "vda1",
    partition: 1,
    ids: ["virtio-STATE"],
    paths: ["pci-0000:00:02.0"],
    sequence: "9",
    filesystem: { type: "xfs", uuid: "u-1", label: "a b/c" },
    partitionId: "p-1",
    partitionName: "EFI system",
  } as const;
  assert.deepEqual(deviceLinks(facts), [
    "disk/by-id/virtio-STATE-part1",
    "disk/by-path/pci-0000:00:02.0-part1",
    "disk/by-uuid/u-1",
    "disk/by-label/a\\x20b\\x2fc",
    "disk/by-partuuid/p-1",
    "disk/by-partlabel/EFI\\x20system",
  ]);
  assert.deepEqual(deviceLinks({ name: "vda", ids: [], paths: [], sequence: "9" }), [
    "disk/by-diskseq/9",
  ]);
});

Deno.test("deviceLinks() ignores labels that cannot be the name of a link", () => {
  for (const label of [".", "..", "x".repeat(252), " ".repeat(70), "ü".repeat(126)]) {
    const filesystem = { type: "btrfs", label } as const;
    const links = deviceLinks({ name: "sdb", ids: ["scsi-1"], paths: [], filesystem });
    assert.deepEqual(links, ["disk/by-id/scsi-1"], label);
  }
});

Deno.test("encodeName() and idName() escape path separators", () => {
  assert.equal(encodeName("../x"), "..\\x2fx");
  assert.equal(encodeName("für"), "für");
  assert.equal(idName("  QEMU  HARDDISK_QM/0 "), "QEMU_HARDDISK_QM_0");
});

Deno.test("filesystemId() does not throw for random or truncated bytes", () => {
  assert.equal(filesystemId(new Uint8Array()), undefined);
  let state = 5;
  const random = () => (state = Math.imul(state, 1664525) + 1013904223 >>> 0) / 2 ** 32;
  const magics = [[0, "XFSB"], [0x438, "\x53\xef"], [0, "LUKS\xba\xbe"], [
    4086,
    "SWAPSPACE2",
  ]] as const;
  for (let round = 0; round < 400; round++) {
    const bytes = new Uint8Array(Math.floor(random() * 8_000)).map(() => random() * 256);
    const [at, magic] = magics[round % magics.length]!;
    for (let i = 0; i < magic.length; i++) bytes[at + i] = magic.charCodeAt(i);
    const found = filesystemId(bytes);
    assert.ok(!found?.uuid?.includes("/") || found.type === "luks");
  }
});
