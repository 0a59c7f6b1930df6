import assert from "node:assert/strict";
import { type DeviceFacts, diskPaths } from "$lib/disk/mod.ts";
import { fakeSysfs } from "$lib/disk/testing/sysfs.ts";
import { tempDir } from "$lib/files/mod.ts";
import { DeviceLinks, devicePath, updateLinks, wantedLinks } from "./udevd.ts";

const disk = (name: string, id: string, uuid?: string): DeviceFacts => ({
  name,
  ids: [id],
  paths: [],
  ...(uuid ? { filesystem: { type: "xfs", uuid } } : {}),
});

async function withDev(run: (dev: string) => Promise<void>): Promise<void> {
  await using dev = await tempDir();
  await run(dev.path);
}

Deno.test("updateLinks() creates, changes and removes links, and keeps those of other programs", async () => {
  await withDev(async (dev) => {
    await Deno.mkdir(`${dev}/disk/by-dname`, { recursive: true });
    await Deno.symlink("../../vdz", `${dev}/disk/by-dname/other`);
    assert.equal(
      await updateLinks(dev, wantedLinks([disk("vda", "one", "u1"), disk("vdb", "two")])),
      3,
    );
    assert.equal(await Deno.readLink(`${dev}/disk/by-id/one`), "../../vda");
    assert.equal(await Deno.readLink(`${dev}/disk/by-uuid/u1`), "../../vda");
    assert.equal(
      await updateLinks(dev, wantedLinks([disk("vda", "one", "u1"), disk("vdb", "two")])),
      0,
    );
    assert.equal(await updateLinks(dev, wantedLinks([disk("vdc", "one")])), 3);
    assert.equal(await Deno.readLink(`${dev}/disk/by-id/one`), "../../vdc");
    await assert.rejects(Deno.lstat(`${dev}/disk/by-uuid/u1`), Deno.errors.NotFound);
    assert.equal(await Deno.readLink(`${dev}/disk/by-dname/other`), "../../vdz");
  });
});

Deno.test("wantedLinks() assigns a link that two devices claim to the first one", () => {
  const links = wantedLinks([disk("vda", "same"), disk("vdb", "same")]);
  assert.deepEqual([...links], [["disk/by-id/same", "vda"]]);
});

Deno.test("wantedLinks() doesn't move a link to a disk that is attached later", () => {
  const later = { ...disk("sda", "same"), sequence: "12" };
  const earlier = { ...disk("sdb", "same"), sequence: "9" };
  assert.equal(wantedLinks([later, earlier]).get("disk/by-id/same"), "sdb");
});

Deno.test("devicePath() tells the disks of two SCSI hosts on one controller apart", async () => {
  const controller = "/sys/devices/pci0000:00/0000:00:06.0";
  const sys = fakeSysfs({ [controller]: "host4 host5" });
  const onHost = async (name: string, host: number): Promise<DeviceFacts> => {
    const directory = `${controller}/host${host}/target${host}:0:1/${host}:0:1:0/block/${name}`;
    return { name, ids: [], paths: await diskPaths(sys, directory) };
  };
  const facts = () => Promise.all([onHost("sda", 5), onHost("sdb", 4)]);
  const prefix = "/dev/disk/by-path/pci-0000:00:06.0-scsi";
  assert.equal(await devicePath(`${prefix}-0:0:1:0`, facts), "/dev/sdb");
  assert.equal(await devicePath(`${prefix}-1:0:1:0`, facts), "/dev/sda");
});

Deno.test("devicePath() finds the device of a link that does not exist yet", async () => {
  const facts = () => Promise.resolve([disk("sda", "ata-one"), disk("sdb", "ata-two")]);
  assert.equal(await devicePath("/dev/disk/by-id/ata-two", facts), "/dev/sdb");
  for (const path of ["/dev/disk/by-id/ata-three", "/dev/sda"]) {
    assert.equal(await devicePath(path, facts), path);
  }
});

Deno.test("DeviceLinks combines events into one scan, and scans again for later events", async () => {
  await withDev(async (dev) => {
    let scans = 0;
    const links = new DeviceLinks({
      dev,
      log: assert.fail,
      facts() {
        if (++scans === 1) links.wake();
        return Promise.resolve([disk("vda", `look-${scans}`)]);
      },
    });
    assert.equal(links.isSettled, false);
    for (let event = 0; event < 50; event++) links.wake();
    assert.equal(links.isSettled, false);
    await links.idle();
    assert.deepEqual([scans, links.isSettled], [2, true]);
    assert.equal(await Deno.readLink(`${dev}/disk/by-id/look-2`), "../../vda");
    links.wake();
    assert.equal(links.isSettled, false);
    await links.idle();
  });
});

Deno.test("DeviceLinks logs an error, and scans again after the next event", async () => {
  await withDev(async (dev) => {
    const logged: string[] = [];
    const links = new DeviceLinks({
      dev,
      log: (line) => logged.push(line),
      facts: () => Promise.reject(new Error("no /sys")),
    });
    const line = "Cannot update the links in /dev: no /sys";
    links.wake();
    await links.idle();
    assert.deepEqual(logged, [line]);
    links.wake();
    await links.idle();
    assert.deepEqual(logged, [line, line]);
  });
});
