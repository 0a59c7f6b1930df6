// @isolated It changes the environment.
import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { MEDIA, ociImage, OciLayout } from "../oci/image.ts";
import {
  applyPatch,
  createSecrets,
  encodeConfig,
  generateConfig,
  IMAGES,
  parseConfig,
  parsePatch,
  validateConfig,
} from "$lib/config/mod.ts";
import { publicRegistry } from "./testing.ts";
import { fillRegistry, hostsOf, RegistryClient } from "./client.ts";
import { asHostSees, localRegistry, registryPatch, stopRegistry, storeImages } from "./server.ts";

async function builtImage(directory: string, name: string, text: string) {
  const layout = new OciLayout(directory);
  const image = ociImage(new TextEncoder().encode(text), { entrypoint: ["/one"] });
  await layout.put(name, image);
  return { name, layout, manifest: image.manifest, sizeBytes: text.length };
}

Deno.test({
  name: "localRegistry() serves the images of storeImages() over TLS, and rejects pushes",
  async fn() {
    await using scratch = await tempDir();
    const directory = join(scratch.path, "registry");
    const registry = await localRegistry(directory);
    const { endpoint, ca } = registry;
    try {
      assert.equal((await localRegistry(directory)).endpoint, endpoint);
      assert.equal((await Deno.stat(join(directory, "tls.key"))).mode! & 0o777, 0o600);
      using client = new RegistryClient(endpoint, ca);
      const logged: string[] = [];
      const fill = async (text: string) => {
        const image = await builtImage(join(scratch.path, text), "a.io/some/one:v1", text);
        await storeImages(directory, [image], (line) => logged.push(line));
        return image.manifest.digest;
      };
      assert.equal(await client.digestOf("some/one", "v1"), undefined);
      const first = await fill("first");
      assert.equal(await client.digestOf("some/one", "v1"), first);
      await fill("first");
      assert.equal(logged.length, 1, "an existing image is not pushed again");
      assert.equal(await client.digestOf("some/one", "v1"), first);
      assert.notEqual(await fill("second"), first);
      assert.equal(logged.length, 2);

      const foreign = await builtImage(join(scratch.path, "foreign"), "a.io/some/one:v1", "x");
      await assert.rejects(fillRegistry(client, [foreign], () => {}), /responded with 405/);
      assert.notEqual(await client.digestOf("some/one", "v1"), foreign.manifest.digest);

      using clientWithoutCa = new RegistryClient(endpoint);
      assert.equal(
        await clientWithoutCa.answers(),
        false,
        "the system's CAs do not trust the registry",
      );
    } finally {
      assert.equal(await stopRegistry(directory), true);
    }
  },
});

for (const place of ["a relative URL", "its own host", "another host"] as const) {
  Deno.test(`RegistryClient uploads to ${place}, and sends credentials only to the registry`, async () => {
    await using scratch = await tempDir();
    const uploads: [server: string, authorization: string | null][] = [];
    const options = { hostname: "127.0.0.1", port: 0, onListen: () => {} };
    const handler = (server: string, otherOrigin = "") => async (request: Request) => {
      const { origin, pathname } = new URL(request.url);
      await request.arrayBuffer();
      if (server === "registry" && !request.headers.has("authorization")) {
        return new Response(null, { status: 401, headers: { "www-authenticate": "Basic" } });
      }
      if (request.method === "HEAD") return new Response(null, { status: 404 });
      if (request.method === "POST") {
        const base = { "a relative URL": "", "its own host": origin, "another host": otherOrigin };
        return new Response(null, { status: 202, headers: { location: `${base[place]}/upload` } });
      }
      if (pathname === "/upload") uploads.push([server, request.headers.get("authorization")]);
      return new Response(null, { status: 201 });
    };
    await using storage = Deno.serve(options, handler("storage"));
    const storageOrigin = `http://127.0.0.1:${storage.addr.port}`;
    await using registry = Deno.serve(options, handler("registry", storageOrigin));
    // URL normalization removes the port's leading zero, as it removes a default port such as 443.
    const login = { username: "user", password: "secret" };
    using client = new RegistryClient(`http://127.0.0.1:0${registry.addr.port}`, undefined, login);
    const { layout, manifest } = await builtImage(scratch.path, "a.io/one:v1", "content");
    await client.push(layout, manifest, { repository: "one", tag: "v1" });
    const want = place === "another host"
      ? ["storage", null]
      : ["registry", `Basic ${btoa("user:secret")}`];
    assert.deepEqual(uploads, [want, want]);
  });
}

Deno.test("RegistryClient retries when the registry and its token server are busy", async () => {
  await using registry = publicRegistry({ "a.io/one:v1": "content" });
  registry.busy.push("/token", "/v2/one/manifests/v1");
  using client = new RegistryClient(registry.url);
  assert.equal(await client.hasIndex("one", "v1"), true);
});

Deno.test("fillRegistry() doesn't replace a Docker manifest list with one architecture", async () => {
  await using scratch = await tempDir();
  await using registry = publicRegistry({});
  registry.parts.set("/v2/one/manifests/v1", { type: MEDIA.dockerIndex, bytes: new Uint8Array() });
  using client = new RegistryClient(registry.url);
  const image = await builtImage(scratch.path, "a.io/one:v1", "x");
  await assert.rejects(fillRegistry(client, [image], () => {}), /multi-architecture image/);
});

Deno.test("RegistryClient ignores HTTP_PROXY for a loopback address", async () => {
  const names = ["HTTP_PROXY", "NO_PROXY", "no_proxy"];
  const before = names.map((name) => [name, Deno.env.get(name)] as const);
  const proxy = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  proxy.close();
  const options = { hostname: "127.0.0.1", port: 0, onListen: () => {} };
  await using server = Deno.serve(options, () => new Response());
  try {
    for (const name of names) Deno.env.delete(name);
    Deno.env.set("HTTP_PROXY", `http://127.0.0.1:${proxy.addr.port}`);
    using client = new RegistryClient(`http://127.0.0.1:${server.addr.port}`);
    assert.equal(await client.answers(), true);
  } finally {
    for (const [name, value] of before) {
      if (value === undefined) Deno.env.delete(name);
      else Deno.env.set(name, value);
    }
  }
});

Deno.test({
  name: "localRegistry() replaces a registry whose files are empty, as after a full disk",
  async fn() {
    await using scratch = await tempDir();
    const before = await localRegistry(scratch.path);
    try {
      for await (const { name, isFile } of Deno.readDir(scratch.path)) {
        if (isFile && name !== "port") await Deno.truncate(join(scratch.path, name));
      }
      const { endpoint, ca } = await localRegistry(scratch.path);
      assert.equal(endpoint, before.endpoint);
      assert.notEqual(ca, before.ca);
    } finally {
      assert.equal(await stopRegistry(scratch.path), true);
    }
  },
});

Deno.test({
  name: "localRegistry() replaces a running registry whose files were deleted",
  async fn() {
    await using scratch = await tempDir();
    const directory = join(scratch.path, "registry");
    const before = await localRegistry(directory);
    try {
      await Deno.remove(directory, { recursive: true });
      assert.notEqual((await localRegistry(directory)).ca, before.ca);
    } finally {
      assert.equal(await stopRegistry(directory), true);
    }
  },
});

Deno.test("localRegistry() throws an error with the port when another program uses it", async () => {
  await using scratch = await tempDir();
  using other = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  await Deno.writeTextFile(join(scratch.path, "port"), `${other.addr.port}\n`);
  const message = `port ${other.addr.port} on 127.0.0.1 is in use. Stop the process`;
  await assert.rejects(localRegistry(scratch.path), new RegExp(message));
});

Deno.test("hostsOf() returns each public registry once", () => {
  assert.deepEqual(hostsOf(["b.io/x:1", "a.io/y:1", "b.io/z/w:2"]), ["a.io", "b.io"]);
});

Deno.test("registryPatch() adds the registry as a trusted mirror of each public one", async () => {
  const secrets = await createSecrets({ now: new Date() });
  const generated = generateConfig("controlplane", {
    clusterName: "demo",
    endpoint: "https://127.0.0.1:6443",
    secrets,
  });
  const patch = parsePatch(registryPatch({ port: 5001, ca: secrets.ca.crt }, [IMAGES.etcd]));
  const parsed = parseConfig(applyPatch(encodeConfig(generated), patch));
  assert.deepEqual(validateConfig(parsed, { mode: "metal" }).errors, []);
  const { mirrors, config } = parsed.config?.machine.registries ?? {};
  assert.deepEqual(mirrors, { "registry.k8s.io": { endpoints: ["https://10.0.2.2:5001"] } });
  assert.equal(config?.["10.0.2.2:5001"]?.tls?.ca, secrets.ca.crt);
});

Deno.test("registryPatch() keeps the user's mirrors and replaces loopback addresses with the QEMU gateway", () => {
  const [{ value }] = JSON.parse(registryPatch({ port: 5001, ca: "" }, ["a.io/one:v1"], {
    mirrors: {
      "a.io": ["http://127.0.0.1:5000"],
      "b.io": ["https://mirror.example", "http://localhost:5000"],
    },
    unverified: ["mirror.example"],
  }));
  assert.deepEqual(value.mirrors, {
    "a.io": { endpoints: ["https://10.0.2.2:5001", "http://10.0.2.2:5000"] },
    "b.io": { endpoints: ["https://mirror.example", "http://10.0.2.2:5000"] },
  });
  assert.deepEqual(value.config["mirror.example"], { tls: { insecureSkipVerify: true } });
});

Deno.test("registryPatch() uses the address of this host in the network that the user chose", () => {
  const mirrors = { "b.io": ["http://localhost:5000"] };
  const others = { mirrors, unverified: [], gateway: "192.168.50.2" };
  const patch = registryPatch({ port: 5001, ca: "" }, ["a.io/one:v1"], others);
  assert.deepEqual(JSON.parse(patch)[0].value, {
    mirrors: {
      "a.io": { endpoints: ["https://192.168.50.2:5001"] },
      "b.io": { endpoints: ["http://192.168.50.2:5000"] },
    },
    config: { "192.168.50.2:5001": { tls: { insecureSkipVerify: true } } },
  });
});

Deno.test("asHostSees() replaces the QEMU gateway with the loopback address and keeps other hosts", () => {
  assert.equal(asHostSees("http://10.0.2.2:5000/v2"), "http://127.0.0.1:5000/v2");
  assert.equal(asHostSees("https://mirror.example"), "https://mirror.example");
});
