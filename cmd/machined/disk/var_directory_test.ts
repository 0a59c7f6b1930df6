import assert from "node:assert/strict";
import { setupVarDirectory } from "./ephemeral.ts";

Deno.test("setupVarDirectory() replaces files and broken links that a pod left", async () => {
  const root = await Deno.makeTempDir({ prefix: "var-" });
  try {
    await Deno.mkdir(`${root}/var/log`, { recursive: true });
    await Deno.mkdir(`${root}/var/lib/kubelet/pki`, { recursive: true });
    await Deno.symlink("/no/such/directory", `${root}/var/log/pods`);
    await Deno.writeTextFile(`${root}/var/log/containers`, "");
    await Deno.symlink("/no/such/directory", `${root}/var/cri`);
    await setupVarDirectory(root).run(new AbortController().signal);
    for (const name of ["log/pods", "log/containers", "cri/conf.d", "lib/kubelet/pki"]) {
      assert.ok((await Deno.lstat(`${root}/var/${name}`)).isDirectory, name);
    }
  } finally {
    await Deno.remove(root, { recursive: true });
  }
});

Deno.test("setupVarDirectory() empties /var/cri/conf.d and keeps its inode", async () => {
  const root = await Deno.makeTempDir({ prefix: "var-" });
  const settings = `${root}/var/cri/conf.d`;
  const setUp = () => setupVarDirectory(root).run(new AbortController().signal);
  try {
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
  } finally {
    await Deno.remove(root, { recursive: true });
  }
});
