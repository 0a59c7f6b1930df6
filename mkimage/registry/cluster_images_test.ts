import assert from "node:assert/strict";
import { join } from "node:path";
import { IMAGES, KUBERNETES_VERSION } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { installer } from "../assets/commands.ts";
import { readLock } from "../lock.ts";
import { clusterRecipes, IMAGE_RECIPES } from "../oci/recipes.ts";
import { tarLayer } from "../oci/image.ts";
import { Tree } from "../files.ts";
import {
  compilingNote,
  completeClusterImages,
  findClusterImages,
  mirror,
  PULLED_IMAGES,
  pullKubectl,
} from "./cluster_images.ts";
import { DIGESTS_FILE } from "./pins.ts";
import { publicRegistry } from "./testing.ts";

const LOCK = await readLock();
/** The images of these tests are not the published ones. */
const UNPINNED = { digests: {}, say: () => {} };
const HOSTS = ["registry.k8s.io", "ghcr.io"];

/** Gives the kubelet its public name. */
const published = (images: Record<string, string>) => ({
  ...images,
  [IMAGES.kubelet.replace("talos.invalid", "ghcr.io/siderolabs")]: images[IMAGES.kubelet]!,
});

Deno.test("findClusterImages() compiles nothing if a registry has the official images", async () => {
  await using scratch = await tempDir();
  const images = Object.fromEntries(IMAGE_RECIPES.map(({ name }) => [name, `content of ${name}`]));
  await using registry = publicRegistry(published(images));
  const mirrors = Object.fromEntries(HOSTS.map((host) => [host, [registry.url]]));
  const found = await findClusterImages({ mirrors, cache: scratch.path, ...UNPINNED });
  assert.deepEqual(found.pulled.map(({ name }) => name).sort(), Object.keys(images).sort());
  assert.deepEqual([found.rest, found.toCompile.size], [[], 0]);
  const say = (line: string) => assert.fail(line);
  const complete = await completeClusterImages(found, { lock: LOCK, cache: scratch.path, say });
  assert.deepEqual(complete, found.pulled);
});

Deno.test("findClusterImages() returns the images that the registry lacks, with the reason", async () => {
  await using scratch = await tempDir();
  const images = Object.fromEntries(IMAGE_RECIPES.map(({ name }) => [name, name]));
  delete images[IMAGES.etcd];
  await using registry = publicRegistry(published(images));
  const mirrors = Object.fromEntries(HOSTS.map((host) => [host, [registry.url]]));
  const found = await findClusterImages({ mirrors, cache: scratch.path, ...UNPINNED });
  assert.deepEqual(found.rest.map(({ name }) => name), [IMAGES.etcd]);
  assert.match(found.toCompile.get(IMAGES.etcd) ?? "", /status 404/);
});

Deno.test("findClusterImages() refuses a version that it cannot pull or compile", async () => {
  await using scratch = await tempDir();
  await using registry = publicRegistry({});
  const mirrors = Object.fromEntries(HOSTS.map((host) => [host, [registry.url]]));
  const options = { mirrors, cache: scratch.path, ...UNPINNED };
  await assert.rejects(
    findClusterImages(options, clusterRecipes("1.36.1")),
    /built from source: 1\.35\.4, /,
  );
});

Deno.test("compilingNote() lists each reason once, and estimates the build time from the number of cores", () => {
  const toCompile = new Map(IMAGE_RECIPES.map(({ name }) => [name, "a.io cannot be reached"]));
  const lines = compilingNote({ toCompile }, 2).split("\n");
  assert.equal(lines[1], "  a.io cannot be reached");
  assert.match(lines[2]!, /about 11 minutes on 2 idle cores/);
  // The note names the command, because "mkimage mirror" also prints it but has no such flag.
  assert.match(lines[3]!, /--registry-mirror \S+ to "deno task up"/);
  for (const registry of ["registry.k8s.io", "ghcr.io"]) {
    assert.ok(lines[3]!.includes(`--registry-mirror ${registry}=URL`), lines[3]);
  }
});

Deno.test("mirror() and installer() refuse a registry without a scheme before they build images", async () => {
  const message = /^Cannot push to "10.0.0.2:5000": expected a URL such as/;
  const to = ["--to", "10.0.0.2:5000"];
  // The image and the directory do not exist, so a missing URL check cannot start a long build.
  await assert.rejects(mirror(["no-such-image", ...to]), { message });
  await assert.rejects(installer(["/no-such-directory", ...to]), { message });
});

Deno.test("pullKubectl() extracts the program from its image", async () => {
  await using scratch = await tempDir();
  const tree = new Tree(join(scratch.path, "root"));
  await tree.write("/bin/kubectl", "program", 0o755);
  const name = `registry.k8s.io/kubectl:v${KUBERNETES_VERSION}`;
  await using registry = publicRegistry({ [name]: await tarLayer(tree) });
  const path = join(scratch.path, "kubectl");
  const mirrors = { "registry.k8s.io": [registry.url] };
  await pullKubectl(path, { mirrors, cache: scratch.path, ...UNPINNED });
  assert.equal(await Deno.readTextFile(path), "program");
  assert.equal((await Deno.stat(path)).mode! & 0o777, 0o755);
});

Deno.test("image_digests.json has only images of this release", async () => {
  for (const name in JSON.parse(await Deno.readTextFile(DIGESTS_FILE))) {
    assert.ok(PULLED_IMAGES.includes(name), `${name}: run "deno run -A mkimage/main.ts digests"`);
  }
});
