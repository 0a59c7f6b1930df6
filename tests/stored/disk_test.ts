/** Opens what a disk stores outside of filesystems: META, the partition table and markers. */
import assert from "node:assert/strict";
import { readDiskFailure } from "$lib/bootloader/boot_area.ts";
import { isStartFailure } from "$lib/bootloader/mod.ts";
import { isNodeGpt, META, probe, readGpt, readMeta } from "$lib/disk/mod.ts";
import type { Encryption } from "../../cmd/machined/disk/encryption.ts";
import { MetaStore } from "../../cmd/machined/disk/meta.ts";
import { Slots, type StagedUpgrade, type UpgradeRecord } from "../../cmd/machined/release/slots.ts";
import { BASELINE } from "./baseline.ts";
import { failOnLog, MACHINE_UUID, sampleDisk, samplePath } from "./samples.ts";

async function openMeta(): Promise<MetaStore> {
  const partition = await sampleDisk("disk/meta");
  return new MetaStore({ open: async () => partition, log: failOnLog });
}

function slotsOn(meta: MetaStore): Slots {
  const withEsp = <T>(work: (root: string) => Promise<T>) => work(samplePath("esp"));
  return new Slots({ disk: "/dev/test", running: "a", meta, withEsp });
}

Deno.test("readMeta() finds a saved value for each number in META", async () => {
  const { values, fault } = await readMeta(await sampleDisk("disk/meta"));
  assert.equal(fault, undefined);
  assert.deepEqual(new Set(values.keys()), new Set(Object.values(META)));
});

Deno.test("Slots reads the saved upgrades, the configuration URL and the oldest safe release", async () => {
  const slots = slotsOn(await openMeta());
  const record: UpgradeRecord = {
    ...BASELINE,
    version: "v0.6.1",
    slot: "b",
    from: "v0.6.0",
    state: "trying",
    layers: ["iscsi-tools"],
    cause: "the kubelet is down",
  };
  const staged: StagedUpgrade = {
    image: "registry.example.com/installer:v0.6.2",
    preserve: false,
    healthyParts: { services: ["kubelet"] },
  };
  assert.deepEqual(await slots.record(), record);
  assert.deepEqual(await slots.takeStaged(), staged);
  assert.equal(await slots.configUrl(), "https://config.example.com/w1");
  assert.equal(await slots.oldestSafe(), "v99.0.0");
  const rolledBack = { kind: "rolledBack", version: "v0.6.1", cause: "the kubelet is down" };
  assert.deepEqual(await slots.bootState(), rolledBack);
});

Deno.test("MetaStore reads the saved keys of STATE and the mark of a reset", async () => {
  const meta = await openMeta();
  const encryption: Encryption = { provider: "luks2", keys: [{ slot: 0, nodeID: {} }] };
  assert.deepEqual(await meta.read("stateEncryption"), [encryption]);
  assert.equal(await meta.read("ignoresDisks"), true);
});

Deno.test("readGpt() and readDiskFailure() read the first MiB of a saved system disk", async () => {
  const start = await sampleDisk("disk/first-mib");
  const read = async (offset: number, length: number) =>
    offset < start.sizeBytes ? await start.read(offset, length) : new Uint8Array(length);
  const reading = await readGpt({ ...start, sizeBytes: 2 ** 31, read });
  assert.ok(reading && isNodeGpt(reading.gpt));
  const failure = await readDiskFailure(start) ?? "";
  assert.match(failure, /^Cannot mount STATE/);
  assert.ok(isStartFailure(failure, "b"));
});

Deno.test("probe() recognizes the saved markers of interrupted work", async () => {
  const probed = async (name: string) => await probe(await sampleDisk(`markers/${name}`));
  assert.deepEqual((await probed("wipe")).unfinished, { work: "wipe" });
  assert.deepEqual((await probed("install")).unfinished, { work: "install" });
  assert.deepEqual((await probed("format")).unfinished, { work: "format", label: "STATE" });
  assert.equal((await probed("moved")).movedTo, MACHINE_UUID);
});
