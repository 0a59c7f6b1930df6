import assert from "node:assert/strict";
import { filesystemSpace, growXfs, MS, STATFS, UMOUNT, unmount } from "./mount.ts";
import { inOwnProcess, lacksPath, lacksProgram, layoutTest, output, rootTest } from "./testing.ts";

layoutTest(
  "MS and UMOUNT",
  ["sys/mount.h", "linux/mount.h"],
  {
    ...Object.fromEntries(Object.entries(MS).map(([name, value]) => [`MS_${name}`, value])),
    MNT_FORCE: UMOUNT.FORCE,
    MNT_DETACH: UMOUNT.DETACH,
    MNT_EXPIRE: UMOUNT.EXPIRE,
    UMOUNT_NOFOLLOW: UMOUNT.NOFOLLOW,
  },
);

/** Each script runs in its own mount namespace, so the mounts of this host do not change. */
function mountTest(name: string, script: string, want: unknown): void {
  const run = async () => {
    const dir = await Deno.makeTempDir({ prefix: "mount-" });
    try {
      const head = `import { bindMount, moveMount, moveRoot, mount, mountAsync, MS, remount,
        setPropagation, unmount, whileMounted } from "$ffi/mount.ts";
        const dir = ${JSON.stringify(dir)};
        const mounts = () => Deno.readTextFileSync("/proc/self/mountinfo").split("\\n")
          .map((line) => line.split(" ")).filter((f) => f[4]?.startsWith(dir));
        const tmpfs = (target: string, flags = 0, data = "") => {
          Deno.mkdirSync(target, { recursive: true });
          mount({ source: "tmpfs", target, type: "tmpfs", flags, data });
        };
        const code = (fn: () => void) => { try { fn(); return "done"; }
          catch (e) { return (e as { code?: string }).code; } };
        const say = (value: unknown) => console.log(JSON.stringify(value));\n`;
      assert.deepEqual(await inOwnProcess(head + script, ["unshare", "--mount"]), want);
    } finally {
      await Deno.remove(dir, { recursive: true });
    }
  };
  rootTest(name, run, lacksProgram("unshare"));
}

mountTest(
  "mount() passes flags and data to the filesystem, and unmount() removes it",
  `tmpfs(dir, MS.NOSUID | MS.NODEV | MS.NOEXEC, "size=64k,mode=0750");
   const [at] = mounts();
   const mode = Deno.statSync(dir).mode! & 0o777;
   unmount(dir);
   say({ flags: at?.[5], size: at?.at(-1)?.includes("size=64k"), mode, left: mounts().length });`,
  { flags: "rw,nosuid,nodev,noexec,relatime", size: true, mode: 0o750, left: 0 },
);

mountTest(
  "whileMounted() unmounts, and returns the result or the error of its callback",
  `const request = { source: "tmpfs", target: dir, type: "tmpfs" };
   const given = await whileMounted(request, async () => "given");
   const failure = await whileMounted(request, async () => {
     await Deno.open(dir + "/file", { write: true, create: true });
     throw new Error("full");
   }).catch((error) => error.message);
   say({ given, failure, left: mounts().length });`,
  { given: "given", failure: "full", left: 0 },
);

mountTest(
  "mount() throws ENODEV for an unknown filesystem",
  `say(code(() => mount({ source: "x", target: dir, type: "nosuchfs" })));`,
  "ENODEV",
);

mountTest(
  "mountAsync() mounts like mount(), and rejects with its error",
  `await mountAsync({ source: "tmpfs", target: dir, type: "tmpfs", data: "size=64k" });
   const size = mounts()[0]?.at(-1)?.includes("size=64k");
   const failure = await mountAsync({ source: "x", target: dir, type: "nosuchfs" })
     .catch((error) => error.code);
   say({ size, failure });`,
  { size: true, failure: "ENODEV" },
);

mountTest(
  "bindMount() with RDONLY is read-only only at the target",
  `tmpfs(dir + "/a"); Deno.mkdirSync(dir + "/b");
   bindMount(dir + "/a", dir + "/b", { flags: MS.RDONLY | MS.NOSUID });
   Deno.writeTextFileSync(dir + "/a/file", "seen");
   const refused = code(() => Deno.writeTextFileSync(dir + "/b/other", ""));
   say({ text: Deno.readTextFileSync(dir + "/b/file"), refused });`,
  { text: "seen", refused: "EROFS" },
);

mountTest(
  "bindMount() with recursive includes mounts below the source",
  `tmpfs(dir + "/a"); tmpfs(dir + "/a/sub"); Deno.writeTextFileSync(dir + "/a/sub/f", "x");
   tmpfs(dir + "/b"); tmpfs(dir + "/c");
   bindMount(dir + "/a", dir + "/b"); bindMount(dir + "/a", dir + "/c", { recursive: true });
   const files = (d: string) => [...Deno.readDirSync(d)].map((e) => e.name);
   say({ plain: files(dir + "/b/sub"), recursive: files(dir + "/c/sub") });`,
  { plain: [], recursive: ["f"] },
);

mountTest(
  "remount() makes a mount read-only",
  `tmpfs(dir); remount(dir, MS.RDONLY); say(code(() => Deno.writeTextFileSync(dir + "/f", "")));`,
  "EROFS",
);

mountTest(
  "setPropagation() sets the propagation in mountinfo",
  `tmpfs(dir); const tag = () => mounts()[0]?.[6]?.replace(/:.*/, "");
   setPropagation(dir, "shared"); const shared = tag();
   setPropagation(dir, "private", { recursive: true }); say({ shared, private: tag() });`,
  { shared: "shared", private: "-" },
);

mountTest(
  "moveMount() moves a mount with its files",
  `tmpfs(dir + "/a"); Deno.writeTextFileSync(dir + "/a/f", "x"); Deno.mkdirSync(dir + "/b");
   moveMount(dir + "/a", dir + "/b");
   say({ places: mounts().map((m) => m[4]!.slice(dir.length)),
     text: Deno.readTextFileSync(dir + "/b/f") });`,
  { places: ["/b"], text: "x" },
);

mountTest(
  "moveRoot() changes the root directory for synchronous and asynchronous calls",
  `tmpfs(dir); Deno.writeTextFileSync(dir + "/only", "here");
   moveRoot(dir);
   const names = [...Deno.readDirSync("/")].map((entry) => entry.name);
   say({ names, cwd: Deno.cwd(), text: await Deno.readTextFile("/only") });`,
  { names: ["only"], cwd: "/", text: "here" },
);

mountTest(
  "unmount() throws EBUSY while a file is open, and detaches with UMOUNT.DETACH",
  `const { UMOUNT } = await import("$ffi/mount.ts");
   tmpfs(dir); const file = Deno.openSync(dir + "/f", { write: true, create: true });
   const busy = code(() => unmount(dir)); unmount(dir, UMOUNT.DETACH); file.close();
   say({ busy, left: mounts().length });`,
  { busy: "EBUSY", left: 0 },
);

mountTest(
  "unmountAsync() unmounts, and rejects with EBUSY while a file is open",
  `const { unmountAsync } = await import("$ffi/mount.ts");
   tmpfs(dir); const file = Deno.openSync(dir + "/f", { write: true, create: true });
   const busy = await unmountAsync(dir).catch((error) => error.code);
   file.close(); await unmountAsync(dir);
   say({ busy, left: mounts().length });`,
  { busy: "EBUSY", left: 0 },
);

Deno.test("unmount() throws an error with the path when the mount point does not exist", () => {
  assert.throws(() => unmount("/nowhere"), { syscall: "umount2", subject: "/nowhere" });
});

layoutTest("STATFS", ["sys/vfs.h"], {
  "sizeof(struct statfs)": STATFS.size,
  "offsetof(struct statfs, f_type)": STATFS.type,
  "offsetof(struct statfs, f_blocks)": STATFS.blocks,
  "offsetof(struct statfs, f_bfree)": STATFS.freeBlocks,
  "offsetof(struct statfs, f_bavail)": STATFS.availableBlocks,
  "offsetof(struct statfs, f_files)": STATFS.files,
  "offsetof(struct statfs, f_ffree)": STATFS.freeFiles,
  "offsetof(struct statfs, f_frsize)": STATFS.fragmentSize,
  "offsetof(struct statfs, f_flags)": STATFS.flags,
});

rootTest("filesystemSpace() returns size and free space of a tmpfs", async () => {
  const dir = await Deno.makeTempDir();
  const room = await inOwnProcess<Record<string, unknown>>(
    `import { filesystemSpace, mount, MS } from "$ffi/mount.ts";
     const target = ${JSON.stringify(dir)}, data = "size=1m,nr_inodes=10";
     mount({ source: "tmpfs", target, type: "tmpfs", data });
     Deno.writeFileSync(target + "/f", new Uint8Array(1 << 19));
     mount({ source: "", target, type: "", flags: MS.REMOUNT | MS.RDONLY });
     console.log(JSON.stringify(filesystemSpace(target)));`,
    ["unshare", "--mount"],
  );
  assert.deepEqual(room, {
    type: 0x01021994,
    sizeBytes: 1 << 20,
    freeBytes: 1 << 19,
    availableBytes: 1 << 19,
    files: 10,
    freeFiles: 8,
    readOnly: true,
  });
  await Deno.remove(dir);
}, lacksProgram("unshare"));

Deno.test("filesystemSpace() throws ENOENT with the path", () => {
  assert.throws(() => filesystemSpace("/nowhere"), { code: "ENOENT", subject: "/nowhere" });
});

const MIB = 1 << 20;

/** Returns why tests of XFS cannot run on this kernel, if so. */
function lacksXfs(): string | undefined {
  return /\bxfs$/m.test(Deno.readTextFileSync("/proc/filesystems"))
    ? undefined
    : "this kernel has no XFS";
}

rootTest("growXfs() grows the filesystem to the size of the device", async () => {
  const dir = await Deno.makeTempDir({ prefix: "xfs-" });
  const file = `${dir}/disk`;
  await Deno.writeFile(file, new Uint8Array());
  await Deno.truncate(file, 320 * MIB);
  try {
    await output("mkfs.xfs", ["-q", file]);
    await Deno.truncate(file, 640 * MIB);
    const grown = await inOwnProcess(
      `import { attachLoop } from "$ffi/block_device.ts"; import { mount, unmount } from "$ffi/mount.ts";
       import { filesystemSpace, growXfs } from "$ffi/mount.ts";
       using loop = attachLoop(${JSON.stringify(file)}, { autoclear: true });
       const target = ${JSON.stringify(dir)};
       mount({ source: loop.path, target, type: "xfs" });
       const size = () => Math.round(filesystemSpace(target).sizeBytes / ${100 * MIB});
       const steps = [size(), growXfs(target, ${640 * MIB}), size(), growXfs(target, ${640 * MIB})];
       unmount(target);
       console.log(JSON.stringify(steps));`,
      ["unshare", "--mount"],
    );
    assert.deepEqual(grown, [3, true, 6, false]);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
}, lacksXfs() ?? lacksPath("/dev/loop-control") ?? lacksProgram("mkfs.xfs", "unshare"));

Deno.test("growXfs() throws ENOTTY with the path when the filesystem is not XFS", () => {
  assert.throws(() => growXfs("/proc", MIB), { code: "ENOTTY", subject: "/proc" });
});
