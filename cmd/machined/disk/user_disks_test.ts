/** Tests of `machine.disks` with loop devices and real filesystems. */
import assert from "node:assert/strict";
import { formatPath } from "$lib/config/mod.ts";
import { formatWithMarker, type Gpt, openBlockFile, partitionDevice } from "$lib/disk/mod.ts";
import { writeRaidSuperblock } from "$lib/disk/testing/raid.ts";
import { deletePartitions, partitionImage } from "$lib/disk/testing/talos.ts";
import { Fd, O } from "$ffi/fd.ts";
import { parseMounts } from "$lib/procfs/mod.ts";
import { attachLoop, isBusy } from "$ffi/block_device.ts";
import { mount, MS, unmount } from "$ffi/mount.ts";
import { lacksPath, lacksProgram, output, rootTest } from "$ffi/testing.ts";
import { readConfig } from "../config/store.ts";
import type { UserDisk } from "./user_disk_places.ts";
import {
  incompleteDisks,
  mountDisks,
  newDiskProblems,
  sameDiskFault,
  unmountUserDisks,
} from "./user_disks.ts";
import { mkfsArguments } from "./partitions.ts";

const MIB = 1 << 20;
const missing = lacksPath("/dev/loop-control") ??
  lacksProgram("mkfs.xfs", "addpart", "delpart");

/** A loop device with its mount points. */
class Bench implements AsyncDisposable {
  readonly lines: string[] = [];
  readonly incomplete = new Set<string>();
  readonly #mounted: string[] = [];
  #shown = 0;
  constructor(readonly directory: string, readonly file: string, readonly path: string) {}

  /** With `capacityMib`, writes fail with an I/O error after this amount. */
  static async make(mib: number, content = "", capacityMib?: number): Promise<Bench> {
    const directory = await Deno.makeTempDir({ prefix: "user-disks-" });
    const store = `${directory}/store`;
    await Deno.mkdir(store);
    if (capacityMib) {
      mount({ source: "store", target: store, type: "tmpfs", data: `size=${capacityMib}m` });
    }
    const file = `${store}/disk`;
    await Deno.writeTextFile(file, content);
    await Deno.truncate(file, mib * MIB);
    using loop = attachLoop(file);
    return new Bench(directory, file, loop.path);
  }

  /** Returns a configured disk with partitions of these sizes, mounted in the directory. */
  disk(...sizes: number[]): UserDisk {
    const partitions = sizes.map((size, i) => ({ size, mountpoint: `${this.directory}/${i}` }));
    return { device: this.path, partitions };
  }

  async mount(...disks: UserDisk[]): Promise<Record<string, string>> {
    this.lines.length = 0;
    const used = await mountDisks(disks, {
      log: (line) => this.lines.push(line),
      appearMs: 0,
      incomplete: this.incomplete,
      mounter: {
        mount: (request) => {
          mount(request);
          this.#mounted.push(request.target);
        },
      },
      showPartitions: (disk, gpt) => this.#show(disk, gpt),
      async format({ name, sizeBytes, unfinished }, label) {
        await using device = await openBlockFile(`/dev/${name}`, { writable: true, sizeBytes });
        const force = unfinished !== undefined;
        await formatWithMarker(device, label, async (bytes) => {
          await output("mkfs.xfs", mkfsArguments(device.name, { label, bytes, force }));
        });
      },
    }, new AbortController().signal);
    return Object.fromEntries(used);
  }

  /** Creates the partitions, because some kernels do not read partition tables. */
  async #show(disk: string, gpt: Gpt): Promise<void> {
    for (const { number, firstSector, lastSector } of gpt.partitions) {
      const extent = [firstSector, lastSector - firstSector + 1].map(String);
      if (number > this.#shown) await output("addpart", [disk, String(number), ...extent]);
    }
    this.#shown = Math.max(this.#shown, gpt.partitions.length);
  }

  /**
   * Unmounts everything and waits until the partitions are unused. A concurrent test may have
   * copied the mounts into its own namespace, which keeps the filesystems mounted until it ends.
   */
  async unmount(): Promise<void> {
    for (const target of this.#mounted.splice(0).reverse()) unmount(target);
    for (let i = 1; i <= this.#shown; i++) {
      const partition = partitionDevice(this.path, i);
      for (let retries = 600; isBusy(partition); retries--) {
        assert.ok(retries > 0, `${partition} is still in use`);
        await new Promise((resolve) => setTimeout(resolve, 500));
      }
    }
  }

  /** Removes a partition device. Another process may have it open for a moment. */
  async #hide(number: number): Promise<void> {
    for (let retries = 60;; retries--) {
      try {
        await output("delpart", [this.path, String(number)]);
        return;
      } catch (error) {
        if (retries === 0 || !/busy/.test(String(error))) throw error;
        await new Promise((resolve) => setTimeout(resolve, 500));
      }
    }
  }

  async [Symbol.asyncDispose]() {
    await this.unmount();
    for (let i = 1; i <= this.#shown; i++) await this.#hide(i);
    await output("losetup", ["-d", this.path]);
    const mounts = await Deno.readTextFile("/proc/mounts");
    if (mounts.includes(` ${this.directory}/store `)) unmount(`${this.directory}/store`);
    await Deno.remove(this.directory, { recursive: true });
  }
}

rootTest(
  "mountDisks() partitions an empty disk once, and only mounts it afterwards",
  async () => {
    await using bench = await Bench.make(512);
    const disk = bench.disk(128 * MIB, 0);
    assert.deepEqual(await bench.mount(disk), { [bench.path]: "machine.disks[0]" });
    const mounts = await Deno.readTextFile("/proc/mounts");
    for (const i of [0, 1]) {
      const device = partitionDevice(bench.path, i + 1);
      assert.match(mounts, new RegExp(`^${device} ${bench.directory}/${i} xfs rw,.*noatime`, "m"));
    }
    assert.match(bench.lines[0]!, /is blank: creating 2 partitions on it$/);
    await Deno.writeTextFile(`${bench.directory}/1/kept`, "data");
    await bench.unmount();
    await bench.mount(disk);
    assert.equal(await Deno.readTextFile(`${bench.directory}/1/kept`), "data");
    assert.ok(bench.lines.every((line) => / is on /.test(line)), bench.lines.join("\n"));
  },
  missing,
);

rootTest("mountDisks() logs that a disk hides files at its mount point", async () => {
  await using bench = await Bench.make(512);
  await Deno.mkdir(`${bench.directory}/0/pvc`, { recursive: true });
  await Deno.writeTextFile(`${bench.directory}/0/pvc/table`, "data");
  await bench.mount(bench.disk(0));
  assert.match(bench.lines.join("\n"), /hides existing files such as ".*\/0\/pvc\/table"/);
}, missing);

rootTest(
  "mountDisks() repeats an interrupted format, and repairs the partition table",
  async () => {
    await using bench = await Bench.make(512);
    await bench.mount(bench.disk(0));
    await bench.unmount();
    const path = partitionDevice(bench.path, 1);
    {
      const sizeBytes = 510 * MIB;
      await using device = await openBlockFile(path, { writable: true, sizeBytes });
      const cut = formatWithMarker(device, "USER-1", async () => {
        await device.write(0, new Uint8Array(4096));
        throw new Error("no power");
      });
      await assert.rejects(cut, /no power/);
      await using disk = await openBlockFile(bench.path, { writable: true, sizeBytes: 512 * MIB });
      await disk.write(512, new Uint8Array(512));
      await disk.flush();
    }
    await bench.mount(bench.disk(0));
    const logged = bench.lines.join("\n");
    assert.match(
      logged,
      /restoring the partition table from its other copy: primary table: not found/,
    );
    assert.match(logged, /is partially formatted: creating the filesystem/);
    assert.match(logged, / is on /);
  },
  missing,
);

rootTest(
  "mountDisks() refuses a disk with other data, and makes its mount point read-only",
  async () => {
    await using bench = await Bench.make(256, "somebody's data");
    assert.deepEqual(await bench.mount(bench.disk(0)), {});
    assert.match(
      bench.lines[0]!,
      /^Cannot mount machine\.disks\[0\]\.partitions\[0\] at \S+: machine\.disks\[0\]\.device: \/dev\/loop\d+: it is not blank.*choose another disk/,
    );
    const head = (await Deno.readFile(bench.file)).subarray(0, 15);
    assert.equal(new TextDecoder().decode(head), "somebody's data");
    await assert.rejects(Deno.writeTextFile(`${bench.directory}/0/file`, ""), /ead-only/);
  },
  missing,
);

rootTest("mountDisks() partitions a disk with an empty partition table", async () => {
  await using bench = await Bench.make(128);
  await partitionImage(bench.file, [["old", 126]]);
  await deletePartitions(bench.file);
  assert.deepEqual(await bench.mount(bench.disk(0)), { [bench.path]: "machine.disks[0]" });
}, missing);

rootTest("mountDisks() doesn't restore its old partition table on a RAID member", async () => {
  await using bench = await Bench.make(128);
  await partitionImage(bench.file, [["USER-1", 126]]);
  await using disk = await openBlockFile(bench.file, { writable: true });
  await writeRaidSuperblock(disk, "1.2");
  const before = await output("cksum", [bench.file]);
  assert.deepEqual(await bench.mount(bench.disk(0)), {});
  assert.match(bench.lines[0]!, /reformatted as linux_raid_member/);
  assert.equal(await output("cksum", [bench.file]), before);
}, missing);

rootTest("mountDisks() refuses a Talos disk image that has not booted yet", async () => {
  await using bench = await Bench.make(70);
  await partitionImage(bench.file, [["EFI", 2], ["BIOS", 1], ["BOOT", 64], ["META", 1]]);
  assert.deepEqual(await bench.mount(bench.disk(0)), {});
  assert.match(bench.lines[0]!, /: it contains Talos; choose another disk$/);
}, missing);

rootTest(
  "mountDisks() partitions no disk with invalid values, and mounts partitions by their number",
  async () => {
    await using bench = await Bench.make(512);
    const disk = bench.disk(128 * MIB, 0);
    bench.incomplete.add("machine.disks[0]");
    await bench.mount(disk);
    assert.match(
      bench.lines.join("\n"),
      /not partitioned because machine\.disks\[0\] contains invalid values/,
    );
    await bench.unmount();
    bench.incomplete.clear();
    const [first, second] = disk.partitions ?? [];
    await bench.mount({ ...disk, partitions: [{ size: first!.size! }, second!] });
    assert.match(bench.lines.at(-1) ?? "", /1 is on \/dev\/loop\d+p2$/);
  },
  missing,
);

Deno.test("incompleteDisks() returns the entries with invalid values", () => {
  const disk = (device: string, partitions: string) =>
    `{ device: ${device}, partitions: [${partitions}] }`;
  const text = `version: v1alpha1
machine:
  install: { disk: /dev/sda }
  disks:
    - ${disk("sdb", "{ mountpoint: /var/mnt/b }")}
    - ${disk("/dev/sdc", "{ mountpoint: /var/mnt/c }")}
    - ${disk("/dev/sdd", "{ mountpoint: /mnt/d, size: 1GB }, { mountpoint: /var/mnt/d }")}
    - ${disk("/dev/sde", "{ mountpoint: /var/mnt/e, size: 50% }")}
cluster: { controlPlane: { endpoint: "https://10.0.0.1:6443" } }
`;
  const { config, invalid, positions } = readConfig({ source: text, mode: "metal", repair: true });
  assert.ok(config && positions);
  assert.deepEqual(config.machine.disks?.map(({ device, partitions }) => [device, partitions]), [
    ["/dev/sdc", [{ mountpoint: "/var/mnt/c" }]],
    ["/dev/sdd", [{ size: 1e9 }, { mountpoint: "/var/mnt/d" }]],
    ["/dev/sde", [{ mountpoint: "/var/mnt/e" }]],
  ]);
  assert.deepEqual([...incompleteDisks({ text, config, invalid, positions })], [
    "machine.disks[1]",
    "machine.disks[2]",
  ]);
});

Deno.test("mountDisks() rejects when it is aborted while it waits for a disk", async () => {
  const abort = new AbortController();
  const unused = () => Promise.reject(new Error("the disk does not exist"));
  const mounting = mountDisks([{ device: "/dev/missing", partitions: [{ mountpoint: "/mnt" }] }], {
    log: () => {},
    appearMs: Infinity,
    mounter: { mount: unused },
    showPartitions: unused,
    format: unused,
  }, abort.signal);
  abort.abort(new Error("shutting down"));
  await assert.rejects(mounting, /shutting down/);
});

Deno.test("mountDisks() does not use a disk that has the name of a missing one", async () => {
  const directory = await Deno.makeTempDir({ prefix: "user-disks-" });
  const mountpoint = `${await Deno.realPath(directory)}/etcd`;
  const mounted: string[] = [];
  const lines: string[] = [];
  try {
    await mountDisks([{ device: "/dev/null", partitions: [{ mountpoint }] }], {
      log: (line) => lines.push(line),
      appearMs: 0,
      missing: new Set(["machine.disks[0]"]),
      mounter: { mount: ({ type, target }) => void mounted.push(`${type} ${target}`) },
      showPartitions: () => Promise.resolve(),
      format: () => Promise.reject(new Error("formatted")),
    }, new AbortController().signal);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
  assert.match(
    lines.join("\n"),
    /the disk is missing, and its name now belongs to another disk/,
  );
  assert.deepEqual(mounted, [`tmpfs ${mountpoint}`]);
});

/** Returns what mountDisks() logs about a disk that it must not partition, format or mount. */
async function refusalOf(disk: UserDisk): Promise<string[]> {
  const lines: string[] = [];
  await mountDisks([disk], {
    log: (line) => lines.push(line),
    appearMs: 0,
    mounter: { mount: () => assert.fail("mounted") },
    showPartitions: () => assert.fail("partitioned"),
    format: () => assert.fail("formatted"),
  }, new AbortController().signal);
  return lines;
}

Deno.test("mountDisks() refuses links with names that a pod can give to its own disk", async () => {
  const links = ["by-label/DATA", "by-uuid/1-2", "by-partlabel/DATA", "by-partuuid/1-2"];
  for (const link of [...links, "by-id/lvm-pv-uuid-1"]) {
    const disk = { device: `/dev//disk/${link}`, partitions: [{ mountpoint: "relative" }] };
    const lines = await refusalOf(disk);
    assert.match(
      lines[0] ?? "",
      /a pod could give its own disk the same label or UUID; use a link/,
    );
  }
});

Deno.test("mountDisks() reports the entry of a partition that cannot be mounted", async () => {
  const directory = await Deno.makeTempDir({ prefix: "user-disks-" });
  const target = `${directory}/data`;
  const unused = () => Promise.reject(new Error("the disk does not exist"));
  const faults: [string, string][] = [];
  await mountDisks([{ device: "/dev/no-such-disk", partitions: [{ mountpoint: target }] }], {
    log: () => {},
    appearMs: 0,
    mounter: { mount: unused },
    showPartitions: unused,
    format: unused,
    onFault: (place, problem) => void faults.push([formatPath(place), problem]),
  }, new AbortController().signal);
  await Deno.remove(directory, { recursive: true });
  assert.equal(faults.length, 1);
  assert.equal(faults[0]?.[0], "machine.disks[0].partitions[0]");
  assert.match(faults[0]?.[1] ?? "", /^Cannot mount \S+\/data: .*there is no such disk/);
});

rootTest("mountDisks() continues with the other disks if one is missing or too small", async () => {
  await using bench = await Bench.make(256);
  const gone = {
    device: "/dev/no-such-disk",
    partitions: [{ size: 0, mountpoint: `${bench.directory}/gone` }],
  };
  await bench.mount(gone, bench.disk(512 * MIB, 0));
  assert.match(bench.lines.join("\n"), /no-such-disk: there is no such disk/);
  assert.match(bench.lines.join("\n"), /disks\[1\]\.device: \S+: .*it has 256 MiB/);
  await bench.unmount();
  await bench.mount(gone, bench.disk(0));
  assert.match(bench.lines.join("\n"), /0 is on \/dev\/loop\d+p1/);
}, missing);

rootTest("mountDisks() refuses a second entry for the same disk by another name", async () => {
  await using bench = await Bench.make(256);
  const device = `${bench.directory}/by-id`;
  await Deno.symlink(bench.path, device);
  const partitions = [{ size: 0, mountpoint: `${bench.directory}/1` }];
  await bench.mount(bench.disk(0), { device, partitions });
  const logged = bench.lines.join("\n");
  assert.match(logged, /\/0 is on \/dev\/loop\d+p1$/m);
  assert.match(
    logged,
    /^Cannot mount machine\.disks\[1\]\.partitions\[0\] at .* already listed in machine\.disks\[0\]; list/m,
  );
  assert.equal(logged.match(/creating the filesystem/g)?.length, 1);
  await assert.rejects(Deno.writeTextFile(`${bench.directory}/1/file`, ""), /ead-only/);
}, missing);

Deno.test("sameDiskFault() finds two names of one disk, and reads the disks only for links", async () => {
  const disk = (name: string) => ({ name, ids: [`ata-${name}`], paths: [] });
  let reads = 0;
  const faultOf = (...devices: string[]) =>
    sameDiskFault(devices.map((device) => ({ device })), () => {
      reads++;
      return Promise.resolve([disk("sda"), disk("sdb")]);
    });
  assert.equal(await faultOf("/dev/sda", "/dev/sdb"), undefined);
  assert.equal(await faultOf("/dev/disk/by-id/ata-sda"), undefined);
  assert.equal(reads, 0);
  assert.equal(await faultOf("/dev/disk/by-id/ata-sda", "/dev/disk/by-id/ata-sdb"), undefined);
  assert.equal(
    await faultOf("/dev/sdb", "/dev/sda", "/dev/disk/by-id/ata-sdb"),
    "machine.disks[2].device: /dev/disk/by-id/ata-sdb: this disk is already listed in " +
      "machine.disks[0]; list all of its partitions in that entry",
  );
  assert.equal(reads, 2);
});

rootTest("mountDisks() does not follow a symbolic link at a mount point", async () => {
  await using bench = await Bench.make(256);
  await Deno.symlink("/etc", `${bench.directory}/0`);
  await bench.mount(bench.disk(0));
  assert.match(bench.lines.join("\n"), /mountpoint resolves to \/etc: remove the symbolic link/);
  assert.doesNotMatch(await Deno.readTextFile("/proc/mounts"), / \/etc (xfs|tmpfs)/);
}, missing);

Deno.test("mountDisks() creates no directory at the target of a symbolic link", async () => {
  const directory = await Deno.realPath(await Deno.makeTempDir({ prefix: "user-disks-" }));
  try {
    await Deno.mkdir(`${directory}/other`);
    await Deno.symlink("other", `${directory}/link`);
    const partitions = [{ mountpoint: `${directory}/link/a/b` }];
    const lines = await refusalOf({ device: "/dev/no-such-disk", partitions });
    assert.deepEqual(await Array.fromAsync(Deno.readDir(`${directory}/other`)), []);
    const fault =
      `mountpoint resolves to ${directory}/other: remove the symbolic link in ${directory}`;
    assert.ok(lines.at(-1)?.endsWith(fault), lines.join("\n"));
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
});

rootTest(
  "mountDisks() continues after a write error when the disk works again",
  async () => {
    await using bench = await Bench.make(512, "", 2);
    await bench.mount(bench.disk(0));
    assert.match(
      bench.lines.join("\n"),
      /Cannot mount machine\.disks\[0\]\.partitions\[0\] at \S+: /,
    );
    await assert.rejects(Deno.writeTextFile(`${bench.directory}/0/file`, ""), /ead-only/);
    await bench.unmount();
    const store = `${bench.directory}/store`;
    mount({ source: "store", target: store, type: "tmpfs", flags: MS.REMOUNT, data: "size=600m" });
    await bench.mount(bench.disk(0));
    assert.match(bench.lines.join("\n"), /is partially formatted/);
    assert.match(bench.lines.join("\n"), /0 is on \/dev\/loop\d+p1/);
  },
  missing,
);

rootTest("mountDisks() does not change a disk that is read-only or in use", async () => {
  await using bench = await Bench.make(512);
  await output("blockdev", ["--setro", bench.path]);
  await bench.mount(bench.disk(0));
  assert.match(bench.lines[0]!, /disks\[0\]\.device: \/dev\/loop\d+: it is read-only$/);
  await bench.unmount();
  await output("blockdev", ["--setrw", bench.path]);
  using _held = Fd.open(bench.path, O.RDWR | O.EXCL);
  await bench.mount(bench.disk(0));
  assert.match(bench.lines[0]!, /: it is in use; choose another disk/);
}, missing);

Deno.test("unmountUserDisks() unmounts only the disks and the mounts inside them", async () => {
  const mounts = await Deno.readTextFile("/proc/mounts");
  const targets = parseMounts(mounts).map(({ target }) => target);
  const unmounted: string[] = [];
  const partitions = [{ size: 0, mountpoint: "/proc/" }, { size: 0, mountpoint: "/pro" }];
  const running = { value: { config: { machine: { disks: [{ device: "/dev/x", partitions }] } } } };
  await unmountUserDisks({
    config: { running } as unknown as Parameters<typeof unmountUserDisks>[0]["config"],
    mounter: { unmount: (target) => void unmounted.push(target) },
    log: () => {},
  }).run(new AbortController().signal);
  const below = targets.filter((target) => target === "/proc" || target.startsWith("/proc/"));
  assert.ok(below.length > 0);
  assert.deepEqual(unmounted, below.toReversed());
});

Deno.test("newDiskProblems() reports new entries that name no disk", async () => {
  const disks = ["/dev/renamed", "/dev/missing", "/dev/null"].map((device) => ({ device }));
  const problems = await newDiskProblems(disks, disks.slice(0, 1), () => Promise.resolve([]));
  assert.deepEqual(problems.map(({ code }) => code), ["config.diskRefused", "config.diskRefused"]);
  assert.match(
    problems.map(({ detail }) => detail).join("\n"),
    /^machine.disks.1..device: .* no such disk.*\nmachine.disks.2..device: .* not a disk$/,
  );
});
