import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { sha256 } from "./files.ts";
import { run } from "./tools.ts";
import { unzstd, zstdCached } from "./zstd.ts";

Deno.test("zstdCached() gives the bytes that zstd gives on one core", async () => {
  await using scratch = await tempDir();
  // Large enough for several threads, with content that varies in how well it compresses.
  const bytes = new Uint8Array(24 << 20);
  for (let i = 0; i < bytes.length; i++) bytes[i] = (i * i) >> (i >> 16 & 15);
  const [compressed] = await zstdCached([bytes], 3, scratch.path);
  await Deno.writeFile(join(scratch.path, "in"), bytes);
  const out = join(scratch.path, "out");
  await run("zstd", ["-3", "-T1", "-q", "-o", out, join(scratch.path, "in")]);
  assert.equal(sha256(compressed!), sha256(await Deno.readFile(out)));
  assert.equal(sha256(await unzstd(compressed!)), sha256(bytes));
});

Deno.test("zstdCached() compresses each input once and removes results older than a month", async () => {
  await using scratch = await tempDir();
  const inputs = Array.from({ length: 100 }, (_, i) => new TextEncoder().encode(`input ${i % 70}`));
  const first = await zstdCached(inputs, 1, scratch.path);
  assert.deepEqual(await Promise.all(first.map(unzstd)), inputs);
  const directory = join(scratch.path, "zstd");
  const names = (await Array.fromAsync(Deno.readDir(directory))).map(({ name }) => name);
  assert.equal(names.length, 70);
  const monthAgo = new Date(Date.now() - 31 * 24 * 3_600_000);
  for (const name of names) {
    await Deno.writeTextFile(join(directory, name), "cached");
    if (name !== names[0]) await Deno.utime(join(directory, name), monthAgo, monthAgo);
  }
  const unused = join(directory, "unused.zst");
  await Deno.writeTextFile(unused, "cached");
  await Deno.utime(unused, monthAgo, monthAgo);
  const second = await zstdCached(inputs, 1, scratch.path);
  const reused = second.filter((bytes) => new TextDecoder().decode(bytes) === "cached");
  assert.ok(reused.length === 1 || reused.length === 2, "only the recent result");
  await assert.rejects(Deno.stat(unused), Deno.errors.NotFound);
});

Deno.test("zstdCached() works while another build removes its temporary files", async () => {
  await using scratch = await tempDir();
  const work = Array.from({ length: 500 }, (_, i) => join(scratch.path, "zstd", `.work-${i}`));
  for (const path of work) await Deno.mkdir(path, { recursive: true });
  const removal = (async () => {
    for (const path of work) await Deno.remove(path);
  })();
  const input = new TextEncoder().encode("input");
  const [compressed] = await zstdCached([input], 1, scratch.path);
  assert.deepEqual(await unzstd(compressed!), input);
  await removal;
});
