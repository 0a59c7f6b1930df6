import { HttpError, isTransientError, isTransientStatus, retryRequest } from "$lib/http/mod.ts";
import { type Descriptor, INDEXES, MEDIA, type OciLayout, splitImageName } from "../oci/image.ts";
import type { BuiltImage } from "../oci/build.ts";
import { authorize, type Credentials, findCredentials } from "./login.ts";

/** Timeout of a request, without the time to send its body. */
const DEADLINE_MS = 300_000;
/** 1 Mbit/s. The layer of an installer has 250 MB. */
const SLOWEST_BYTES_PER_MS = 125;

const LOG_IN = 'run "docker login", or set REGISTRY_USERNAME and REGISTRY_PASSWORD';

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
  // Other users can read the arguments of a process.
  if (text.includes("@")) {
    throw new TypeError(`Cannot push to a URL that contains credentials: ${LOG_IN}`);
  }
  if (/^https?:$/.test(URL.parse(text)?.protocol ?? "")) return text.replace(/\/+$/, "");
  throw new TypeError(`Cannot push to "${text}": expected a URL such as http://10.0.0.2:5000`);
}

/** Returns a client with the user's login for the registry. `caFile` has a CA to trust. */
export async function openRegistry(url: string, caFile?: string): Promise<RegistryClient> {
  const endpoint = registryUrl(url);
  const ca = caFile ? await Deno.readTextFile(caFile) : undefined;
  return new RegistryClient(endpoint, ca, await findCredentials(new URL(endpoint).host));
}

interface RequestOptions {
  readonly headers?: Record<string, string>;
  readonly body?: Uint8Array<ArrayBuffer>;
}

export class RegistryClient implements Disposable {
  readonly #http: Deno.HttpClient;
  readonly #credentials: Credentials | undefined;
  /** The `Authorization` header by repository. */
  readonly #logins = new Map<string, string>();

  /** `endpoint` is `https://host:port`. `ca` is a PEM certificate to trust besides public CAs. */
  constructor(readonly endpoint: string, ca?: string, credentials?: Credentials) {
    this.#http = httpClient(ca ? [ca] : []);
    this.#credentials = credentials;
  }

  [Symbol.dispose](): void {
    this.#http.close();
  }

  /** Returns whether a registry without a login responds at the endpoint. */
  async answers(): Promise<boolean> {
    try {
      const signal = AbortSignal.timeout(5_000);
      const answer = await fetch(`${this.endpoint}/v2/`, { client: this.#http, signal });
      await answer.body?.cancel();
      return answer.ok;
    } catch {
      return false;
    }
  }

  /** Returns the digest of a tag, or undefined if there is no such tag. */
  async digestOf(repository: string, tag: string): Promise<string | undefined> {
    return (await this.#lookUp(repository, tag))?.get("docker-content-digest") ?? undefined;
  }

  /** Returns whether a tag is that of an index, which has images for several architectures. */
  async hasIndex(repository: string, tag: string): Promise<boolean> {
    return INDEXES.includes((await this.#lookUp(repository, tag))?.get("content-type") ?? "");
  }

  async #lookUp(repository: string, tag: string): Promise<Headers | undefined> {
    const headers = { accept: [MEDIA.manifest, MEDIA.dockerManifest, ...INDEXES].join(", ") };
    const answer = await this.#request("HEAD", repository, `manifests/${tag}`, { headers });
    await answer.body?.cancel();
    if (answer.status === 404) return undefined;
    await this.#expect(answer, 200, `look up ${repository}:${tag}`);
    return answer.headers;
  }

  /** Starts an upload and cancels it. @throws {Error} if this client may not push */
  async checkAccess(repository: string): Promise<void> {
    const answer = await this.#request("DELETE", repository, await this.#startUpload(repository));
    // Registries that refuse this remove the empty upload later.
    await answer.body?.cancel();
  }

  /** Pushes an image or an index from a layout. Skips layers that the registry already has. */
  async push(
    layout: OciLayout,
    manifest: Descriptor,
    { repository, tag }: { readonly repository: string; readonly tag: string },
  ): Promise<void> {
    for (const part of await layout.parts(manifest)) {
      if (manifest.mediaType !== MEDIA.index) await this.#pushBlob(layout, part, repository);
      else await this.push(layout, part, { repository, tag: part.digest });
    }
    const answer = await this.#request("PUT", repository, `manifests/${tag}`, {
      headers: { "content-type": manifest.mediaType },
      body: await Deno.readFile(layout.path(manifest.digest)),
    });
    await this.#expect(answer, 201, `push the manifest of ${repository}:${tag}`);
  }

  async #pushBlob(layout: OciLayout, { digest }: Descriptor, repository: string): Promise<void> {
    const existing = await this.#request("HEAD", repository, `blobs/${digest}`);
    await existing.body?.cancel();
    if (existing.status === 200) return;
    const location = await this.#startUpload(repository);
    location.searchParams.set("digest", digest);
    const end = await this.#request("PUT", repository, location, {
      headers: { "content-type": "application/octet-stream" },
      body: await Deno.readFile(layout.path(digest)),
    });
    await this.#expect(end, 201, `push ${digest} to ${repository}`);
  }

  async #startUpload(repository: string): Promise<URL> {
    const start = await this.#request("POST", repository, "blobs/uploads/");
    await this.#expect(start, 202, `start an upload to ${repository}`);
    return new URL(start.headers.get("location") ?? "", start.url);
  }

  /** @throws {HttpError} if the registry or its token server stays busy */
  #request(
    method: string,
    repository: string,
    target: string | URL,
    options: RequestOptions = {},
  ): Promise<Response> {
    const attempt = async () => {
      const answer = await this.#send(method, repository, target, options);
      if (!isTransientStatus(answer.status)) return answer;
      throw await HttpError.of(answer, `access ${repository} at ${this.endpoint}`);
    };
    return retryRequest(attempt, { isTransient: isTransientError, firstPauseMs: 1_000, times: 4 });
  }

  /** Logs in and repeats the request if the registry asks for it, as when a token has expired. */
  async #send(
    method: string,
    repository: string,
    target: string | URL,
    options: RequestOptions,
  ): Promise<Response> {
    const url = new URL(target, `${this.endpoint}/v2/${repository}/`);
    // Uploads and redirects can lead to other hosts, which must not get the credentials.
    const isRegistry = (url: string | URL) => new URL(url).origin === new URL(this.endpoint).origin;
    const uploadMs = Math.ceil((options.body?.length ?? 0) / SLOWEST_BYTES_PER_MS);
    const common = { client: this.#http, signal: AbortSignal.timeout(DEADLINE_MS + uploadMs) };
    const send = () => {
      const authorization = isRegistry(url) && this.#logins.get(repository);
      const headers = { ...options.headers, ...authorization && { authorization } };
      return fetch(url, { method, ...options, headers, ...common });
    };
    const answer = await send();
    if (answer.status !== 401 || !isRegistry(answer.url)) return answer;
    const scope = `repository:${repository}:pull,push`;
    const login = await authorize(answer, scope, this.#credentials, common);
    if (login === undefined) return answer;
    await answer.body?.cancel();
    this.#logins.set(repository, login);
    return await send();
  }

  async #expect(answer: Response, status: number, what: string): Promise<void> {
    const text = answer.bodyUsed ? "" : await answer.text();
    if (answer.status === status) return;
    const problem = `Cannot ${what}: ${this.endpoint}`;
    if (answer.status !== 401 && answer.status !== 403) {
      throw new Error(`${problem} responded with ${answer.status} ${text.trim()}`);
    }
    const reason = this.#credentials
      ? "rejected the credentials, or they lack permission"
      : "requires credentials";
    throw new Error(`${problem} ${reason} (status ${answer.status}); ${LOG_IN}`);
  }
}

/**
 * Pushes images that are missing in a registry or differ there. Repositories have the same names as
 * in the public registries, so that nodes can use this registry as a mirror.
 *
 * @throws {Error} before it pushes anything, if an image would replace a multi-architecture one
 */
export async function fillRegistry(
  client: RegistryClient,
  images: readonly BuiltImage[],
  say: (line: string) => void,
): Promise<void> {
  for (const { name, manifest } of images) {
    const { repository, tag } = splitImageName(name);
    if (manifest.mediaType !== MEDIA.index && await client.hasIndex(repository, tag)) {
      throw new Error(
        `Cannot push ${name} for a single architecture: it would replace a multi-architecture ` +
          "image that other machines may need; pass --arch amd64,arm64 to mirror or release, or " +
          "use a different tag",
      );
    }
  }
  for (const { name, layout, manifest } of images) {
    const { repository, tag } = splitImageName(name);
    if (await client.digestOf(repository, tag) === manifest.digest) continue;
    say(`${name}: pushing`);
    await client.push(layout, manifest, { repository, tag });
  }
}

/** Returns the hosts of the images' public registries without duplicates. */
export function hostsOf(images: readonly string[]): string[] {
  return [...new Set(images.map((name) => splitImageName(name).host))].sort();
}
