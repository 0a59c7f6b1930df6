import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { type PathEnvironment, talosconfigPath } from "./file.ts";
import {
  addContext,
  changeTalosconfig,
  contextOf,
  credentials,
  lockFile,
  openTalosconfig,
  saveTalosconfig,
  Talosconfig,
} from "./mod.ts";

async function inFolder(test: (dir: string) => Promise<void>): Promise<void> {
  await using dir = await tempDir();
  await test(dir.path);
}

async function list(dir: string): Promise<string[]> {
  return (await Array.fromAsync(Deno.readDir(dir))).map(({ name }) => name).sort();
}

Deno.test("openTalosconfig() creates a missing file and its folders, readable by its owner only", () =>
  inFolder(async (dir) => {
    const path = `${dir}/talos/deep/config.yaml`;
    assert.deepEqual((await openTalosconfig(Deno, path)).names, []);
    assert.equal(await Deno.readTextFile(path), 'context: ""\ncontexts: {}\n');
    assert.equal((await Deno.stat(path)).mode! & 0o777, 0o600);
    assert.equal((await Deno.stat(`${dir}/talos`)).mode! & 0o777, 0o700);
  }));

Deno.test("openTalosconfig() does not replace a file that another process creates meanwhile", () =>
  inFolder(async (dir) => {
    const path = `${dir}/config`;
    let reads = 0;
    const readTextFile: typeof Deno.readTextFile = async (file) => {
      if (reads++ > 0) return await Deno.readTextFile(file);
      await Deno.writeTextFile(path, "context: other\n");
      throw new Deno.errors.NotFound();
    };
    const config = await openTalosconfig({ ...Deno, readTextFile }, path);
    assert.equal(config.current, "other");
    assert.equal(await Deno.readTextFile(path), "context: other\n");
  }));

Deno.test("changeTalosconfig() loses no change when calls run concurrently", () =>
  inFolder(async (dir) => {
    const path = `${dir}/config`;
    const names = ["a", "b", "c", "d", "e"];
    const context = { endpoints: ["x"], nodes: [] };
    await Promise.all(names.map(async (name) => {
      await changeTalosconfig(Deno, path, (config) => addContext(config, name, context));
    }));
    assert.deepEqual((await openTalosconfig(Deno, path)).names.sort(), names);
    assert.deepEqual(await list(dir), ["config"]);
  }));

Deno.test("lockFile() opens the file for writing, as NFS requires, unless it is read-only", () =>
  inFolder(async (dir) => {
    const path = `${dir}/.kube/config`;
    const modes: string[] = [];
    let isReadOnly = false;
    const open: typeof Deno.open = async (file, options) => {
      modes.push(options?.write ? "write" : "read");
      if (options?.write && isReadOnly) throw new Deno.errors.PermissionDenied();
      return await Deno.open(file, options);
    };
    (await lockFile({ ...Deno, open }, path))[Symbol.dispose]();
    assert.deepEqual(modes, ["write"]);
    isReadOnly = true;
    (await lockFile({ ...Deno, open }, path))[Symbol.dispose]();
    assert.deepEqual(modes, ["write", "write", "read"]);
    await assert.rejects(lockFile({ ...Deno, open }, `${dir}/b`), Deno.errors.PermissionDenied);
  }));

Deno.test("openTalosconfig() names an invalid file and does not change it", () =>
  inFolder(async (dir) => {
    const path = `${dir}/config`;
    await Deno.writeTextFile(path, "- x\n");
    await assert.rejects(openTalosconfig(Deno, path), {
      message: `Cannot read talosconfig: the file is not a YAML mapping (in "${path}")`,
    });
    assert.equal(await Deno.readTextFile(path), "- x\n");
  }));

Deno.test("openTalosconfig() returns no contexts if the file is missing and cannot be created", () =>
  inFolder(async (dir) => {
    const path = `${dir}/config`;
    const open = () => Promise.reject(new Deno.errors.PermissionDenied("denied (os error 13)"));
    assert.deepEqual((await openTalosconfig({ ...Deno, open }, path)).names, []);
    await assert.rejects(changeTalosconfig({ ...Deno, open }, path, (config) => config), {
      message: `Cannot write talosconfig "${path}": denied`,
    });
  }));

Deno.test("openTalosconfig() says why it cannot read a file", () =>
  inFolder(async (dir) => {
    await assert.rejects(openTalosconfig(Deno, dir), {
      message: `Cannot read talosconfig "${dir}": is a directory`,
    });
  }));

Deno.test("saveTalosconfig() restricts the mode, keeps a symbolic link and leaves no temporary file", () =>
  inFolder(async (dir) => {
    await Deno.writeTextFile(`${dir}/real`, "", { mode: 0o644 });
    await Deno.symlink("real", `${dir}/config`);
    const config = addContext(Talosconfig.empty(), "a", { endpoints: ["x"], nodes: [] });
    await saveTalosconfig(Deno, `${dir}/config`, config);
    assert.deepEqual(await list(dir), ["config", "real"]);
    assert.ok((await Deno.lstat(`${dir}/config`)).isSymlink);
    assert.equal((await Deno.stat(`${dir}/real`)).mode! & 0o777, 0o600);
    const back = await openTalosconfig(Deno, `${dir}/config`);
    assert.equal(back.toString(), config.toString());
  }));

Deno.test("saveTalosconfig() that fails keeps the old file and leaves no temporary file", () =>
  inFolder(async (dir) => {
    const path = `${dir}/config`;
    await Deno.writeTextFile(path, "context: old\n");
    const rename = (): Promise<void> => Promise.reject(new Error("disk full"));
    await assert.rejects(saveTalosconfig({ ...Deno, rename }, path, Talosconfig.empty()), {
      message: `Cannot write talosconfig "${path}": disk full`,
    });
    assert.deepEqual(await list(dir), ["config"]);
    assert.equal(await Deno.readTextFile(path), "context: old\n");
  }));

Deno.test("saveTalosconfig() restores a file that is mounted into a container when its disk is full", () =>
  inFolder(async (dir) => {
    const path = `${dir}/config`;
    const old = "context: old\n";
    await Deno.writeTextFile(path, old);
    const busy = Object.assign(new Error("Device or resource busy"), { code: "EBUSY" });
    const rename = (): Promise<void> => Promise.reject(busy);
    /** Refuses to make the file longer. */
    const open: typeof Deno.open = async (name, options) => {
      const file = await Deno.open(name, options);
      if (name !== path) return file;
      let left = old.length;
      const write = file.write.bind(file);
      file.write = async (bytes) => {
        if (left === 0) throw new Error("No space left on device (os error 28)");
        const count = await write(bytes.subarray(0, left));
        left -= count;
        return count;
      };
      return file;
    };
    const config = addContext(Talosconfig.empty(), "a", { endpoints: ["x"], nodes: [] });
    await assert.rejects(saveTalosconfig({ ...Deno, rename, open }, path, config), {
      message: `Cannot write talosconfig "${path}": no space left on device`,
    });
    assert.equal(await Deno.readTextFile(path), old);
  }));

Deno.test("saveTalosconfig() overwrites a file that is mounted into a container", () =>
  inFolder(async (dir) => {
    const path = `${dir}/config`;
    await Deno.writeTextFile(path, `context: old\n${"#".repeat(1_000)}\n`, { mode: 0o644 });
    const busy = Object.assign(new Error("Device or resource busy"), { code: "EBUSY" });
    const rename = (): Promise<void> => Promise.reject(busy);
    await saveTalosconfig({ ...Deno, rename }, path, Talosconfig.empty());
    assert.deepEqual(await list(dir), ["config"]);
    assert.equal(await Deno.readTextFile(path), Talosconfig.empty().toString());
    assert.equal((await Deno.stat(path)).mode! & 0o777, 0o600);
  }));

const PEM = { ca: "-----BEGIN A-----\n", crt: "-----BEGIN B-----\n", key: "-----BEGIN C-----\n" };

Deno.test("credentials() returns the PEM texts that were given to contextOf()", () => {
  const context = contextOf(PEM, { endpoints: ["e"], nodes: ["n"] });
  assert.deepEqual(credentials("home", context), PEM);
  assert.deepEqual([context.endpoints, context.nodes], [["e"], ["n"]]);
});

Deno.test("credentials() names a part that is missing or not PEM", () => {
  const { key: _, ...noKey } = contextOf(PEM);
  assert.throws(() => credentials("home", noKey), {
    message: 'Cannot use context "home": its "key" field is missing',
  });
  assert.throws(() => credentials("home", { ...noKey, key: "AAAA" }), {
    message: 'Cannot use context "home": its "key" field is not base64-encoded PEM',
  });
});

const HOME = { HOME: "/home/me" };
const XDG = { ...HOME, XDG_CONFIG_HOME: "/cfg" };
const SUDO = { HOME: "/root", SUDO_USER: "me" };
const IN_XDG = "/cfg/talos/config.yaml";
const IN_HOME = "/home/me/.talos/config";
const CONTEXTS = "context: a\ncontexts:\n  a:\n    endpoints: [b]\n";
const PASSWD = { "/etc/passwd": "root:x:0:0::/root:/bin/sh\nme:x:1:1::/home/me:/bin/sh\n" };
const CASES: [string, string, PathEnvironment, Record<string, string>, string][] = [
  ["the flag before TALOSCONFIG", "./f", { ...XDG, TALOSCONFIG: "/env" }, {}, "./f"],
  ["TALOSCONFIG before an existing file", "", { ...XDG, TALOSCONFIG: "/env" }, {
    [IN_HOME]: CONTEXTS,
  }, "/env"],
  ["the home directory for ~", "~/f", HOME, {}, "/home/me/f"],
  ["XDG_CONFIG_HOME for a new file", "", { ...XDG, TALOSCONFIG: "" }, {}, IN_XDG],
  ["HOME for a new file", "", { ...HOME, XDG_CONFIG_HOME: "" }, {}, IN_HOME],
  ["a file in XDG_CONFIG_HOME", "", XDG, { [IN_XDG]: CONTEXTS, [IN_HOME]: CONTEXTS }, IN_XDG],
  ["an existing file in HOME", "", XDG, { [IN_HOME]: CONTEXTS }, IN_HOME],
  ["the file in HOME when the one in XDG_CONFIG_HOME has no contexts", "", XDG, {
    [IN_XDG]: "contexts: {}",
    [IN_HOME]: CONTEXTS,
  }, IN_HOME],
  ["the file in XDG_CONFIG_HOME even when it is invalid", "", XDG, {
    [IN_XDG]: "- a",
    [IN_HOME]: CONTEXTS,
  }, IN_XDG],
  ["the file of the sudo user", "", SUDO, { ...PASSWD, [IN_HOME]: CONTEXTS }, IN_HOME],
  ["the home of root when the sudo user has no file", "", SUDO, PASSWD, "/root/.talos/config"],
];
for (const [name, flag, env, contents, want] of CASES) {
  Deno.test(`talosconfigPath() uses ${name}`, async () => {
    const readTextFile = (path: string | URL): Promise<string> => {
      const text = contents[String(path)];
      return text === undefined
        ? Promise.reject(new Deno.errors.NotFound())
        : Promise.resolve(text);
    };
    assert.equal(await talosconfigPath({ readTextFile }, flag, env), want);
  });
}

Deno.test("talosconfigPath() names the environment variables when none of them is set", async () => {
  const message = /TALOSCONFIG, XDG_CONFIG_HOME and HOME are all unset/;
  await assert.rejects(talosconfigPath(Deno, undefined, {}), message);
});

Deno.test({
  name: "saveTalosconfig() keeps the owner of the file",
  ignore: Deno.build.os === "windows" || Deno.uid() !== 0,
  fn: () =>
    inFolder(async (dir) => {
      const path = `${dir}/config`;
      await Deno.writeTextFile(path, "");
      await Deno.chown(path, 1234, 1235);
      await saveTalosconfig(Deno, path, Talosconfig.empty());
      const { uid, gid } = await Deno.stat(path);
      assert.deepEqual([uid, gid], [1234, 1235]);
    }),
});
