import assert from "node:assert/strict";
import { dirname, join } from "node:path";
import { bindMount, unmountAsync } from "$ffi/mount.ts";
import { rootTest } from "$ffi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { filesSetting } from "./files.ts";
import { PinnedDirectory } from "./pinned_directory.ts";
import { settingsWorld } from "./testing.ts";
import type { UserFile } from "./user_files.ts";

const { signal } = new AbortController();

function entry(op: string, path: string, content: string): UserFile {
  return { op, path, content, permissions: 0o644 };
}

/** A root directory with these files. `boot()` returns a function that applies entries. */
async function rootWith(files: Record<string, string>) {
  const directory = await tempDir();
  const root = directory.path;
  for (const [path, text] of Object.entries(files)) {
    await Deno.mkdir(dirname(join(root, path)), { recursive: true });
    await Deno.writeTextFile(join(root, path), text, { mode: 0o640 });
  }
  return Object.assign(directory, {
    read: (path: string) => Deno.readTextFile(join(root, path)).catch(() => undefined),
    boot() {
      const setting = filesSetting({
        mounter: { bindMount, unmount: unmountAsync },
        log() {},
        root,
      });
      return async (...entries: UserFile[]) => await setting.apply(entries, undefined, signal);
    },
  });
}

for (const reboots of [false, true]) {
  Deno.test(`filesSetting() undoes removed entries on /var (after a reboot: ${reboots})`, async () => {
    await using root = await rootWith({ "/var/old": "old", "/var/list": "a\n" });
    const first = root.boot();
    const apply = (...entries: UserFile[]) => (reboots ? root.boot() : first)(...entries);
    const read = () => Promise.all(["/var/d/new", "/var/old", "/var/list"].map(root.read));
    for (const text of ["one\n", "two\n"]) {
      const problems = await apply(
        entry("create", "/var/d/new", text),
        entry("overwrite", "/var/old", text),
        entry("append", "/var/list", text),
      );
      assert.deepEqual([problems, await read()], [[], [text, text, `a\n${text}`]]);
    }
    await Deno.writeTextFile(join(root.path, "var/list"), "of a pod\n", { append: true });
    await apply();
    assert.deepEqual(await read(), [undefined, "old", "a\nof a pod\n"]);
    assert.equal((await Deno.stat(join(root.path, "var/old"))).mode! & 0o777, 0o640);
    assert.deepEqual(await Array.fromAsync(Deno.readDir(`${root.path}/var/system/user-files`)), []);
  });
}

Deno.test("filesSetting() keeps a file that had the same content before", async () => {
  await using root = await rootWith({ "/var/a": "text" });
  const apply = root.boot();
  await apply(entry("create", "/var/a", "text"));
  await apply();
  assert.equal(await root.read("/var/a"), "text");
});

Deno.test("filesSetting() keeps a file that another program has changed", async () => {
  await using root = await rootWith({});
  const apply = root.boot();
  await apply(entry("create", "/var/a", "text"));
  await Deno.writeTextFile(join(root.path, "var/a"), "data");
  await apply();
  assert.equal(await root.read("/var/a"), "data");
});

Deno.test("filesSetting() appends several texts only once, even after several boots", async () => {
  await using root = await rootWith({ "/var/list": "a\n" });
  const boot = async (...contents: string[]) => {
    await root.boot()(...contents.map((text) => entry("append", "/var/list", text)));
    return await root.read("/var/list");
  };
  assert.equal(await boot("b", "c\n"), "a\nb\nc\n");
  assert.equal(await boot("b", "c\n"), "a\nb\nc\n");
  assert.equal(await boot("b", "c\n", "d\n"), "a\nb\nc\nd\n");
  assert.equal(await boot(), "a\n");
});

Deno.test("filesSetting() reports an entry that fails, and leaves a later file there alone", async () => {
  await using root = await rootWith({ "/var/other": "" });
  const apply = root.boot();
  assert.deepEqual(await apply(entry("create", "/var/a", ""), entry("overwrite", "/var/b", "")), [{
    code: "config.fileRefused",
    subject: "/var/b",
    detail: 'Cannot overwrite "/var/b": the file does not exist',
    field: ["machine", "files", 1],
  }]);
  await Deno.writeTextFile(join(root.path, "var/b"), "of a pod");
  await apply();
  assert.equal(await root.read("/var/b"), "of a pod");
});

rootTest("filesSetting() replaces and removes the mounts over files outside of /var", async () => {
  await using root = await rootWith({ "/etc/list": "a\n", "/var/other": "" });
  const apply = root.boot();
  const read = () => Promise.all(["/etc/list", "/etc/new", "/var/etc/list"].map(root.read));
  try {
    for (const text of ["b\n", "c\n"]) {
      await apply(
        ...["/etc/list", "/etc/list", "/etc/new"].map((path, i) => entry("append", path, i + text)),
      );
      const list = `a\n0${text}1${text}`;
      assert.deepEqual(await read(), [list, `2${text}`, list]);
    }
  } finally {
    await apply();
  }
  assert.deepEqual(await read(), ["a\n", undefined, undefined]);
});

Deno.test("PinnedDirectory follows no link, even if it appears after the directory was opened", async () => {
  await using root = await rootWith({ "/var/app/x": "", "/node/secret": "key" });
  await using directory = await PinnedDirectory.open(root.path, "/var/app");
  await Deno.symlink(join(root.path, "node/secret"), join(root.path, "var/app/link"));
  await Deno.rename(join(root.path, "var/app"), join(root.path, "var/moved"));
  await Deno.symlink(join(root.path, "node"), join(root.path, "var/app"));
  await assert.rejects(PinnedDirectory.open(root.path, "/var/app"));
  await assert.rejects(directory.read("link"));
  await directory.write("secret", { bytes: new Uint8Array([65]), permissions: 0o600 });
  assert.deepEqual([await root.read("/node/secret"), await root.read("/var/moved/secret")], [
    "key",
    "A",
  ]);
});

Deno.test("filesSetting() predicts each entry that it then refuses, and writes nothing", async () => {
  await using root = await rootWith({ "/var/file": "a", "/var/d/file": "a", "/etc/file": "a" });
  await Deno.symlink("d", `${root.path}/var/link`);
  const mounter = { bindMount() {}, unmount() {} };
  await using node = settingsWorld(filesSetting({ mounter, log() {}, root: root.path }));
  const wrong = [
    entry("overwrite", "/etc/none", "b"),
    entry("overwrite", "/var/none", "b"),
    entry("append", "/etc/no/directory", "b"),
    entry("create", "/var/d", "b"),
    entry("create", "/var/file/below", "b"),
    entry("create", "/var/link/file", "b"),
  ];
  const right = [
    entry("overwrite", "/etc/file", "b"),
    entry("create", "/var/new", "b"),
    entry("overwrite", "/var/new", "c"),
  ];
  const files = [...wrong, ...right];
  // /var is not mounted in maintenance mode.
  assert.deepEqual(await node.predict({ files }), [
    'Cannot overwrite "/etc/none": the file does not exist',
  ]);
  node.settings.start();
  await node.apply({});
  const paths = (await node.predict({ files })).map((detail) => /"(.*?)"/.exec(detail)?.[1]);
  assert.deepEqual(paths, wrong.map(({ path }) => path));
  assert.equal(await root.read("/var/new"), undefined);
  const apply = filesSetting({ mounter, log() {}, root: root.path }).apply;
  assert.deepEqual((await apply(files, undefined, signal))?.map(({ subject }) => subject), paths);
});
