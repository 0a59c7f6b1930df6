import assert from "node:assert/strict";
import { VOLUME_HEAD_BYTES } from "$lib/disk/mod.ts";
import { type ConfigVolumeDeps, findVolume, hostVolumes, readConfigVolume } from "./sources.ts";

const NEVER = new AbortController().signal;

function isoHead(label: string): Uint8Array {
  const head = new Uint8Array(VOLUME_HEAD_BYTES);
  const put = (at: number, text: string) =>
    head.set([...text].map((letter) => letter.charCodeAt(0)), at);
  put(32_768, "\x01CD001");
  put(32_808, label.padEnd(32));
  return head;
}

const volume = (name: string, disk = name) => ({ path: `/dev/${name}`, disk });

/**
 * A machine with an empty drive and a disk. The ISO with this file appears at the third attempt.
 */
function setUp(file: string | undefined, label = "metal-iso") {
  let scans = 0;
  let nowMs = 0;
  const log: string[] = [];
  const deps: ConfigVolumeDeps = {
    modules: {
      load: () => Promise.resolve(),
      loadDrivers: () => Promise.resolve(void scans++),
    },
    volumes: {
      list: () =>
        Promise.resolve(["sr0", "vda", ...scans > 2 ? ["sr1"] : []].map((name) => volume(name))),
      head: (device) =>
        device === "/dev/sr0"
          ? Promise.reject(new Error("No medium found"))
          : Promise.resolve(device === "/dev/sr1" ? isoHead(label) : new Uint8Array(512)),
      open: (device, type, name) => {
        assert.deepEqual([device, type, name], ["/dev/sr1", "iso9660", "config.yaml"]);
        return file === undefined
          ? Promise.reject(new Error("No such file or directory"))
          : Promise.resolve(new Blob([file]).stream());
      },
    },
    clock: {
      now: () => nowMs,
      monotonic: () => nowMs,
      sleep: (ms) => Promise.resolve(void (nowMs += ms)),
    },
    log: (line) => log.push(line),
  };
  return { deps, log };
}

Deno.test("readConfigVolume() waits for the labelled volume and reads its file", async () => {
  const { deps, log } = setUp("version: v1alpha1\n");
  const bytes = await readConfigVolume(deps, NEVER);
  assert.equal(new TextDecoder().decode(bytes), "version: v1alpha1\n");
  assert.deepEqual(log, ["found the configuration on /dev/sr1 (iso9660)"]);
});

Deno.test("readConfigVolume() fails after the time limit and names the label", async () => {
  const { deps } = setUp("x", "debian 12");
  await assert.rejects(
    readConfigVolume(deps, NEVER),
    /no ISO 9660 or FAT volume with the label "metal-iso" .* 60 s/,
  );
});

Deno.test("readConfigVolume() names the file and the device if the file is missing", async () => {
  const { deps } = setUp(undefined);
  await assert.rejects(
    readConfigVolume(deps, NEVER),
    /Cannot read "config\.yaml" on \/dev\/sr1: No such file or directory/,
  );
});

for (
  const { name, devices, want } of [
    {
      name: "prefers a CD",
      devices: [volume("vdb"), volume("sr0")],
      want: "/dev/sr0",
    },
    {
      name: "counts a hybrid image and its partition as one volume",
      devices: [volume("sdb"), volume("sdb1", "sdb")],
      want: "/dev/sdb",
    },
    { name: "refuses to choose between two disks", devices: [volume("sdb"), volume("vdb")] },
    { name: "refuses to choose between two CDs", devices: [volume("sr0"), volume("sr1")] },
  ]
) {
  Deno.test(`readConfigVolume() ${name}`, async () => {
    const { deps } = setUp("");
    const opened: string[] = [];
    const read = readConfigVolume({
      ...deps,
      volumes: {
        list: () => Promise.resolve(devices),
        head: () => Promise.resolve(isoHead("metal-iso")),
        open(path) {
          opened.push(path);
          return Promise.resolve(new Blob([""]).stream());
        },
      },
    }, NEVER);
    if (want === undefined) {
      const [first, second] = devices.map(({ path }) => path);
      await assert.rejects(
        read,
        new RegExp(`${first} and ${second} have the same label "metal-iso"`),
      );
    } else {
      await read;
    }
    assert.deepEqual(opened, want === undefined ? [] : [want]);
  });
}

Deno.test("hostVolumes() skips devices that were removed after the kernel listed them", async () => {
  const partitions = await Deno.makeTempFile();
  try {
    const header = "major minor  #blocks  name\n\n";
    await Deno.writeTextFile(partitions, `${header}  11        0     364544 removed0\n`);
    const volumes = hostVolumes({ mount: () => {}, unmount: () => {} }, partitions);
    assert.deepEqual(await volumes.list(), []);
  } finally {
    await Deno.remove(partitions);
  }
});

Deno.test("readConfigVolume() reads only a CD once pods may have run", async () => {
  const { deps } = setUp("a");
  const read = (name: string) =>
    readConfigVolume({
      ...deps,
      hasRun: true,
      volumes: {
        list: () => Promise.resolve([volume(name)]),
        head: () => Promise.resolve(isoHead("metal-iso")),
        open: () => Promise.resolve(new Blob(["a"]).stream()),
      },
    }, NEVER);
  assert.equal((await read("sr0")).length, 1);
  await assert.rejects(read("vdb"), /\/dev\/vdb: a pod could have written/);
});

Deno.test("findVolume() does not prefer a read-only disk, which can be the volume of a pod", async () => {
  const devices = [{ ...volume("vdb"), readOnly: false }, { ...volume("vdc"), readOnly: true }];
  const volumes = {
    ...setUp("").deps.volumes,
    list: () => Promise.resolve(devices),
    head: () => Promise.resolve(isoHead("cidata")),
  };
  await assert.rejects(findVolume(volumes, "cidata"), /have the same label/);
});
