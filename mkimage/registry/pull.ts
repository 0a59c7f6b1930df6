/** Pulls public images on this host, through its proxy or from a mirror that the user selected. */
import { createHash } from "node:crypto";
import { dirname, join } from "node:path";
import { type Arch, HOST_ARCH } from "$lib/arch/mod.ts";
import { exclusively } from "$lib/files/host_cache.ts";
import { exists } from "$lib/files/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { IMAGE_PREFIX } from "$lib/version/mod.ts";
import { type DownloadTimes, PermanentError, statusError, withRetries } from "../archives.ts";
import { sha256 } from "../files.ts";
import type { BuiltImage } from "../oci/build.ts";
import {
  type Descriptor,
  type ImageManifest,
  INDEXES,
  MEDIA,
  OciLayout,
  splitImageName,
} from "../oci/image.ts";
import { httpClient } from "./client.ts";
import { authorize, DOCKER_HUB } from "./login.ts";
import { checkDigests, type ImageDigests } from "./pins.ts";

/**
 * Timeout for the first response of a registry. If the first DNS server of this host is down, the
 * resolver waits for it for five seconds before it calls the next one.
 */
const ANSWER_MS = 20_000;

/** Maximum time without data from a registry. */
const SILENCE_MS = 30_000;
/** Interval of progress messages. */
const REPORT_MS = 30_000;

/** Part of the error for a full disk (ENOSPC). */
const NO_SPACE = "os error 28";

const MANIFESTS = [...INDEXES, MEDIA.manifest, MEDIA.dockerManifest].join(", ");

/**
 * The substitute for the kubelet image of a build, which no registry has. It contains the same
 * program.
 */
const KUBELET = {
  own: `${IMAGE_PREFIX}/kubelet:`,
  substitute: "ghcr.io/siderolabs/kubelet:",
} as const;

export interface PullOptions {
  /** Mirror URLs in the order to try them, by the host of the registry. */
  readonly mirrors: Readonly<Record<string, readonly string[]>>;
  readonly cache: string;
  /** Default: that of this host. */
  readonly arch?: Arch;
  /** Default: those of the default images. */
  readonly digests?: ImageDigests;
  readonly say: (line: string) => void;
  /** Timeout for the first response of a registry. Default: 20,000. */
  readonly answerMs?: number;
  /**
   * Time before a failed request is repeated. Registries limit the number of requests. Default:
   * 5000.
   */
  readonly retryMs?: number;
  /** Interval of progress messages. Default: 30,000. */
  readonly reportMs?: number;
}

/** The pulled images, and the reasons why others could not be pulled, by name. */
export interface PulledImages {
  readonly images: ReadonlyMap<string, BuiltImage>;
  readonly faults: ReadonlyMap<string, string>;
}

/**
 * Pulls images for Linux on one architecture. Uses the cache for images that were pulled before.
 *
 * @throws {Error} if the disk is full
 */
export async function pullImages(
  names: readonly string[],
  options: PullOptions,
): Promise<PulledImages> {
  const images = new Map<string, BuiltImage>();
  const faults = new Map<string, string>();
  using client = httpClient(await hostAuthorities());
  const registries = new Registries(options, client);
  const what = names.length === 1 ? names[0] : `${names.length} images`;
  const report = setInterval(() => {
    options.say(`${what}: ${(registries.receivedBytes / 1e6).toFixed(1)} MB received so far`);
  }, options.reportMs ?? REPORT_MS);
  await Promise.all(names.map(async (name) => {
    try {
      images.set(name, await pullOnce(name, registries, options));
    } catch (error) {
      faults.set(name, messageOf(error));
    }
  }));
  clearInterval(report);
  // Another source of the images would need even more space.
  if ([...faults.values()].some((fault) => fault.includes(NO_SPACE))) {
    throw new Error(`Cannot pull images: the disk that holds "${options.cache}" is full`);
  }
  return { images, faults };
}

/**
 * Returns the CAs that this host trusts. By default, Deno trusts only public ones, not those of a
 * company.
 */
async function hostAuthorities(): Promise<string[]> {
  const files = [
    ...[Deno.env.get("SSL_CERT_FILE") ?? "", "/etc/ssl/certs/ca-certificates.crt"],
    "/etc/pki/tls/certs/ca-bundle.crt",
  ];
  for (const file of files) {
    const text = await Deno.readTextFile(file).catch(() => "");
    if (text !== "") return [text];
  }
  return [];
}

async function pullOnce(
  name: string,
  registries: Registries,
  options: PullOptions,
): Promise<BuiltImage> {
  const { cache, say } = options;
  const slug = `${name}-${(options.arch ?? HOST_ARCH).name}`.replace(/[^A-Za-z0-9.]+/g, "-");
  const layout = new OciLayout(join(cache, "images", `public-${slug}`));
  const cached = await findImage(name, layout);
  if (cached) return cached;
  return await exclusively(join(cache, "locks", `image-${slug}`), async () => {
    const known = await findImage(name, layout);
    if (known) return known;
    await pull(name, { layout, registries });
    const image = (await findImage(name, layout))!;
    say(`${publicName(name)}: pulled ${(image.sizeBytes / 1e6).toFixed(1)} MB`);
    return image;
  });
}

/** Returns the name under which a public registry has an image. */
function publicName(name: string): string {
  return name.replace(KUBELET.own, KUBELET.substitute);
}

/** Asks the registries for the digests of images. @throws {Error} if one is not available */
export async function lookUpDigests(
  names: readonly string[],
  options: PullOptions,
): Promise<ImageDigests> {
  using client = httpClient(await hostAuthorities());
  const registries = new Registries(options, client);
  const table: Record<string, readonly string[]> = {};
  for (const name of names.toSorted()) {
    table[name] = (await resolve(publicName(name), registries)).digests;
  }
  return table;
}

/** Returns the manifest for the architecture, and the digests that lead to it. */
async function resolve(name: string, registries: Registries) {
  const { host, repository, tag } = splitImageName(name);
  const registry = await registries.get(host);
  const tagged = await registry.manifest(repository, tag);
  const digests = [digestOf(tagged.bytes)];
  if (!INDEXES.includes(tagged.mediaType)) return { registry, repository, digests, ...tagged };
  const digest = manifestFor(registries.options.arch ?? HOST_ARCH, tagged.bytes, name);
  const own = await registry.manifest(repository, digest);
  if (digestOf(own.bytes) !== digest) throw new Error(`${name}: its manifest is corrupt`);
  return { registry, repository, digests: [...digests, digest], ...own };
}

async function findImage(name: string, layout: OciLayout): Promise<BuiltImage | undefined> {
  const manifest = await layout.find(name);
  if (!manifest) return undefined;
  const { layers } = await layout.manifest(manifest);
  return { name, layout, manifest, sizeBytes: layers.reduce((sum, { size }) => sum + size, 0) };
}

/** Pulls an image into a layout. */
async function pull(
  name: string,
  { layout, registries }: { readonly layout: OciLayout; readonly registries: Registries },
): Promise<void> {
  const { registry, repository, digests, bytes, mediaType } = await resolve(
    publicName(name),
    registries,
  );
  await checkDigests(name, digests, registries.options);
  const { config, layers } = JSON.parse(new TextDecoder().decode(bytes)) as ImageManifest;
  for (const { digest } of [config, ...layers]) {
    await registry.download(repository, digest, layout.path(digest));
  }
  const manifest = { mediaType, digest: digestOf(bytes), size: bytes.length };
  await layout.put(name, { manifest, blobs: new Map([[manifest.digest, bytes]]) });
}

/** Returns a JSON object, or an empty one for other content. */
function parsedObject(bytes: Uint8Array): Readonly<Record<string, unknown>> {
  try {
    return JSON.parse(new TextDecoder().decode(bytes)) ?? {};
  } catch {
    return {};
  }
}

function digestOf(bytes: Uint8Array): string {
  return `sha256:${sha256(bytes)}`;
}

function manifestFor(arch: Arch, index: Uint8Array, name: string): string {
  const { manifests } = JSON.parse(new TextDecoder().decode(index)) as {
    manifests: (Descriptor & { platform?: { os: string; architecture: string } })[];
  };
  const found = manifests.find(({ platform }) =>
    platform?.os === "linux" && platform.architecture === arch.name
  );
  if (!found) throw new Error(`${name} has no image for linux on ${arch.name}`);
  return found.digest;
}

/** The registries of the images, or their mirrors. Each is probed only once. */
class Registries {
  readonly #known = new Map<string, Promise<PublicRegistry>>();
  /** Bytes of all images that were received, including failed attempts. */
  receivedBytes = 0;

  constructor(readonly options: PullOptions, readonly client: Deno.HttpClient) {}

  /** @throws {Error} if the registry does not respond in time */
  get(host: string): Promise<PublicRegistry> {
    const known = this.#known.get(host) ?? this.#reach(host);
    this.#known.set(host, known);
    return known;
  }

  /** Returns the first mirror that responds, or the registry itself if it has no mirrors. */
  async #reach(host: string): Promise<PublicRegistry> {
    const own = `https://${host === "docker.io" ? DOCKER_HUB.host : host}`;
    const faults: string[] = [];
    for (const url of this.options.mirrors[host] ?? [own]) {
      try {
        return await this.#connect(url);
      } catch (error) {
        faults.push(messageOf(error));
      }
    }
    throw new Error(faults.join("; "));
  }

  async #connect(url: string): Promise<PublicRegistry> {
    const { answerMs = ANSWER_MS, retryMs = 5_000 } = this.options;
    const registry = new PublicRegistry(url, {
      client: this.client,
      times: { silenceMs: SILENCE_MS, retryMs },
      onBytes: (count) => this.receivedBytes += count,
    });
    try {
      const signal = AbortSignal.timeout(answerMs);
      const answer = await fetch(`${registry.base}/`, { client: this.client, signal });
      await answer.body?.cancel();
      return registry;
    } catch (error) {
      const late = error instanceof DOMException && error.name === "TimeoutError";
      const reason = late ? `no response within ${answerMs / 1_000} s` : shortReason(error);
      throw new Error(`${new URL(url).host} cannot be reached (${reason})`, { cause: error });
    }
  }
}

/** Returns the innermost cause of an error, such as `Connection refused (os error 111)`. */
function shortReason(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  if (error.cause instanceof Error) return shortReason(error.cause);
  return error.message.split(": ").slice(-2).join(": ");
}

/** A registry with anonymous access. */
class PublicRegistry {
  /** Base URL, to which the name of the repository is appended. */
  readonly base: string;
  readonly #logins = new Map<string, string>();

  /** Like in `machine.registries.mirrors`, a URL with a path includes the API version. */
  constructor(
    url: string,
    readonly options: {
      readonly client: Deno.HttpClient;
      readonly times: DownloadTimes;
      /** Called with the size of each received part of an image. */
      readonly onBytes: (count: number) => void;
    },
  ) {
    const { pathname, origin } = new URL(url);
    this.base = pathname === "/" ? `${origin}/v2` : url.replace(/\/+$/, "");
  }

  /** Returns the manifest of a tag or a digest. */
  async manifest(repository: string, reference: string) {
    return await withRetries(this.base, async (signal) => {
      const path = `${repository}/manifests/${reference}`;
      const answer = await this.#get(repository, path, signal, MANIFESTS);
      const bytes = new Uint8Array(await answer.arrayBuffer());
      const given = answer.headers.get("content-type")?.split(";")[0] ?? "";
      const { manifests, layers, mediaType = given } = parsedObject(bytes);
      // Proxies and networks with a login page respond to all requests with a page of their own.
      if (!Array.isArray(manifests ?? layers)) {
        throw new PermanentError(
          `${this.base}/${path}: the response is not a manifest (its type is "${given}")`,
        );
      }
      return { bytes, mediaType: String(mediaType) };
    }, this.options.times);
  }

  /** Downloads a part of an image to `path`, unless the file exists. */
  async download(repository: string, digest: string, path: string): Promise<void> {
    if (await exists(path)) return;
    await Deno.mkdir(dirname(path), { recursive: true });
    await withRetries(this.base, async (signal, onData) => {
      const answer = await this.#get(repository, `${repository}/blobs/${digest}`, signal);
      // The caller holds the lock of the image, so this replaces what an interrupted pull left.
      const temporary = `${path}.tmp`;
      try {
        const hash = createHash("sha256");
        using file = await Deno.open(temporary, { create: true, truncate: true, write: true });
        const writer = file.writable.getWriter();
        for await (const chunk of answer.body ?? []) {
          onData();
          this.options.onBytes(chunk.length);
          hash.update(chunk);
          await writer.write(chunk);
        }
        await writer.close();
        const actual = `sha256:${hash.digest("hex")}`;
        if (actual !== digest) throw new Error(`${digest} of ${repository} is corrupt`);
        await Deno.rename(temporary, path);
      } finally {
        await Deno.remove(temporary).catch(() => {});
      }
    }, this.options.times);
  }

  async #get(
    repository: string,
    path: string,
    signal: AbortSignal,
    accept = "*/*",
  ): Promise<Response> {
    const { client } = this.options;
    const ask = () => {
      const authorization = this.#logins.get(repository);
      const headers = { accept, ...authorization && { authorization } };
      return fetch(`${this.base}/${path}`, { headers, client, signal });
    };
    let answer = await ask();
    if (answer.status === 401) {
      await answer.body?.cancel();
      const scope = `repository:${repository}:pull`;
      const login = await authorize(answer, scope, undefined, { client, signal });
      if (login === undefined) throw new PermanentError(`${repository} requires credentials`);
      this.#logins.set(repository, login);
      answer = await ask();
    }
    if (answer.ok) return answer;
    await answer.body?.cancel();
    const text = `${this.base}/${path}: status ${answer.status}`;
    throw statusError(answer, text);
  }
}
