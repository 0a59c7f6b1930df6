import assert from "node:assert/strict";
import { packTar, type TarEntry } from "modern-tar";
import { extractTarGz, insidePath } from "./copy.ts";

async function* gzipped(entries: TarEntry[]): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  const tar = new Blob([await packTar(entries)]).stream();
  for await (const chunk of tar.pipeThrough(new CompressionStream("gzip"))) yield chunk;
}

Deno.test("extractTarGz() extracts directories, files and links", async () => {
  const root = await Deno.makeTempDir();
  const big = "x".repeat(300_000);
  await extractTarGz(
    root,
    gzipped([
      { header: { name: "sub/", size: 0, type: "directory" } },
      { header: { name: "sub/a", size: big.length }, body: big },
      { header: { name: "link", size: 0, type: "symlink", linkname: "sub/a" } },
      { header: { name: "null", size: 0, type: "character-device" } },
      { header: { name: "deep/er/b", size: 2 }, body: "hi" },
    ]),
  );
  assert.equal(await Deno.readTextFile(`${root}/link`), big);
  assert.equal(await Deno.readTextFile(`${root}/deep/er/b`), "hi");
  await assert.rejects(Deno.lstat(`${root}/null`), Deno.errors.NotFound);
  await Deno.remove(root, { recursive: true });
});

for (const name of ["out/evil", "out/deep/er/evil", "out/deep/"]) {
  Deno.test(`extractTarGz() creates nothing for "${name}" through a link`, async () => {
    const outside = await Deno.makeTempDir();
    const root = await Deno.makeTempDir();
    const type = name.endsWith("/") ? "directory" as const : "file" as const;
    const archive = gzipped([
      { header: { name: "out", size: 0, type: "symlink", linkname: outside } },
      { header: { name, size: type === "file" ? 1 : 0, type }, body: type === "file" ? "x" : "" },
    ]);
    await assert.rejects(extractTarGz(root, archive), /out" is not a directory/);
    assert.deepEqual(await Array.fromAsync(Deno.readDir(outside)), []);
    await Deno.remove(root, { recursive: true });
    await Deno.remove(outside, { recursive: true });
  });
}

Deno.test("extractTarGz() lets other users read only what they can read on the node", async () => {
  const root = await Deno.makeTempDir();
  await extractTarGz(
    root,
    gzipped([
      { header: { name: "pki/", size: 0, type: "directory", mode: 0o500 } },
      { header: { name: "pki/key", size: 1, mode: 0o400 }, body: "x" },
      { header: { name: "hosts", size: 1, mode: 0o444 }, body: "x" },
    ]),
  );
  const modeOf = async (name: string) => (await Deno.stat(`${root}/${name}`)).mode! & 0o777;
  assert.equal(await modeOf("pki"), 0o700);
  assert.equal(await modeOf("pki/key"), 0o600);
  assert.equal(await modeOf("hosts"), 0o644 & ~Deno.umask());
  await Deno.remove(root, { recursive: true });
});

Deno.test("extractTarGz() names the remedy for files that exist, and keeps them", async () => {
  const root = await Deno.makeTempDir();
  await Deno.writeTextFile(`${root}/f`, "mine");
  const remedy = /f": it already exists; use an empty directory$/;
  const file = gzipped([{ header: { name: "f", size: 1 }, body: "x" }]);
  await assert.rejects(extractTarGz(root, file), remedy);
  const link = gzipped([{ header: { name: "f", size: 0, type: "symlink", linkname: "/" } }]);
  await assert.rejects(extractTarGz(root, link), remedy);
  assert.equal(await Deno.readTextFile(`${root}/f`), "mine");
  await Deno.remove(root, { recursive: true });
});

Deno.test("extractTarGz() does not overwrite the target of a link", async () => {
  const root = await Deno.makeTempDir();
  const victim = await Deno.makeTempFile();
  const archive = gzipped([
    { header: { name: "f", size: 0, type: "symlink", linkname: victim } },
    { header: { name: "f", size: 1 }, body: "x" },
  ]);
  await assert.rejects(extractTarGz(root, archive));
  assert.equal(await Deno.readTextFile(victim), "");
  await Deno.remove(root, { recursive: true });
  await Deno.remove(victim);
});

Deno.test("extractTarGz() fails for an incomplete archive", async () => {
  const root = await Deno.makeTempDir();
  const whole = await Array.fromAsync(
    gzipped([{
      header: { name: "a", size: 50_000 },
      body: crypto.getRandomValues(new Uint8Array(50_000)),
    }]),
  );
  const cut = (whole[0] ?? new Uint8Array()).slice(0, 1_000);
  await assert.rejects(extractTarGz(root, ReadableStream.from([cut])));
  await Deno.remove(root, { recursive: true });
});

for (const name of ["../x", "a/../../x", "/../x", "../rx"]) {
  Deno.test(`insidePath() rejects "${name}", which is outside of the target`, () => {
    assert.throws(() => insidePath("/r", name), /outside the target/);
  });
}

Deno.test("insidePath() puts an absolute name below the target", () => {
  assert.equal(insidePath("/r", "/x"), "/r/x");
});

Deno.test("insidePath() accepts entries when the target is /", () => {
  assert.equal(insidePath("/", "etc/hosts"), "/etc/hosts");
});
