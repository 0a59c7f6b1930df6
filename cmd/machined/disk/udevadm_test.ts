import assert from "node:assert/strict";
import { basename, dirname } from "node:path/posix";
import { exists, lacksProgram, output, rootTest } from "$ffi/testing.ts";
import { deviceLinks } from "$lib/disk/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { testProgram, unpackedFile } from "$lib/files/test_programs.ts";
import { blockFacts } from "./block_devices.ts";
import { writeUdevDatabase } from "./udev_database.ts";

const UDEVADM = testProgram("udevadm");
/** udev's rules and helper programs, which an unpacked udevadm still looks for in /lib/udev. */
const RULES = unpackedFile("udevadm", "lib/udev") ?? "/lib/udev";
const missing = lacksProgram(UDEVADM, "losetup", "sgdisk", "addpart", "unshare");

/**
 * Returns the links of a device according to udev's rules, without changing /dev or /run of the
 * host.
 */
async function udevLinks(name: string): Promise<string[]> {
  await using dir = await tempDir();
  // For a partition, udev imports the properties of its disk first.
  const path = await Deno.realPath(`/sys/class/block/${name}`);
  const disk = exists(`${path}/partition`) ? basename(dirname(path)) : name;
  const test = (of: string) => `"${UDEVADM}" test /sys/class/block/${of} 2>/dev/null`;
  const script = `cd /dev && cp -a null ${disk} ${disk === name ? "" : name} ${dir.path} &&
    mount --bind ${dir.path} /dev && mount -t tmpfs run /run && mkdir /run/udev &&
    mount --bind "${RULES}" /lib/udev &&
    { ${disk === name ? "" : `${test(disk)} >&2;`} ${test(name)}; }`;
  const stdout = await output("unshare", ["--mount", "sh", "-c", script]);
  const links = /^DEVLINKS=(.*)$/m.exec(stdout)?.[1] ?? "";
  return links.split(" ").filter((link) => link.startsWith("/dev/disk/"))
    .map((link) => link.replace("/dev/", "")).sort();
}

async function ownLinks(name: string): Promise<string[]> {
  const facts = (await blockFacts(() => {})).find((device) => device.name === name);
  assert.ok(facts, `${name} was not found`);
  return deviceLinks(facts).sort();
}

/** Returns the content of a device according to udevadm with our database, and to blkid. */
async function contentOf(name: string): Promise<{ own: string[]; probed: string[] }> {
  await using run = await tempDir();
  await writeUdevDatabase(await blockFacts(() => {}), `${run.path}/udev/data`);
  const script = `mount --bind ${run.path} /run &&
    "${UDEVADM}" info --query=property /dev/${name}`;
  const lines = (text: string) =>
    text.match(/^ID_(FS_(TYPE|USAGE|UUID|LABEL_ENC)|PART_TABLE_TYPE)=.*/gm)?.sort() ?? [];
  return {
    own: lines(await output("unshare", ["--mount", "sh", "-c", script])),
    probed: lines(await output("blkid", ["--probe", "--output=udev", `/dev/${name}`])),
  };
}

/** Creates a loop device with a sparse file of 512 MiB that `make` has filled. */
async function withLoop(
  make: (path: string) => Promise<unknown>,
  run: (name: string) => Promise<void>,
): Promise<void> {
  const path = await Deno.makeTempFile();
  await Deno.truncate(path, 512 << 20);
  await make(path);
  const loop = (await output("losetup", ["--find", "--show", "--partscan", path])).trim();
  try {
    await run(loop.replace("/dev/", ""));
  } finally {
    await output("losetup", ["--detach", loop]);
    await Deno.remove(path);
  }
}

const FILESYSTEMS: readonly { program: string; args: string[] }[] = [
  { program: "mkfs.ext4", args: ["-q", "-L", "daten für uns"] },
  { program: "mkfs.ext3", args: ["-q", "-L", "a\nE:X=1"] },
  { program: "mkfs.vfat", args: ["-n", "EFI BOOT"] },
  { program: "mkfs.vfat", args: ["-F", "32"] },
  { program: "mkfs.xfs", args: ["-q", "-L", "EPHEMERAL"] },
  { program: "mkfs.btrfs", args: ["-q", "-L", "a/b c"] },
  { program: "mkswap", args: ["-q", "-L", "swap#1"] },
  {
    program: "cryptsetup",
    args: ["luksFormat", "-q", "--pbkdf=pbkdf2", "--pbkdf-force-iterations=1000", "--label=vault"],
  },
];

for (const { program, args } of FILESYSTEMS) {
  rootTest(
    `blockFacts() finds the same links and properties as udev after ${program} ${args.join(" ")}`,
    async () => {
      const key = await Deno.makeTempFile();
      await Deno.writeTextFile(key, "a key of a test");
      const more = program === "cryptsetup" ? [key] : [];
      await withLoop((path) => output(program, [...args, path, ...more]), async (name) => {
        const own = await ownLinks(name);
        assert.deepEqual(own, await udevLinks(name));
        assert.ok(own.some((link) => link.startsWith("disk/by-uuid/")), own.join());
        const content = await contentOf(name);
        assert.deepEqual(content.own, content.probed);
      });
      await Deno.remove(key);
    },
    missing ?? lacksProgram(program),
  );
}

rootTest("blockFacts() finds the same links for partitions as udev", async () => {
  const table = [
    "-n",
    "1:2048:18431",
    "-c",
    "1:EFI system",
    "-n",
    "2:18432:51199",
    "-c",
    "2:STATE",
  ];
  await withLoop((path) => output("sgdisk", [...table, path]), async (name) => {
    // Some kernels do not read partition tables automatically.
    for (const part of ["1 2048 16384", "2 18432 32768"]) {
      await output("addpart", [`/dev/${name}`, ...part.split(" ")]).catch(() => {});
    }
    const names = [name, `${name}p1`, `${name}p2`];
    assert.ok((await ownLinks(`${name}p1`)).includes("disk/by-partlabel/EFI\\x20system"));
    for (const name of names) assert.deepEqual(await ownLinks(name), await udevLinks(name), name);
    assert.deepEqual((await contentOf(name)).own, ["ID_PART_TABLE_TYPE=gpt"]);
  });
}, missing);

rootTest("writeUdevDatabase() does not describe an OSD of Ceph as a blank disk", async () => {
  const label = (path: string) =>
    Deno.writeTextFile(path, "bluestore block device\n").then(() => Deno.truncate(path, 8 << 20));
  await withLoop(label, async (name) => {
    const { own, probed } = await contentOf(name);
    assert.deepEqual(own, probed);
    assert.ok(own.includes("ID_FS_TYPE=ceph_bluestore"));
  });
}, missing);

rootTest("writeUdevDatabase() has a file for each block device, and for no other", async () => {
  const directory = await Deno.makeTempDir();
  const names = (path: string) => Array.fromAsync(Deno.readDir(path), ({ name }) => name);
  await Deno.writeTextFile(`${directory}/b999:0`, "");
  // Other tests add and remove devices meanwhile.
  const before = await names("/sys/dev/block");
  await writeUdevDatabase([], directory);
  const files = await names(directory);
  const after = await names("/sys/dev/block");
  for (const number of new Set(before).intersection(new Set(after))) {
    assert.ok(files.includes(`b${number}`), number);
  }
  assert.ok(!files.includes("b999:0"));
  await Deno.remove(directory, { recursive: true });
});

rootTest("blockFacts() finds the same links for the disks of this host as udev", async () => {
  const names = (await Array.fromAsync(Deno.readDir("/sys/class/block"))).map(({ name }) => name)
    .filter((name) => /^(vd|nvme|sd)/.test(name));
  for (const name of names) {
    if ((await Deno.readTextFile(`/sys/class/block/${name}/size`)).trim() === "0") continue;
    assert.deepEqual(await ownLinks(name), await udevLinks(name), name);
  }
}, missing);
