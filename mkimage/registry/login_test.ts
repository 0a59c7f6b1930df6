import assert from "node:assert/strict";
import { createPrivateKey, sign, X509Certificate } from "node:crypto";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { createCa } from "$lib/pki/mod.ts";
import { base64 } from "$lib/text/mod.ts";
import type { BuiltImage } from "../oci/build.ts";
import { json, MEDIA, OciLayout } from "../oci/image.ts";
import { combineImages } from "../oci/platforms.ts";
import { sha256 } from "../files.ts";
import { isOnPath } from "../tools.ts";
import { fillRegistry, RegistryClient, registryUrl } from "./client.ts";
import { authorize, findCredentials } from "./login.ts";
import { ALICE, DOCKER_REGISTRY, htpasswd, privateRegistry } from "./testing.ts";

const ignore = !await isOnPath(DOCKER_REGISTRY);
const ALICE_BASE64 = base64(`${ALICE.username}:${ALICE.password}`);

/** Returns an image without layers. */
async function emptyImage(directory: string, architecture: string): Promise<BuiltImage> {
  const blobs = new Map<string, Uint8Array<ArrayBuffer>>();
  const add = (mediaType: string, bytes: Uint8Array<ArrayBuffer>) => {
    blobs.set(`sha256:${sha256(bytes)}`, bytes);
    return { mediaType, digest: `sha256:${sha256(bytes)}`, size: bytes.length };
  };
  const config = add(MEDIA.config, json({ architecture, os: "linux" }));
  const manifest = add(MEDIA.manifest, json({ schemaVersion: 2, config, layers: [] }));
  const layout = new OciLayout(join(directory, architecture));
  await layout.put("a.io/one:v1", { manifest, blobs });
  return { name: "a.io/one:v1", layout, manifest, sizeBytes: 0 };
}

/** Checks that only Alice can push an index to the registry. */
async function checkLogin(url: string, directory: string): Promise<void> {
  const images = [await emptyImage(directory, "arm64"), await emptyImage(directory, "amd64")];
  const index = await combineImages("a.io/some/one:v1", images, join(directory, "both"));
  using anonymous = new RegistryClient(url);
  await assert.rejects(
    fillRegistry(anonymous, [index], () => {}),
    /requires credentials .*docker login/,
  );
  using wrong = new RegistryClient(url, undefined, { ...ALICE, password: "guessed" });
  await assert.rejects(
    wrong.checkAccess("some/one"),
    ({ message }: Error) =>
      /rejected the credentials/.test(message) && !message.includes("guessed"),
  );
  using client = new RegistryClient(url, undefined, ALICE);
  await client.checkAccess("some/one");
  await fillRegistry(client, [index], () => {});
  assert.equal(await client.digestOf("some/one", "v1"), index.manifest.digest);
  for (const { manifest: { digest } } of images) {
    assert.equal(await client.digestOf("some/one", digest), digest);
  }
  const single = { ...images[0]!, name: index.name };
  await assert.rejects(fillRegistry(client, [single], () => {}), /for a single architecture/);
}

Deno.test("RegistryClient pushes an index to a registry with htpasswd", { ignore }, async () => {
  await using scratch = await tempDir();
  await using registry = await privateRegistry(scratch.path, await htpasswd(scratch.path));
  await checkLogin(registry.url, scratch.path);
});

Deno.test("RegistryClient pushes an index to a registry with tokens", { ignore }, async () => {
  await using scratch = await tempDir();
  const now = new Date();
  const subject = { commonName: "tokens" };
  const ca = await createCa({ kind: "ecdsa-p256", subject, now, lifetimeMs: 3_600_000 });
  const encode = (bytes: Uint8Array) =>
    new Uint8Array(bytes).toBase64({ alphabet: "base64url", omitPadding: true });
  await using tokens = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen() {} }, (request) => {
    if (request.headers.get("authorization") !== `Basic ${ALICE_BASE64}`) {
      return new Response(null, { status: 401 });
    }
    const query = new URL(request.url).searchParams;
    const access = query.getAll("scope").map((scope) => scope.split(":"))
      .map(([type, name, actions = ""]) => ({ type, name, actions: actions.split(",") }));
    const header = { alg: "ES256", x5c: [new X509Certificate(ca.crt).raw.toString("base64")] };
    const claims = { iss: "test", aud: query.get("service"), exp: 2 ** 32, access };
    const text = [header, claims].map((part) => encode(json(part))).join(".");
    const key = { key: createPrivateKey(ca.key), dsaEncoding: "ieee-p1363" } as const;
    const signature = sign("sha256", new TextEncoder().encode(text), key);
    return Response.json({ token: `${text}.${encode(signature)}` });
  });
  const rootcertbundle = join(scratch.path, "tokens.crt");
  await Deno.writeTextFile(rootcertbundle, ca.crt);
  const realm = `http://127.0.0.1:${tokens.addr.port}/token`;
  const token = { realm, service: "registry", issuer: "test", rootcertbundle };
  await using registry = await privateRegistry(scratch.path, { token });
  await checkLogin(registry.url, scratch.path);
});

Deno.test("authorize() sends no password without TLS for a registry with TLS", async () => {
  const headers = new Headers({ "www-authenticate": 'Bearer realm="http://127.0.0.1:1/token"' });
  const challenge = { url: "https://a.io/v2/", headers } as Response;
  using client = Deno.createHttpClient({});
  await assert.rejects(
    authorize(challenge, "", ALICE, { client }),
    /password would be sent without TLS/,
  );
});

Deno.test("findCredentials() reads the environment, a helper or Docker's config.json", async () => {
  await using scratch = await tempDir();
  const env = { DOCKER_CONFIG: scratch.path, PATH: scratch.path };
  const write = (text: string) => Deno.writeTextFile(join(scratch.path, "config.json"), text);
  assert.equal(await findCredentials("a.io", env), undefined);
  const auth = { auth: ALICE_BASE64 };
  await write(JSON.stringify({
    auths: { "a.io:5000": auth, "https://index.docker.io/v1/": auth },
    credHelpers: { "b.io": "test", "c.io": "missing" },
  }));
  await Deno.writeTextFile(
    join(scratch.path, "docker-credential-test"),
    `#!/bin/sh\nread -r host\nprintf '{"Username":"%s","Secret":"s"}' "$host"\n`,
    { mode: 0o755 },
  );
  assert.deepEqual(await findCredentials("a.io:5000", env), ALICE);
  assert.deepEqual(await findCredentials("registry-1.docker.io", env), ALICE);
  assert.equal(await findCredentials("a.io", env), undefined);
  assert.deepEqual(await findCredentials("b.io", env), { username: "b.io", password: "s" });
  await assert.rejects(findCredentials("c.io", env), /docker-credential-missing from .* failed/);
  const user = { ...env, REGISTRY_USERNAME: "bob" };
  await assert.rejects(findCredentials("a.io:5000", user), /set both/);
  const both = await findCredentials("a.io:5000", { ...user, REGISTRY_PASSWORD: "b" });
  assert.deepEqual(both, { username: "bob", password: "b" });
  await write("secret");
  await assert.rejects(findCredentials("a.io", env), /config\.json: it is not valid JSON$/);
});

Deno.test("registryUrl() refuses a password, and does not repeat it", () => {
  for (const url of ["https://alice:guessed@a.io", "alice:guessed@a.io"]) {
    assert.throws(() => registryUrl(url), ({ message }: Error) => !message.includes("guessed"));
  }
});
