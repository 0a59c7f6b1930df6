import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { setupVarDirectory } from "./ephemeral.ts";

Deno.test("setupVarDirectory() replaces files and broken links that a pod left", async () => {
  await using root = await tempDir("var-");
  await Deno.mkdir(`${root.path}/var/log`, { recursive: true });
  await Deno.mkdir(`${root.path}/var/lib/kubelet/pki`, { recursive: true });
  await Deno.symlink("/no/such/directory", `${root.path}/var/log/pods`);
  await Deno.writeTextFile(`${root.path}/var/log/containers`, "");
  await Deno.symlink("/no/such/directory", `${root.path}/var/cri`);
  await setupVarDirectory(root.path).run(new AbortController().signal);
  for (const name of ["log/pods", "log/containers", "cri/conf.d", "lib/kubelet/pki"]) {
    assert.ok((await Deno.lstat(`${root.path}/var/${name}`)).isDirectory, name);
  }
});

Deno.test("setupVarDirectory() empties /var/cri/conf.d and keeps its inode", async () => {
  await using root = await tempDir("var-");
  const settings = `${root.path}/var/cri/conf.d`;
  const setUp = () => setupVarDirectory(root.path).run(new AbortController().signal);
  await setUp();
  // While it is open, no other directory gets its inode number.
  using first = await Deno.open(settings);
  await Deno.mkdir(`${settings}/more`);
  for (const name of ["a.toml", "more/b.toml"]) {
    await Deno.writeTextFile(`${settings}/${name}`, "");
  }
  await setUp();
  assert.deepEqual(await Array.fromAsync(Deno.readDir(settings)), []);
  assert.equal((await Deno.stat(settings)).ino, (await first.stat()).ino);
});
