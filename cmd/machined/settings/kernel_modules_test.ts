import assert from "node:assert/strict";
import { basename } from "node:path/posix";
import { tempDir } from "$lib/files/mod.ts";
import { problemId } from "$lib/problems/mod.ts";
import { KernelModules } from "../init/modules.ts";
import { modulesSetting } from "./kernel_modules.ts";

Deno.test("modulesSetting() loads modules with parameters, and reports failures", async () => {
  await using folder = await tempDir();
  const directory = folder.path;
  const entry = (name: string, ...depends: string[]) => ({ file: name, depends, aliases: [] });
  const index = {
    dm_crypt: entry("dm_crypt", "dm_mod"),
    dm_mod: entry("dm_mod"),
    nvme: entry("nvme"),
  };
  await Deno.writeTextFile(`${directory}/index.json`, JSON.stringify({ modules: index }));
  await Deno.writeTextFile(`${directory}/modules.builtin`, "kernel/drivers/char/tpm/tpm-tis.ko\n");
  await Deno.mkdir(`${directory}/nvme/parameters`, { recursive: true });
  await Deno.writeTextFile(`${directory}/nvme/parameters/io_timeout`, "30\n");
  const loaded = new Map([["nvme", ""]]);
  const loadModule = (path: string, parameters = "") =>
    !loaded.has(basename(path)) && Boolean(loaded.set(basename(path), parameters));
  const modules = new KernelModules({ directory, loader: { loadModule }, log: assert.fail });
  const setting = modulesSetting({ modules, directory });
  const wanted = [
    { name: "zfs" },
    { name: "dm-crypt", parameters: ["a=1"] },
    { name: "dm_crypt", parameters: ["b=2"] },
    { name: "tpm_tis" },
    { name: "nvme", parameters: ["io_timeout=255", "fixed=1"] },
  ];
  for (const previous of [undefined, wanted]) {
    const problems = await setting.apply(wanted, previous, new AbortController().signal) ?? [];
    assert.deepEqual(problems.map(problemId), [
      "config.moduleRefused/zfs",
      "config.moduleRefused/nvme",
    ]);
    assert.match(
      problems.map(({ detail }) => detail).join(),
      /does not include the module.*parameter fixed/,
    );
  }
  assert.deepEqual([...loaded], [["nvme", ""], ["dm_mod", ""], ["dm_crypt", "a=1 b=2"]]);
  assert.equal(await Deno.readTextFile(`${directory}/nvme/parameters/io_timeout`), "255");
});
