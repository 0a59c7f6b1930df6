/** Tests of user volumes with loop devices and real filesystems. */
import assert from "node:assert/strict";
import { filesystemSpace, mount, unmount } from "$ffi/mount.ts";
import { lacksDeviceMapper, lacksPath, lacksProgram, output, rootTest } from "$ffi/testing.ts";
import {
  contentProperties,
  filesystemBytes,
  filesystemId,
  openBlockFile,
  openWholeDisk,
} from "$lib/disk/mod.ts";
import { writeRaidSuperblock } from "$lib/disk/testing/raid.ts";
import {
  encryptLikeTalos,
  fillPartition,
  type Layout,
  partitionImage,
} from "$lib/disk/testing/talos.ts";
import { parseMounts } from "$lib/procfs/mod.ts";
import { testVolume } from "../config/testing.ts";
import { blockDevice } from "./block_devices.ts";
import { type EncryptionDeps, hostEncryption } from "./encryption.ts";
import { discoverVolumes } from "./existing_volumes.ts";
import { attachImage, type LoopDisk, loopDisk, partitionsOf } from "./testing.ts";
import { readVolumeDisks } from "./volume_disks.ts";
import { Volumes, type WantedVolume } from "./volumes.ts";

const missing = lacksPath("/dev/loop-control") ??
  lacksProgram("mkfs.xfs", "mke2fs", "partx", "sgdisk");
const MIB = 1 << 20;

/** A machine with disks. */
class Bench implements AsyncDisposable {
  readonly directory = Deno.makeTempDirSync({ prefix: "volumes-" });
  readonly detached = new Set<LoopDisk>();
  readonly #disks: LoopDisk[] = [];
  /** The program that fails after it has run, as in a power failure. */
  interrupted = "";
  readonly lines: string[] = [];
  volumes = this.#start();

  /** `mapper` replaces the device mapper of the kernel. */
  constructor(readonly mapper?: Pick<EncryptionDeps, "map"> & { close: () => boolean }) {}

  #start(): Volumes {
    const log = (line: string) => void this.lines.push(line);
    const host = hostEncryption({
      log,
      format: async () => {},
      savedConfig: testVolume("", () => false),
    });
    return new Volumes(() => ({
      log,
      mounter: { mount, unmount },
      disks: () => {
        const specs = this.#disks.filter((one) => !this.detached.has(one)).map(({ spec }) => spec);
        return readVolumeDisks(specs, specs.map(({ id }) => ({ name: id })));
      },
      discover: async () => {
        const attached = this.#disks.filter((disk) => !this.detached.has(disk));
        const specs = attached.map(({ spec }) => spec);
        const devices = await Promise.all(specs.map(async ({ id }) => (await blockDevice(id))!));
        const contents = attached.map(({ spec, file }) => {
          const head = Deno.readFileSync(file);
          const filesystem = filesystemId(head);
          const content = contentProperties(head);
          return { name: spec.id, ids: [], paths: [], content, ...filesystem && { filesystem } };
        });
        return discoverVolumes(specs, devices, contents);
      },
      run: async (path, args) => {
        await output(path, [...args]);
        if (path.endsWith(`/${this.interrupted}`)) throw new Error("no power");
      },
      encryption: { ...host, map: this.mapper?.map ?? host.map, iterations: 1_000 },
      ...this.mapper && { closeEncrypted: this.mapper.close },
      record: testVolume(this.directory).file("volumes.json"),
    }));
  }

  async disk(serial: string, mib: number): Promise<LoopDisk> {
    this.#disks.push(await loopDisk(this.directory, serial, mib));
    return this.#disks.at(-1)!;
  }

  /** Adds a disk with partitions that fill it, and calls `fill` for each of them. */
  async talosDisk(layout: Layout, fill: (file: string) => Promise<unknown>): Promise<LoopDisk> {
    const serial = `talos-${this.#disks.length}`;
    const file = `${this.directory}/${serial}`;
    await partitionImage(file, layout);
    for (const [name] of layout) await fillPartition(file, name, fill);
    this.#disks.push(await attachImage(file, serial));
    return this.#disks.at(-1)!;
  }

  volume(name: string, provisioning = {}, more: Partial<WantedVolume> = {}): WantedVolume {
    const mountPoint = `${this.directory}/mnt/${name}`;
    const all = { diskSelector: { match: "!system_disk" }, ...provisioning };
    return { id: `u-${name}`, name, path: [name], mountPoint, provisioning: all, ...more };
  }

  /** Returns the problems as texts. */
  async apply(...wanted: WantedVolume[]): Promise<string[]> {
    const problems = await this.volumes.apply(wanted, new AbortController().signal);
    return problems.map(({ code, detail }) => `${code} ${detail}`);
  }

  async reboot(): Promise<void> {
    await this.volumes.stop();
    this.volumes = this.#start();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.volumes.stop();
    for (const disk of this.#disks) await disk[Symbol.asyncDispose]();
    await Deno.remove(this.directory, { recursive: true });
  }
}

async function mountOf({ mountPoint }: WantedVolume): Promise<string | undefined> {
  const mounts = parseMounts(await Deno.readTextFile("/proc/mounts"));
  const found = mounts.findLast(({ target }) => target === mountPoint);
  return found && `${found.source} ${found.type}`;
}

const write = ({ mountPoint }: WantedVolume) => Deno.writeTextFile(`${mountPoint}/file`, "kept");
const read = ({ mountPoint }: WantedVolume) => Deno.readTextFile(`${mountPoint}/file`);
const checksum = ({ file }: LoopDisk) => output("cksum", [file]);

rootTest(
  "Volumes creates volumes beside mounted ones, and removing one keeps its data",
  async () => {
    await using bench = new Bench();
    const { spec: { dev_path: path } } = await bench.disk("a", 400);
    const first = bench.volume("first-with-a-long-name", { maxSize: "80MiB" });
    const rest = bench.volume("rest", {}, { filesystem: { type: "ext4" } });
    const { mountPoint: _, ...raw } = bench.volume("raw", { maxSize: "20MiB" }, { id: "r-raw" });
    assert.deepEqual(await bench.apply(first), []);
    await write(first);
    assert.deepEqual(await bench.apply(rest, raw, first), []);
    assert.deepEqual([await mountOf(first), await mountOf(rest)], [
      `${path}p1 xfs`,
      `${path}p3 ext4`,
    ]);
    const sizes = Object.values(bench.volumes.statuses).map((
      { phase, size },
    ) => [phase, size / MIB]);
    assert.deepEqual(sizes, [["ready", 20], ["ready", 80], ["ready", 298]]);
    assert.match(
      await output("sgdisk", ["-v", "-p", path]),
      /No problems.*u-first.*r-raw.*u-rest/s,
    );
    assert.deepEqual(await bench.apply(), []);
    assert.equal(await mountOf(first), undefined);
    const asExt4 = { ...first, filesystem: { type: "ext4" } };
    assert.match((await bench.apply(asExt4)).join(), /^volume.failed .*contains xfs, not ext4/);
    assert.deepEqual(await bench.apply(first), []);
    assert.equal(await read(first), "kept");
  },
  missing,
);

rootTest("Volumes leaves disks with other data unchanged, and waits for a blank one", async () => {
  await using bench = new Bench();
  const whole = await bench.disk("whole", 120);
  const parted = await bench.disk("parted", 120);
  await output("mke2fs", ["-q", whole.spec.dev_path]);
  await output("sgdisk", ["-n", "1:0:+4M", parted.file]);
  const before = [await checksum(whole), await checksum(parted)];
  const volume = bench.volume("data");
  assert.match(
    (await bench.apply(volume)).join(),
    /^volume.noDisk .*other data \(.* ext2\), .*other data$/,
  );
  assert.equal(bench.volumes.statuses["u-data"]?.phase, "waiting");
  await assert.rejects(write(volume), /Read-only/);
  for (const serial of ["whole", "parted"]) {
    const selector = { diskSelector: { match: `disk.serial == "${serial}"` } };
    assert.equal(
      (await bench.apply(bench.volume("all", selector, { volumeType: "disk" }))).length,
      1,
    );
  }
  await bench.disk("small", 50);
  assert.match((await bench.apply(volume)).join(), /has only 50 MB free$/);
  const blank = await bench.disk("blank", 120);
  assert.deepEqual(await bench.apply(volume), []);
  assert.equal(await mountOf(volume), `${blank.spec.dev_path}p1 xfs`);
  assert.deepEqual([await checksum(whole), await checksum(parted)], before);
}, missing);

rootTest("Volumes leaves a RAID member unchanged, although its backup table is valid", async () => {
  await using bench = new Bench();
  const member = await bench.disk("member", 120);
  await output("sgdisk", ["--clear", member.file]);
  await using disk = await openWholeDisk(member.spec.dev_path, { writable: true });
  await writeRaidSuperblock(disk, "1.2");
  const before = await checksum(member);
  assert.match((await bench.apply(bench.volume("data"))).join(), /other data .*linux_raid_member/);
  assert.equal((await bench.apply(bench.volume("all", {}, { volumeType: "disk" }))).length, 1);
  assert.equal(await checksum(member), before);
}, missing);

rootTest(
  "Volumes mounts a volume but adds none when one copy of the table is damaged",
  async () => {
    await using bench = new Bench();
    const { spec } = await bench.disk("own", 300);
    const volume = bench.volume("data", { maxSize: "100MiB" });
    await bench.apply(volume);
    await write(volume);
    await bench.reboot();
    await using disk = await openWholeDisk(spec.dev_path, { writable: true });
    await disk.write(512, new Uint8Array(512));
    await disk.flush();
    const problems = await bench.apply(volume, bench.volume("more"));
    assert.match(problems.join(), /^volume.noDisk u-more: .*partition table is damaged\)$/);
    assert.equal(await read(volume), "kept");
  },
  missing,
);

for (const volumeType of ["partition", "disk"]) {
  rootTest(`Volumes creates a ${volumeType} volume on a disk with an empty table`, async () => {
    await using bench = new Bench();
    const { file } = await bench.disk("own", 120);
    await output("sgdisk", ["--clear", file]);
    const volume = bench.volume("data", {}, { volumeType });
    assert.deepEqual(await bench.apply(volume), []);
    await write(volume);
    await bench.reboot();
    assert.deepEqual(await bench.apply(volume), []);
    assert.equal(await read(volume), "kept");
  }, missing);
}

rootTest("Volumes does not replace a volume whose disk is missing or not selected", async () => {
  await using bench = new Bench();
  const own = await bench.disk("own", 120);
  const spare = await bench.disk("spare", 120);
  const volume = bench.volume("data");
  await bench.apply(volume);
  await write(volume);
  await bench.reboot();
  bench.detached.add(own);
  assert.match(
    (await bench.apply(volume)).join(),
    /^volume.failed .*volume's partition is missing/,
  );
  bench.detached.clear();
  const elsewhere = bench.volume("data", { diskSelector: { match: "disk.serial == 'spare'" } });
  assert.deepEqual(await bench.apply(elsewhere), []);
  assert.equal(await read(volume), "kept");
  await bench.apply();
  assert.match((await bench.apply(elsewhere)).join(), /a partition named u-data on/);
  assert.deepEqual(await partitionsOf(spare.spec.id), []);
}, missing);

for (const [type, program] of [["xfs", "mkfs.xfs"], ["ext4", "mke2fs"]] as const) {
  rootTest(`Volumes repeats an interrupted format of ${type}`, async () => {
    await using bench = new Bench();
    await bench.disk("a", 120);
    const volume = bench.volume("data", { grow: true }, { filesystem: { type } });
    bench.interrupted = program;
    assert.match((await bench.apply(volume)).join(), /no power/);
    bench.interrupted = "";
    await bench.reboot();
    assert.deepEqual(await bench.apply(volume), []);
    assert.match(await mountOf(volume) ?? "", new RegExp(` ${type}$`));
  }, missing);
}

rootTest("Volumes extends a mounted volume only with grow, and never shrinks it", async () => {
  await using bench = new Bench();
  await bench.disk("a", 300);
  const mibAfter = async (maxSize: string, grow: boolean) => {
    const volume = bench.volume("data", { maxSize, grow });
    assert.deepEqual(await bench.apply(volume), []);
    return filesystemSpace(volume.mountPoint!).sizeBytes / MIB;
  };
  const small = await mibAfter("80MiB", true);
  assert.equal(await mibAfter("250MiB", false), small);
  assert.equal(await mibAfter("250MiB", true), small + 170);
  assert.equal(await mibAfter("80MiB", true), small + 170);
}, missing);

rootTest("Volumes formats a whole disk only if the selector matches no other", async () => {
  await using bench = new Bench();
  const own = await bench.disk("own", 120);
  const other = await bench.disk("other", 120);
  const volume = bench.volume("all", {}, { volumeType: "disk" });
  assert.match((await bench.apply(volume)).join(), /must match exactly one disk, but/);
  bench.detached.add(other);
  assert.deepEqual(await bench.apply(volume), []);
  await write(volume);
  await bench.reboot();
  assert.deepEqual(await bench.apply(volume), []);
  assert.deepEqual([await mountOf(volume), await read(volume)], [
    `${own.spec.dev_path} xfs`,
    "kept",
  ]);
}, missing);

rootTest("Volumes creates nothing for a volume with an invalid value", async () => {
  await using bench = new Bench();
  const { spec } = await bench.disk("a", 120);
  const problems = await bench.apply(bench.volume("data", {}, { fault: "unknown encryption" }));
  assert.deepEqual(problems, ["volume.failed u-data: unknown encryption"]);
  assert.deepEqual(await partitionsOf(spec.id), []);
}, missing);

rootTest(
  "Volumes encrypts a volume, changes its keys, and keeps its data without them",
  async () => {
    await using bench = new Bench();
    await bench.disk("a", 120);
    const name = `test-${Deno.pid}`;
    const withKeys = (...passphrases: string[]) => {
      const keys = passphrases.map((passphrase, slot) => ({ slot, static: { passphrase } }));
      const options = ["no_read_workqueue"];
      return bench.volume(name, {}, { encryption: { provider: "luks2", keys, options } });
    };
    assert.deepEqual(await bench.apply(withKeys("a")), []);
    assert.match(await mountOf(withKeys()) ?? "", /^\/dev\/(dm-|mapper)/);
    await write(withKeys());
    assert.deepEqual(await bench.apply(withKeys("a", "b")), []);
    await bench.reboot();
    assert.match(
      (await bench.apply(withKeys("c"))).join(),
      /none of the configured keys can unlock/,
    );
    assert.match(
      (await bench.apply(bench.volume(name))).join(),
      /is encrypted, but the volume has/,
    );
    assert.deepEqual(await bench.apply(withKeys("b")), []);
    assert.equal(await read(withKeys()), "kept");
  },
  missing ?? lacksDeviceMapper(),
);

rootTest("Volumes reports a removed encrypted volume until its device can be closed", async () => {
  // A kernel without the device mapper can run this, too.
  let isBusy = true;
  await using bench = new Bench({ map: () => "null", close: () => !isBusy });
  await bench.disk("a", 120);
  const encryption = { provider: "luks2", keys: [{ slot: 0, static: { passphrase: "a" } }] };
  const { mountPoint: _, ...raw } = bench.volume(`used-${Deno.pid}`, {}, { encryption });
  assert.deepEqual(await bench.apply(raw), []);
  const whileBusy = await bench.apply();
  isBusy = false;
  assert.deepEqual(whileBusy, [`volume.inUse ${raw.id} is still unlocked`]);
  assert.deepEqual(await bench.apply(), []);
}, missing ?? lacksPath("/dev/mapper"));

rootTest("Volumes mounts exactly one existing filesystem, and never formats", async () => {
  await using bench = new Bench();
  const existing = (match: string, mount = {}) =>
    bench.volume("old", {}, {
      id: "e-old",
      isExisting: true,
      discovery: { volumeSelector: { match } },
      mount,
    });
  const blank = await bench.disk("blank", 16);
  const before = await checksum(blank);
  assert.match(
    (await bench.apply(existing("true"))).join(),
    /^volume.noDisk .*no recognized filesystem/,
  );
  for (const serial of ["a", "b"]) {
    await output("mke2fs", ["-qt", "ext4", (await bench.disk(serial, 16)).spec.dev_path]);
  }
  assert.match((await bench.apply(existing("true"))).join(), /^volume.failed .* select one/);
  const volume = existing('volume.name == "extfs" && disk.serial == "a"');
  assert.deepEqual(await bench.apply(volume), []);
  await write(volume);
  assert.deepEqual(await bench.apply(existing('disk.serial == "b"', { readOnly: true })), []);
  await assert.rejects(write(volume), /Read-only/);
  assert.deepEqual(await bench.apply(volume), []);
  assert.equal(await read(volume), "kept");
  await bench.apply();
  assert.deepEqual([await mountOf(volume), await checksum(blank)], [undefined, before]);
}, missing);

rootTest("Volumes mounts no other filesystem with the label of an existing volume", async () => {
  await using bench = new Bench();
  const existing = (match: string) =>
    bench.volume("old", {}, {
      id: "e-old",
      isExisting: true,
      discovery: { volumeSelector: { match } },
    });
  const labelled = async (serial: string) => {
    const disk = await bench.disk(serial, 16);
    await output("mke2fs", ["-qt", "ext4", "-L", "photos", disk.spec.dev_path]);
    return disk;
  };
  const volume = existing('volume.label == "photos"');
  const own = await labelled("own");
  assert.deepEqual(await bench.apply(volume), []);

  const foreign = await labelled("foreign");
  await bench.reboot();
  assert.deepEqual(await bench.apply(volume), []);
  assert.equal(await mountOf(volume), `${own.spec.dev_path} ext4`);

  bench.detached.add(own);
  await bench.reboot();
  assert.match((await bench.apply(volume)).join(), /^volume.noDisk .* previously used filesystem/);
  assert.doesNotMatch(await mountOf(volume) ?? "", /ext4$/);

  // Only the administrator can choose another filesystem.
  assert.deepEqual(await bench.apply(existing('disk.serial == "foreign"')), []);
  assert.equal(await mountOf(volume), `${foreign.spec.dev_path} ext4`);
}, missing);

/** Like Talos, these commands create a filesystem without a label that fills its device. */
const TALOS_FORMATS = {
  xfs: (file: string) => output("mkfs.xfs", ["-q", "--unsupported", file]),
  ext4: (file: string) => output("mke2fs", ["-qt", "ext4", "-b", "4096", file]),
};

for (const type of ["xfs", "ext4"] as const) {
  rootTest(
    `Volumes keeps Talos' ${type} volume when a file imitates our format marker`,
    async () => {
      await using bench = new Bench();
      await bench.talosDisk([["EPHEMERAL", 64], ["u-data", 64]], TALOS_FORMATS[type]);
      const volume = bench.volume("data", { grow: true }, { filesystem: { type } });
      assert.deepEqual(await bench.apply(volume), []);
      await write(volume);
      const { location, size } = bench.volumes.statuses["u-data"]!;
      await bench.reboot();
      {
        // A pod that fills the volume can get the block where our marker would be.
        await using file = await openBlockFile(location, { writable: true, sizeBytes: size });
        await file.write(filesystemBytes(size), new TextEncoder().encode("NODENOTE format u-data"));
      }
      assert.deepEqual(await bench.apply(volume), []);
      assert.equal(await read(volume), "kept");
      assert.doesNotMatch(bench.lines.join("\n"), /creating|Cannot/);
    },
    missing,
  );
}

rootTest("Volumes reports a volume that Talos encrypted, and does not change it", async () => {
  await using bench = new Bench();
  const disk = await bench.talosDisk([["u-data", 32]], (file) => encryptLikeTalos(file, "right"));
  const before = await checksum(disk);
  const keys = [{ static: { passphrase: "right" } }, { nodeID: {} }, { tpm: {} }];
  const settings = keys.map((key) => ({
    encryption: { provider: "luks2", keys: [{ slot: 0, ...key }] },
  }));
  for (const more of [...settings, {}]) {
    const volume = bench.volume("data", { grow: true }, more);
    const [problem = ""] = await bench.apply(volume);
    assert.equal(problem.split(" ")[0], "volume.unsupportedEncryption");
    assert.match(problem, /cannot decrypt \/dev\/loop\d+p1: its key slots use argon2id/);
    await assert.rejects(write(volume), /Read-only/);
  }
  assert.equal(await checksum(disk), before);
}, missing ?? lacksProgram("cryptsetup"));

Deno.test("discoverVolumes() leaves out the system partitions of a Talos disk", () => {
  const plain = { readOnly: false, sizeBytes: MIB, blank: false };
  const contents = ["EFI", "STATE", "EPHEMERAL", "u-data"]
    .map((partitionName, i) => ({ name: `sda${i + 1}`, partitionName, ids: [], paths: [] }));
  const devices = [
    { ...plain, name: "sda", talos: "Talos" },
    ...contents.map(({ name }) => ({ ...plain, name, disk: "sda" })),
  ];
  const found = discoverVolumes([{ id: "sda" } as LoopDisk["spec"]], devices, contents);
  assert.deepEqual(found.map(({ volume }) => volume.partition_label), ["u-data"]);
});
