import { join } from "node:path";
import { HOST_ARCH } from "$lib/arch/mod.ts";
import { testProgram } from "$lib/files/test_programs.ts";
import { json, MEDIA, ociImage, splitImageName } from "../oci/image.ts";

const TOKEN = "t0ken";
export const DOCKER_REGISTRY = testProgram("docker-registry");

/** Content of a public registry, by path. */
type Parts = Map<string, { type: string; bytes: Uint8Array<ArrayBuffer> }>;

export interface TestRegistry extends AsyncDisposable {
  readonly url: string;
  readonly parts: Parts;
  /** Paths of all requests. */
  readonly requests: string[];
  /** Paths whose next request is rejected with status 429. */
  readonly busy: string[];
  /** The registry awaits this promise before it serves a blob. */
  beforeBlobs: Promise<void>;
  /** Adds or replaces an image. Returns its digest. */
  put(repository: string, tag: string, content: string | Uint8Array<ArrayBuffer>): string;
}

/**
 * Starts a registry that behaves like public ones: tags refer to an index, and anonymous clients
 * need a token.
 */
export function publicRegistry(
  images: Readonly<Record<string, string | Uint8Array<ArrayBuffer>>>,
): TestRegistry {
  const parts: Parts = new Map();
  const requests: string[] = [];
  const busy: string[] = [];
  const put = (repository: string, tag: string, content: string | Uint8Array<ArrayBuffer>) => {
    const layer = typeof content === "string" ? new TextEncoder().encode(content) : content;
    const { manifest, blobs } = ociImage(layer, { entrypoint: ["/x"] });
    for (const [digest, bytes] of blobs) {
      const kind = digest === manifest.digest ? "manifests" : "blobs";
      parts.set(`/v2/${repository}/${kind}/${digest}`, { type: MEDIA.manifest, bytes });
    }
    const other = { ...manifest, digest: `sha256:${"0".repeat(64)}` };
    const manifests = [
      { ...other, platform: { os: "linux", architecture: "s390x" } },
      { ...manifest, platform: { os: "linux", architecture: HOST_ARCH.name } },
    ];
    const bytes = json({ schemaVersion: 2, mediaType: MEDIA.index, manifests });
    parts.set(`/v2/${repository}/manifests/${tag}`, { type: MEDIA.index, bytes });
    return manifest.digest;
  };
  for (const [name, text] of Object.entries(images)) {
    const { repository, tag } = splitImageName(name);
    put(repository, tag, text);
  }
  const busyResponse = (path: string) => {
    if (!busy.includes(path)) return undefined;
    busy.splice(busy.indexOf(path), 1);
    return new Response(null, { status: 429, headers: { "retry-after": "1" } });
  };
  const server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen: () => {} },
    async (request) => {
      const { origin, pathname } = new URL(request.url);
      requests.push(pathname);
      if (pathname === "/token") return busyResponse(pathname) ?? Response.json({ token: TOKEN });
      if (request.headers.get("authorization") !== `Bearer ${TOKEN}`) {
        const challenge = `Bearer realm="${origin}/token",service="test"`;
        return new Response(null, { status: 401, headers: { "www-authenticate": challenge } });
      }
      const refusal = busyResponse(pathname);
      if (refusal) return refusal;
      if (pathname.includes("/blobs/")) await registry.beforeBlobs;
      const part = parts.get(pathname);
      if (!part) return new Response(null, { status: 404 });
      return new Response(part.bytes, { headers: { "content-type": part.type } });
    },
  );
  const registry: TestRegistry = {
    url: `http://127.0.0.1:${server.addr.port}`,
    put,
    requests,
    busy,
    parts,
    beforeBlobs: Promise.resolve(),
    [Symbol.asyncDispose]: () => server.shutdown(),
  };
  return registry;
}

/** The only user of a registry with `htpasswd`. */
export const ALICE = { username: "alice", password: "pa:ss wörd" } as const;

/** Writes a password file into `directory`. Returns the settings of a registry that uses it. */
export async function htpasswd(directory: string): Promise<object> {
  const path = join(directory, "htpasswd");
  const line = "alice:$2y$04$.LW0XOMS3dVFeFow9f3jZerQpDtlXKdguzG1IB5EQTdYetA2ix9Ia";
  await Deno.writeTextFile(path, line + "\n");
  return { htpasswd: { realm: "test", path } };
}

/** Starts docker-registry on loopback, with its files in `directory` and these `auth` settings. */
export async function privateRegistry(
  directory: string,
  auth: object,
): Promise<{ readonly url: string } & AsyncDisposable> {
  const listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  listener.close();
  const http = { addr: `127.0.0.1:${listener.addr.port}` };
  const storage = { filesystem: { rootdirectory: join(directory, "data") } };
  const config = join(directory, "registry.json");
  await Deno.writeFile(config, json({ version: 0.1, storage, http, auth }));
  const streams = { stdout: "null", stderr: "null" } as const;
  const child = new Deno.Command(DOCKER_REGISTRY, { args: ["serve", config], ...streams })
    .spawn();
  let hasEnded = false;
  child.status.then(() => hasEnded = true);
  while (
    !await Deno.connect({ port: listener.addr.port }).then(
      (one) => (one.close(), true),
      () => false,
    )
  ) {
    if (hasEnded) throw new Error(`Cannot start docker-registry with ${config}`);
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
  return { url: `http://${http.addr}`, [Symbol.asyncDispose]: () => child[Symbol.asyncDispose]() };
}
