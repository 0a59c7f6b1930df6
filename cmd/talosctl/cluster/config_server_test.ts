// @isolated It replaces the clock or the timers.
import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { serveConfig } from "./host_process.ts";

Deno.test("serveConfig() serves one path on loopback and exits with its node", async () => {
  const directory = await Deno.makeTempDir();
  await Deno.writeTextFile(`${directory}/config.yaml`, "version: v1alpha1\n");
  const node = new Deno.Command("sleep", { args: ["60"] }).spawn();
  let listening = (_port: number): void => {};
  const port = new Promise<number>((resolve) => listening = resolve);
  const done = serveConfig({
    files: { "/secret/config.yaml": `${directory}/config.yaml` },
    pidFile: `${directory}/qemu.pid`,
    ready: listening,
    restartMs: 100,
    signal: new AbortController().signal,
  });
  const base = `http://127.0.0.1:${await port}`;
  await Deno.writeTextFile(`${directory}/qemu.pid`, `${node.pid}\n`);
  assert.equal(await (await fetch(`${base}/secret/config.yaml`)).text(), "version: v1alpha1\n");
  for (const path of ["/", "/config.yaml", "/secret/", "/secret/../qemu.pid", "/toString"]) {
    const response = await fetch(base + path);
    assert.equal(response.status, 404, path);
    await response.body?.cancel();
  }
  const refused = await fetch(`${base}/secret/config.yaml`, { method: "POST" });
  assert.equal(refused.status, 405);
  await refused.body?.cancel();
  node.kill("SIGKILL");
  await node.status;
  await done;
  await assert.rejects(fetch(base));
  await Deno.remove(directory, { recursive: true });
});

Deno.test("serveConfig() keeps waiting for its node when the clock of the host jumps", async () => {
  const abort = new AbortController();
  const port = Promise.withResolvers<number>();
  const done = serveConfig({
    files: {},
    pidFile: "/none/qemu.pid",
    ready: port.resolve,
    signal: abort.signal,
  });
  const base = `http://127.0.0.1:${await port.promise}`;
  const { now } = Date;
  Date.now = () => now() + 3_600_000;
  // Longer than the interval at which the server checks whether its node runs.
  await new Promise((resolve) => setTimeout(resolve, 500));
  Date.now = now;
  const response = await fetch(base);
  assert.equal(response.status, 404);
  await response.body?.cancel();
  abort.abort();
  await done;
});

Deno.test("serveConfig() sends a configuration once per boot, and only while the machine asks", async () => {
  await using folder = await tempDir();
  await Deno.writeTextFile(`${folder.path}/config.yaml`, "version: v1alpha1\n");
  const abort = new AbortController();
  const port = Promise.withResolvers<number>();
  const done = serveConfig({
    files: { "/secret/config.yaml": `${folder.path}/config.yaml` },
    pidFile: "/none/qemu.pid",
    ready: port.resolve,
    signal: abort.signal,
  });
  const statusAfter = async (...lines: string[]) => {
    const text = lines.map((line) => `[   12.250000] [talos] ${line}\r\n`).join("");
    await Deno.writeTextFile(`${folder.path}/console.log`, text, { append: true });
    const response = await fetch(`http://127.0.0.1:${await port.promise}/secret/config.yaml`);
    await response.body?.cancel();
    return response.status;
  };
  const [starting, loaded] = ["starting", "done, 1s"].map((end) => `task loadConfig (1/1): ${end}`);
  try {
    assert.equal(await statusAfter(starting!), 200);
    assert.equal(await statusAfter(), 403);
    assert.equal(await statusAfter("configuration not fetched yet, trying again: timeout"), 200);
    assert.equal(await statusAfter(loaded!), 403);
    assert.equal(await statusAfter(`refused: [ 1.0] [talos] ${starting}`), 403);
    assert.equal(await statusAfter(starting!, loaded!), 403, "a boot with a saved configuration");
    assert.equal(await statusAfter(starting!), 200, "a boot after a reset");
  } finally {
    abort.abort();
    await done;
  }
});
