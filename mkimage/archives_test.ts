import assert from "node:assert/strict";
import { join } from "node:path";
import { ARCHS } from "$lib/arch/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import {
  type Archive,
  downloadSnapshot,
  fetchLocked,
  parseStanza,
  VersionNotFoundError,
} from "./archives.ts";
import { sha256 } from "./files.ts";

class FakeArchive implements Archive {
  readonly name = "debian";
  downloads = 0;
  constructor(readonly content: string | undefined) {}
  async download(name: string, version: string, directory: string): Promise<string> {
    this.downloads++;
    if (this.content === undefined) throw new VersionNotFoundError(name, version);
    await Deno.writeTextFile(join(directory, "file.deb"), this.content);
    return "file.deb";
  }
}

const LOCKED = { version: "1:2~3", sha256: sha256("good") };

Deno.test("fetchLocked() downloads once and then uses the cached file", async () => {
  await using scratch = await tempDir();
  const archive = new FakeArchive("good");
  const path = await fetchLocked(archive, "libc6", LOCKED, scratch.path);
  assert.equal(await fetchLocked(archive, "libc6", LOCKED, scratch.path), path);
  assert.equal(archive.downloads, 1);
  assert.equal(await Deno.readTextFile(path), "good");
});

Deno.test("fetchLocked() downloads again when the cached file is damaged", async () => {
  await using scratch = await tempDir();
  const archive = new FakeArchive("good");
  const path = await fetchLocked(archive, "libc6", LOCKED, scratch.path);
  await Deno.writeTextFile(path, "bad");
  await fetchLocked(archive, "libc6", LOCKED, scratch.path);
  assert.equal(await Deno.readTextFile(path), "good");
});

Deno.test("fetchLocked() rejects a wrong hash and does not cache the file", async () => {
  await using scratch = await tempDir();
  const fetching = fetchLocked(new FakeArchive("evil"), "libc6", LOCKED, scratch.path);
  await assert.rejects(fetching, /Cannot use libc6 1:2~3: its SHA-256 is/);
  const left = await Array.fromAsync(Deno.readDir(join(scratch.path, "debian")));
  assert.deepEqual(left, []);
});

Deno.test("fetchLocked() rejects with the missing version and a remedy", async () => {
  await using scratch = await tempDir();
  const fetching = fetchLocked(new FakeArchive(undefined), "libc6", LOCKED, scratch.path);
  await assert.rejects(
    fetching,
    /libc6 1:2~3: .* no longer has this version; run with --update-lock/,
  );
});

Deno.test("parseStanza() returns version, hash and dependencies", () => {
  const text = `Package: x\nVersion: 1.2\nDepends: a (>= 1), b | c, d\nSHA256: ${
    "ab".repeat(32)
  }\n`;
  assert.deepEqual(parseStanza("x", text), {
    version: "1.2",
    sha256: "ab".repeat(32),
    depends: ["a", "b", "d"],
  });
  assert.throws(() => parseStanza("x", ""), /apt-cache did not report a version and a hash/);
});

Deno.test("downloadSnapshot() downloads the amd64 file of a package version", async () => {
  await using scratch = await tempDir();
  const paths: string[] = [];
  await using server = Deno.serve({ port: 0, hostname: "127.0.0.1", onListen: () => {} }, (r) => {
    const { pathname } = new URL(r.url);
    paths.push(pathname);
    if (pathname.startsWith("/file/")) return new Response(`content of ${pathname}`);
    const result = [{ architecture: "arm64", hash: "a" }, { architecture: "amd64", hash: "b" }];
    return Response.json({ result: pathname.includes("libc6") ? result : [] });
  });
  const url = `http://127.0.0.1:${server.addr.port}`;
  const file = await downloadSnapshot("libc6", "2.36-9+deb12u0", scratch.path, {
    arch: ARCHS.amd64,
    snapshots: url,
  });
  assert.equal(await Deno.readTextFile(join(scratch.path, file!)), "content of /file/b");
  assert.deepEqual(paths, ["/mr/binary/libc6/2.36-9%2Bdeb12u0/binfiles", "/file/b"]);
  assert.equal(
    await downloadSnapshot("none", "1", scratch.path, { arch: ARCHS.amd64, snapshots: url }),
    undefined,
  );
});

Deno.test("downloadSnapshot() repeats requests while the server is busy", async () => {
  await using scratch = await tempDir();
  let requests = 0;
  await using server = Deno.serve({ port: 0, hostname: "127.0.0.1", onListen: () => {} }, (r) => {
    if (++requests % 2 === 1) return new Response("busy", { status: 503 });
    if (r.url.includes("/file/")) return new Response("content");
    return Response.json({ result: [{ architecture: "all", hash: "a" }] });
  });
  const url = `http://127.0.0.1:${server.addr.port}`;
  const times = { silenceMs: 10_000, retryMs: 1 };
  const file = await downloadSnapshot("x", "1", scratch.path, {
    arch: ARCHS.amd64,
    snapshots: url,
    times,
  });
  assert.equal(await Deno.readTextFile(join(scratch.path, file!)), "content");
  assert.equal(requests, 4);
});

Deno.test("downloadSnapshot() times out when the server sends nothing", async () => {
  await using scratch = await tempDir();
  using silent = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const url = `http://127.0.0.1:${silent.addr.port}`;
  const times = { silenceMs: 50, retryMs: 1 };
  await assert.rejects(
    downloadSnapshot("x", "1", scratch.path, { arch: ARCHS.amd64, snapshots: url, times }),
    /Cannot download http:.*binfiles: the server sent nothing for 0\.05 s$/,
  );
});
