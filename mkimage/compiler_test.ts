import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { denortArchive, pinnedCompiler } from "./compiler.ts";
import { sha256 } from "./files.ts";
import { pinDenort, readLock } from "./lock.ts";
import { DENO_VERSION, TARGETS } from "./packages.ts";

const LINUX = "x86_64-unknown-linux-gnu";
const MAC = "aarch64-apple-darwin";
const amd64 = { ignore: Deno.build.target !== LINUX };

/** Serves each file that `has` accepts, with its own path as its content. */
function serve(has: (path: string) => boolean = () => true) {
  const server = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen() {} }, ({ url }) => {
    const { pathname } = new URL(url);
    return new Response(pathname, { status: has(pathname) ? 200 : 404 });
  });
  return Object.assign(server, { archive: denortArchive(`http://127.0.0.1:${server.addr.port}`) });
}

function pinOf(triple: string) {
  return {
    version: DENO_VERSION,
    sha256: sha256(`/release/v${DENO_VERSION}/denort-${triple}.zip`),
  };
}

Deno.test("pinDenort() records the hash of each target's file", async () => {
  await using server = serve();
  const pins = await pinDenort({}, () => {}, server.archive);
  assert.equal(Object.keys(pins).length, TARGETS.length);
  for (const triple of [LINUX, MAC]) assert.deepEqual(pins[triple], pinOf(triple));
});

Deno.test("pinDenort() keeps only hashes of this version when a download fails", async () => {
  await using server = serve(() => false);
  const lines: string[] = [];
  const previous = { [LINUX]: pinOf(LINUX), [MAC]: { ...pinOf(MAC), version: "2.0.0" } };
  const pins = await pinDenort(previous, (line) => lines.push(line), server.archive);
  assert.deepEqual(pins, { [LINUX]: pinOf(LINUX) });
  assert.match(lines.find((line) => line.includes(LINUX))!, /status 404; keeping its hash$/);
  assert.match(lines.find((line) => line.includes(MAC))!, /404; this target stays portable$/);
});

Deno.test("denortArchive() gives up on a server that does not respond", async () => {
  await using scratch = await tempDir();
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const archive = denortArchive(`http://127.0.0.1:${listener.addr.port}`, 100);
  await assert.rejects(archive.download(LINUX, "1", scratch.path), /\.zip: no response$/);
});

Deno.test("pinnedCompiler() downloads nothing without a hash for its version", amd64, async () => {
  await using scratch = await tempDir();
  const requests: string[] = [];
  await using server = serve((path) => requests.push(path) > 0);
  for (const denort of [{}, { [LINUX]: { ...pinOf(LINUX), version: "2.0.0" } }]) {
    const lock = { ...await readLock(), denort };
    await assert.rejects(
      pinnedCompiler(lock, scratch.path, scratch.path, server.archive),
      /has no hash of denort \S+ for x86_64-unknown-linux-gnu; .*--update-lock/,
    );
  }
  assert.deepEqual(requests, []);
});

Deno.test("pinnedCompiler() refuses a denort with another hash", amd64, async () => {
  await using scratch = await tempDir();
  await using server = serve();
  const lock = { ...await readLock(), denort: { [LINUX]: pinOf(MAC) } };
  await assert.rejects(
    pinnedCompiler(lock, scratch.path, scratch.path, server.archive),
    /its SHA-256 is \w+, but packages\.lock\.json expects/,
  );
});
