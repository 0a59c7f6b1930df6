/**
 * Twenty clients pull all images of a release at once from the packaged `talosctl serve`. The
 * baseline is docker-registry. The clients are curl, which neither hashes nor stores what it gets:
 * on one host, that would hide the difference between the servers.
 *
 * @module
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { imageList } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { MEDIA, splitImageName } from "../../mkimage/oci/image.ts";
import { ROOT } from "../../mkimage/paths.ts";
import { privateRegistry } from "../../mkimage/registry/testing.ts";
import { run } from "../../mkimage/tools.ts";
import { releaseFolder } from "../support/release_folder.ts";
import { mirrored, serveRelease, skopeoCopy } from "../support/served_release.ts";
import { percentile } from "./_measure.ts";
import { print } from "./_process.ts";

const CLIENTS = 20;
const ROUNDS = 3;
const CURL = ["-sSfk", "--noproxy", "*", "-H", `accept: ${Object.values(MEDIA).join(", ")}`];
/** Only our server uses TLS. */
const url = (port: number, path: string) =>
  `${port === server.port ? "https" : "http"}://127.0.0.1:${port}/v2/${path}`;

/** Returns what a client requests for an image. */
async function requests(port: number, repository: string, reference: string): Promise<string[]> {
  const paths = [`${repository}/manifests/${reference}`];
  const { manifests, config, layers } = JSON.parse(
    await run("curl", [...CURL, url(port, paths[0]!)]),
  );
  if (manifests) return [...paths, ...await requests(port, repository, manifests[0].digest)];
  return [...paths, ...[config, ...layers].map(({ digest }) => `${repository}/blobs/${digest}`)];
}

async function pullAtOnce(port: number, paths: readonly string[]) {
  const args = [...CURL, "--fail-early", "-w", "%{size_download} "];
  args.push(...paths.flatMap((path) => ["-o", "/dev/null", url(port, path)]));
  const start = performance.now();
  const sizes = await Promise.all(Array.from({ length: CLIENTS }, () => run("curl", args)));
  const bytes = sizes.join("").split(" ").reduce((sum, size) => sum + Number(size), 0);
  return { ms: Math.round(performance.now() - start), bytes };
}

await using work = await tempDir("bench-registry-");
const compile = ["run", "-A", "mkimage/compile.ts", "--only", "talosctl", "--output", work.path];
await run(Deno.execPath(), compile, { cwd: ROOT });
await using server = await serveRelease(
  [[join(work.path, "talosctl")], { HOME: work.path, XDG_CACHE_HOME: join(work.path, "cache") }],
  await releaseFolder(work.path),
);
await using baseline = await privateRegistry(work.path, {});
const baselinePort = Number(new URL(baseline.url).port);
const paths: string[] = [];
for (const image of imageList()) {
  await skopeoCopy(mirrored(image, server.port), mirrored(image, baselinePort));
  const { repository, tag } = splitImageName(image);
  paths.push(...await requests(server.port, repository, tag));
}
const rounds = [];
for (let round = 0; round < ROUNDS; round++) {
  const ours = await pullAtOnce(server.port, paths);
  const theirs = await pullAtOnce(baselinePort, paths);
  assert.equal(ours.bytes, theirs.bytes);
  rounds.push({ ...ours, baselineMs: theirs.ms });
}
const status = await Deno.readTextFile(`/proc/${server.pid}/status`);
print({
  clients: CLIENTS,
  rounds,
  ratio: Number(percentile(rounds.map(({ ms, baselineMs }) => ms / baselineMs), 0.5).toFixed(2)),
  goalRatio: 1.5,
  peakRssMb: Math.round(Number(/^VmHWM:\s+(\d+)/m.exec(status)?.[1]) * 1024 / 1e6),
  goalMb: 200,
});
