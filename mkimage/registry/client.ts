import { type Descriptor, MEDIA, type OciLayout, splitImageName } from "../oci/image.ts";
import type { BuiltImage } from "../oci/build.ts";

/** Timeout of a request. The largest layers have about 100 MB. */
const DEADLINE_MS = 300_000;

/** Loopback addresses. Go programs never use a proxy for them, but Deno does. */
const LOOPBACK = "localhost,127.0.0.0/8,::1";

/** Creates an HTTP client that uses the proxy in the environment, except for this host. */
export function httpClient(caCerts: string[]): Deno.HttpClient {
  const exceptions = Deno.env.get("NO_PROXY") ?? Deno.env.get("no_proxy") ?? "";
  if (!exceptions.endsWith(LOOPBACK)) {
    // Deno reads it whenever it creates a client.
    Deno.env.set("NO_PROXY", exceptions === "" ? LOOPBACK : `${exceptions},${LOOPBACK}`);
  }
  return Deno.createHttpClient({ caCerts });
}

/**
 * Returns the URL of a registry without a slash at the end. Call it before the images are built.
 *
 * @throws {TypeError} if it is not an HTTP or HTTPS URL, for example `10.0.0.2:5000`
 */
export function registryUrl(text: string): string {
  if (/^https?:$/.test(URL.parse(text)?.protocol ?? "")) return text.replace(/\/+$/, "");
  throw new TypeError(`Cannot push to "${text}": write a URL such as http://10.0.0.2:5000`);
}

/** Client for the HTTP API of a container registry. */
export class RegistryClient implements Disposable {
  readonly #http: Deno.HttpClient;

  /** `endpoint` is `https://host:port`. `ca` is a PEM certificate to trust in addition to the public CAs. */
  constructor(readonly endpoint: string, ca?: string) {
    this.#http = httpClient(ca ? [ca] : []);
  }

  [Symbol.dispose](): void {
    this.#http.close();
  }

  /** Returns whether a registry responds at the endpoint. */
  async answers(): Promise<boolean> {
    try {
      const answer = await this.#request("GET", "/v2/", { deadlineMs: 5_000 });
      await answer.body?.cancel();
      return answer.ok;
    } catch {
      return false;
    }
  }

  /** Returns the digest of a tag, or undefined if there is no such tag. */
  async digestOf(repository: string, tag: string): Promise<string | undefined> {
    const answer = await this.#request("HEAD", `/v2/${repository}/manifests/${tag}`, {
      headers: { accept: `${MEDIA.manifest}, ${MEDIA.dockerManifest}` },
    });
    await answer.body?.cancel();
    if (answer.status === 404) return undefined;
    await this.#expect(answer, 200, `look up ${repository}:${tag}`);
    return answer.headers.get("docker-content-digest") ?? undefined;
  }

  /** Pushes an image from a layout. Skips parts that the registry already has. */
  async push(
    layout: OciLayout,
    manifest: Descriptor,
    { repository, tag }: { readonly repository: string; readonly tag: string },
  ): Promise<void> {
    const { config, layers } = await layout.manifest(manifest);
    for (const part of [...layers, config]) await this.#pushBlob(layout, part, repository);
    const answer = await this.#request("PUT", `/v2/${repository}/manifests/${tag}`, {
      headers: { "content-type": manifest.mediaType },
      body: await Deno.readFile(layout.path(manifest.digest)),
    });
    await this.#expect(answer, 201, `push the manifest of ${repository}:${tag}`);
  }

  async #pushBlob(layout: OciLayout, { digest }: Descriptor, repository: string): Promise<void> {
    const existing = await this.#request("HEAD", `/v2/${repository}/blobs/${digest}`);
    await existing.body?.cancel();
    if (existing.status === 200) return;
    const start = await this.#request("POST", `/v2/${repository}/blobs/uploads/`);
    await this.#expect(start, 202, `start an upload to ${repository}`);
    const location = new URL(start.headers.get("location") ?? "", start.url);
    // Only the registry itself gets the credentials in its URL.
    const { origin, username, password } = new URL(this.endpoint);
    if (location.origin === origin) Object.assign(location, { username, password });
    location.searchParams.set("digest", digest);
    const end = await this.#request("PUT", location, {
      headers: { "content-type": "application/octet-stream" },
      body: await Deno.readFile(layout.path(digest)),
    });
    await this.#expect(end, 201, `push ${digest} to ${repository}`);
  }

  #request(
    method: string,
    target: string | URL,
    { deadlineMs = DEADLINE_MS, ...rest }: {
      readonly headers?: Record<string, string>;
      readonly body?: Uint8Array<ArrayBuffer>;
      readonly deadlineMs?: number;
    } = {},
  ): Promise<Response> {
    const signal = AbortSignal.timeout(deadlineMs);
    const url = target instanceof URL ? target : this.endpoint + target;
    return fetch(url, { method, ...rest, client: this.#http, signal });
  }

  async #expect(answer: Response, status: number, what: string): Promise<void> {
    const text = await answer.text();
    if (answer.status === status) return;
    throw new Error(`Cannot ${what}: ${this.endpoint} answered ${answer.status} ${text.trim()}`);
  }
}

/** Returns the images that are missing in a registry or differ there. */
export async function missingImages(
  client: RegistryClient,
  images: readonly BuiltImage[],
): Promise<BuiltImage[]> {
  const missing: BuiltImage[] = [];
  for (const image of images) {
    const { repository, tag } = splitImageName(image.name);
    if (await client.digestOf(repository, tag) !== image.manifest.digest) missing.push(image);
  }
  return missing;
}

/**
 * Pushes images that are missing in a registry or differ there. Repositories have the same names as in the
 * public registries, so that nodes can use this registry as a mirror.
 */
export async function fillRegistry(
  client: RegistryClient,
  images: readonly BuiltImage[],
  say: (line: string) => void,
): Promise<void> {
  for (const { name, layout, manifest } of await missingImages(client, images)) {
    say(`${name}: pushing`);
    await client.push(layout, manifest, splitImageName(name));
  }
}

/** Returns the hosts of the images' public registries without duplicates. */
export function hostsOf(images: readonly string[]): string[] {
  return [...new Set(images.map((name) => splitImageName(name).host))].sort();
}
