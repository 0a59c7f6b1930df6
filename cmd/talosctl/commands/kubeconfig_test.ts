import assert from "node:assert/strict";
import { gzipSync } from "node:zlib";
import type { Client } from "../client/client.ts";
import { denoHost } from "../host.ts";
import { targetPath } from "./kubeconfig.ts";
import { defaultKubeconfigPath, fetchKubeconfig, mergeIntoFile } from "../kubernetes/kubeconfig.ts";
import { KUBECONFIG } from "../testing/kubernetes.ts";

const rename = { onConflict: () => Promise.resolve("rename" as const) };

Deno.test("defaultKubeconfigPath() returns the first file of KUBECONFIG, or the one in the home directory", () => {
  const path = (KUBECONFIG?: string): string =>
    defaultKubeconfigPath({ env: { HOME: "/home/u", KUBECONFIG }, home: "/home/u" });
  assert.equal(path(), "/home/u/.kube/config");
  assert.equal(path(""), "/home/u/.kube/config");
  assert.equal(path("/a:/b"), "/a");
  assert.equal(path(":/b"), "/b");
});

Deno.test("targetPath() returns a file in a directory, also in one that does not exist", async () => {
  const folder = await Deno.makeTempDir();
  const host = denoHost({ HOME: folder }, { out: () => {}, err: () => {} });
  const target = (path: string) => targetPath({ host }, true, path);
  assert.equal(await target(folder), `${folder}/kubeconfig`);
  assert.equal(await target(`${folder}/new/`), `${folder}/new/kubeconfig`);
  assert.equal(await target(`${folder}/new`), `${folder}/new`);
  await mergeIntoFile(await target(`${folder}/new/`), KUBECONFIG, rename);
  assert.ok((await Deno.stat(`${folder}/new/kubeconfig`)).isFile);
  await Deno.remove(folder, { recursive: true });
});

Deno.test("mergeIntoFile() keeps a symbolic link, restricts the mode and names an invalid file", async () => {
  const folder = await Deno.makeTempDir();
  const real = `${folder}/real`;
  await Deno.writeTextFile(real, "# mine\nkind: Config\n", { mode: 0o644 });
  await Deno.symlink(real, `${folder}/link`);
  const { context } = await mergeIntoFile(`${folder}/link`, KUBECONFIG, rename);
  assert.equal(context, "admin@test");
  assert.ok((await Deno.lstat(`${folder}/link`)).isSymlink);
  assert.equal((await Deno.stat(real)).mode! & 0o777, 0o600);
  assert.match(await Deno.readTextFile(real), /^# mine\n/);
  await Deno.writeTextFile(real, "- no kubeconfig\n");
  const refusal = /Cannot read kubeconfig: it is not a mapping \(in ".*link"\)/;
  await assert.rejects(mergeIntoFile(`${folder}/link`, KUBECONFIG, rename), refusal);
  await Deno.remove(folder, { recursive: true });
});

Deno.test("mergeIntoFile() keeps the contexts of all concurrent calls", async () => {
  const folder = await Deno.makeTempDir();
  const path = `${folder}/.kube/config`;
  const names = ["a", "b", "c", "d", "e"];
  await Promise.all(names.map(async (name) => {
    const kubeconfig = KUBECONFIG.replaceAll("test", name);
    const { context } = await mergeIntoFile(path, kubeconfig, rename);
    assert.equal(context, `admin@${name}`);
  }));
  const text = await Deno.readTextFile(path);
  for (const name of names) assert.ok(text.includes(`name: admin@${name}\n`), name);
  const files = await Array.fromAsync(Deno.readDir(`${folder}/.kube`));
  assert.deepEqual(files.map(({ name }) => name), ["config"]);
  assert.equal((await Deno.stat(path)).mode! & 0o777, 0o600);
  await Deno.remove(folder, { recursive: true });
});

Deno.test("fetchKubeconfig() rejects a gzip bomb, and a response that is not an archive", async () => {
  const answering = (bytes: Uint8Array): Client =>
    ({
      failures: [],
      withSignal: () => answering(bytes),
      stream: () => ReadableStream.from([{ message: { bytes } }]),
    }) as unknown as Client;
  const bomb = gzipSync(new Uint8Array(20 << 20));
  await assert.rejects(fetchKubeconfig(answering(bomb)), /the response is too large/);
  await assert.rejects(fetchKubeconfig(answering(Uint8Array.of(1))), /not a tar\.gz archive/);
});
