import assert from "node:assert/strict";
import { mountOverlayFilesystems, setupVarDirectory } from "./ephemeral.ts";

Deno.test("mountOverlayFilesystems() keeps the upper layers out of /var, and removes old layers there", async () => {
  const directory = await Deno.makeTempDir({ prefix: "overlays-" });
  try {
    const former = `${directory}/var/overlays`;
    await Deno.mkdir(`${former}/opt-diff/cni/bin`, { recursive: true });
    await Deno.writeTextFile(`${former}/opt-diff/cni/bin/bridge`, "foreign program");
    const data: string[] = [];
    const mounter = {
      mount: (request: { readonly data?: string }) => data.push(request.data ?? ""),
      setPropagation() {},
    };
    const layers = `${directory}/memory`;
    const task = mountOverlayFilesystems({ mounter, layers, formerLayers: former });
    await task.run(new AbortController().signal);
    assert.ok(data.includes(
      `lowerdir=/opt,upperdir=${layers}/opt-diff,workdir=${layers}/opt-workdir`,
    ));
    assert.ok(data.every((text) => !text.includes(former)));
    await assert.rejects(Deno.stat(former), Deno.errors.NotFound);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
});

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
