// @isolated It replaces a function of the runtime.
import assert from "node:assert/strict";
import { join } from "node:path";
import { ARCHS, HOST_ARCH } from "$lib/arch/mod.ts";
import { IMAGES } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { sha256 } from "../files.ts";
import { json, MEDIA } from "../oci/image.ts";
import { lookUpDigests, pullImages } from "./pull.ts";
import { publicRegistry } from "./testing.ts";

Deno.test("pullImages() pulls the image for this host once, and returns the reason for each failed pull", async () => {
  await using scratch = await tempDir();
  await using registry = publicRegistry({ "a.io/one/two:v1": "content" });
  const closed = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  closed.close();
  const logged: string[] = [];
  const pull = () =>
    pullImages(["a.io/one/two:v1", "a.io/none:v1", "b.io/x:v1"], {
      mirrors: { "a.io": [registry.url], "b.io": [`http://127.0.0.1:${closed.addr.port}`] },
      cache: scratch.path,
      say: (line) => logged.push(line),
    });
  const { images, faults } = await pull();
  const image = images.get("a.io/one/two:v1")!;
  const { layers } = await image.layout.manifest(image.manifest);
  assert.equal(await Deno.readTextFile(image.layout.path(layers[0]!.digest)), "content");
  assert.match(faults.get("a.io/none:v1")!, /\/v2\/none\/manifests\/v1: status 404$/);
  assert.match(faults.get("b.io/x:v1")!, /^127\.0\.0\.1:\d+ cannot be reached \(.*refused/);
  assert.deepEqual(logged, ["a.io/one/two:v1: pulled 0.0 MB"]);

  registry.requests.length = 0;
  assert.deepEqual((await pull()).images.get("a.io/one/two:v1"), image);
  assert.ok(!registry.requests.some((path) => path.includes("one/two")), "it is in the cache");
});

Deno.test("pullImages() uses the next mirror if the first one refuses the connection", async () => {
  await using scratch = await tempDir();
  await using registry = publicRegistry({ "a.io/one:v1": "content" });
  const closed = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  closed.close();
  const mirrors = { "a.io": [`http://127.0.0.1:${closed.addr.port}`, registry.url] };
  const options = { mirrors, cache: scratch.path, say: () => {} };
  assert.equal((await pullImages(["a.io/one:v1"], options)).images.size, 1);
});

Deno.test("pullImages() rejects a tag that has changed since the first pull, also on another mirror", async () => {
  await using scratch = await tempDir();
  await using registry = publicRegistry({ "a.io/one:v1": "first" });
  const options = { mirrors: { "a.io": [registry.url] }, cache: scratch.path, say: () => {} };
  assert.equal((await pullImages(["a.io/one:v1"], options)).images.size, 1);
  await Deno.remove(join(scratch.path, "images"), { recursive: true });
  await using other = publicRegistry({ "a.io/one:v1": "second" });
  options.mirrors["a.io"] = [other.url];
  const { faults } = await pullImages(["a.io/one:v1"], options);
  assert.match(faults.get("a.io/one:v1")!, /has changed: its digest is sha256:/);
});

Deno.test("pullImages() rejects a default image with other content while the cache is empty", async () => {
  await using scratch = await tempDir();
  await using registry = publicRegistry({ [IMAGES.pause]: "other content" });
  const mirrors = { "registry.k8s.io": [registry.url] };
  const options = { mirrors, cache: scratch.path, say: () => {} };
  const { faults } = await pullImages([IMAGES.pause], options);
  assert.match(faults.get(IMAGES.pause) ?? "", /this release expects sha256:/);
  const digests = await lookUpDigests([IMAGES.pause], options);
  assert.equal((await pullImages([IMAGES.pause], { ...options, digests })).images.size, 1);
});

Deno.test("pullImages() rejects damaged content", async () => {
  await using scratch = await tempDir();
  await using registry = publicRegistry({ "a.io/one:v1": "content" });
  const path = `/v2/one/blobs/sha256:${sha256("content")}`;
  registry.parts.set(path, { type: MEDIA.layer, bytes: new TextEncoder().encode("c0ntent") });
  const mirrors = { "a.io": [registry.url] };
  const options = { mirrors, cache: scratch.path, say: () => {}, retryMs: 0 };
  const { images, faults } = await pullImages(["a.io/one:v1"], options);
  assert.equal(images.size, 0);
  assert.match(faults.get("a.io/one:v1")!, /is corrupt$/);
});

Deno.test("pullImages() rejects a digest that names a file outside of the image", async () => {
  await using scratch = await tempDir();
  await using registry = publicRegistry({});
  await Deno.writeTextFile(join(scratch.path, "secret"), "secret");
  const part = { mediaType: MEDIA.layer, digest: "sha256:../../../../secret", size: 6 };
  const bytes = json({ schemaVersion: 2, config: part, layers: [part] });
  registry.parts.set("/v2/one/manifests/v1", { type: MEDIA.manifest, bytes });
  const options = { mirrors: { "a.io": [registry.url] }, cache: scratch.path, say: () => {} };
  const { images, faults } = await pullImages(["a.io/one:v1"], options);
  assert.equal(images.size, 0);
  assert.match(faults.get("a.io/one:v1")!, /it is not a SHA-256 digest$/);
});

Deno.test("pullImages() replaces the temporary file of an interrupted pull", async () => {
  await using scratch = await tempDir();
  await using registry = publicRegistry({ "a.io/one:v1": "content" });
  const blobs = join(
    scratch.path,
    "images",
    `public-a.io-one-v1-${HOST_ARCH.name}`,
    "blobs",
    "sha256",
  );
  await Deno.mkdir(blobs, { recursive: true });
  await Deno.writeTextFile(join(blobs, `${sha256("content")}.tmp`), "a longer text");
  const options = { mirrors: { "a.io": [registry.url] }, cache: scratch.path, say: () => {} };
  assert.equal((await pullImages(["a.io/one:v1"], options)).images.size, 1);
  assert.equal(await Deno.readTextFile(join(blobs, sha256("content"))), "content");
  const names = (await Array.fromAsync(Deno.readDir(blobs))).map(({ name }) => name);
  assert.deepEqual(names.filter((name) => name.endsWith(".tmp")), []);
});

Deno.test("pullImages() takes the kubelet of siderolabs, and none under this project's name", async () => {
  await using scratch = await tempDir();
  const tag = IMAGES.kubelet.split(":")[1];
  await using registry = publicRegistry({
    [`ghcr.io/siderolabs/kubelet:${tag}`]: "kubelet",
    [IMAGES.kubelet]: "of a stranger",
  });
  const mirrors = { "ghcr.io": [registry.url], "talos.invalid": [registry.url] };
  const lines: string[] = [];
  const options = { mirrors, cache: scratch.path, say: (line: string) => void lines.push(line) };
  const { images } = await pullImages([IMAGES.kubelet], options);
  assert.equal(images.get(IMAGES.kubelet)?.name, IMAGES.kubelet);
  assert.match(lines.join(), /^ghcr\.io\/siderolabs\/kubelet:\S+ pulled/);
});

Deno.test("pullImages() reports a timeout when a registry does not respond", async () => {
  await using scratch = await tempDir();
  using silent = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const mirrors = { "a.io": [`http://127.0.0.1:${silent.addr.port}`] };
  const options = { mirrors, cache: scratch.path, say: () => {}, answerMs: 100 };
  const { faults } = await pullImages(["a.io/one:v1", "a.io/two:v1"], options);
  assert.match(faults.get("a.io/two:v1")!, /cannot be reached \(no response within 0\.1 s\)/);
});

Deno.test("pullImages() waits for a registry whose first response takes six seconds", async () => {
  await using scratch = await tempDir();
  let requests = 0;
  await using server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen: () => {} },
    async () => {
      if (requests++ === 0) await new Promise((resolve) => setTimeout(resolve, 6_000));
      return new Response(null, { status: 404 });
    },
  );
  const mirrors = { "a.io": [`http://127.0.0.1:${server.addr.port}`] };
  const options = { mirrors, cache: scratch.path, say: () => {} };
  const { faults } = await pullImages(["a.io/one:v1"], options);
  assert.match(faults.get("a.io/one:v1")!, /\/one\/manifests\/v1: status 404$/);
});

for (const path of ["/v2/one/manifests/v1", "/token"]) {
  Deno.test(`pullImages() honors Retry-After when ${path} responds with status 429`, async () => {
    await using scratch = await tempDir();
    await using registry = publicRegistry({ "a.io/one:v1": "content" });
    registry.busy.push(path);
    const mirrors = { "a.io": [registry.url] };
    const options = { mirrors, cache: scratch.path, say: () => {}, retryMs: 0 };
    const start = performance.now();
    assert.equal((await pullImages(["a.io/one:v1"], options)).images.size, 1);
    assert.ok(performance.now() - start >= 990);
  });
}

Deno.test("pullImages() reports the URL and content type when it gets HTML instead of a manifest", async () => {
  await using scratch = await tempDir();
  const page = () =>
    new Response("<html>Log in</html>", { headers: { "content-type": "text/html" } });
  const options = { hostname: "127.0.0.1", port: 0, onListen: () => {} };
  await using server = Deno.serve(options, page);
  const mirrors = { "a.io": [`http://127.0.0.1:${server.addr.port}`] };
  const { faults } = await pullImages(["a.io/one:v1"], {
    mirrors,
    cache: scratch.path,
    say: () => {},
  });
  assert.match(
    faults.get("a.io/one:v1")!,
    /^http:.*\/v2\/one\/manifests\/v1: the response is not a manifest \(its type is "text\/html"\)$/,
  );
});

Deno.test("pullImages() reports the progress of a slow registry", async () => {
  await using scratch = await tempDir();
  await using registry = publicRegistry({ "a.io/one:v1": "content" });
  const reported = Promise.withResolvers<void>();
  registry.beforeBlobs = reported.promise;
  const logged: string[] = [];
  const say = (line: string) => {
    logged.push(line);
    reported.resolve();
  };
  const options = { mirrors: { "a.io": [registry.url] }, cache: scratch.path, say, reportMs: 10 };
  assert.equal((await pullImages(["a.io/one:v1"], options)).images.size, 1);
  assert.match(logged[0]!, /^a\.io\/one:v1: \d\.\d MB received so far$/);
});

Deno.test("pullImages() throws when the disk is full", async () => {
  await using scratch = await tempDir();
  await using registry = publicRegistry({ "a.io/one:v1": "content" });
  const options = {
    mirrors: { "a.io": [registry.url] },
    cache: scratch.path,
    say: () => {},
    retryMs: 0,
  };
  const { rename } = Deno;
  Deno.rename = () => Promise.reject(new Error("No space left on device (os error 28)"));
  try {
    await assert.rejects(pullImages(["a.io/one:v1"], options), /the disk that holds ".*" is full/);
  } finally {
    Deno.rename = rename;
  }
});

Deno.test("pullImages() does not return the cached image of another architecture", async () => {
  await using scratch = await tempDir();
  await using registry = publicRegistry({ "a.io/one:v1": "content" });
  const options = { mirrors: { "a.io": [registry.url] }, cache: scratch.path, say: () => {} };
  assert.equal((await pullImages(["a.io/one:v1"], options)).images.size, 1);
  const arch = Object.values(ARCHS).find((arch) => arch !== HOST_ARCH)!;
  const { faults } = await pullImages(["a.io/one:v1"], { ...options, arch });
  assert.equal(faults.get("a.io/one:v1"), `a.io/one:v1 has no image for linux on ${arch.name}`);
});
