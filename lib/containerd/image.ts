import { create } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import { type Problem, type ProblemCode, ProblemError } from "$lib/problems/mod.ts";
import {
  ImageStoreSchema,
  OCIRegistrySchema,
} from "$proto/containerd/transfer_types/transfer_types_pb.ts";
import { type Containerd, NO_DEADLINE, packAny } from "./client.ts";
import type { ContainerImage, ImageProcess } from "./oci_spec.ts";

/** The containerd snapshotter that unpacks layers. */
export const SNAPSHOTTER = "overlayfs";
/** Maximum size of a manifest or image configuration in bytes. */
const DOCUMENT_BYTES = 4 << 20;
/** Time limit of a pull in milliseconds. */
const PULL_MS = 30 * 60_000;

/** An image that is pulled and unpacked. */
export interface UnpackedImage {
  readonly name: string;
  /** The digest that the name refers to. */
  readonly digest: string;
  /** The snapshot with its files. */
  readonly snapshot: string;
  readonly process: ImageProcess;
}

/** Settings for pulling images. */
export interface ImageSource {
  /** Directory with a `hosts.toml` per registry. */
  readonly hostsDirectory: string;
  readonly architecture: Architecture;
}

/**
 * Returns the image. Pulls it first when it is missing, and before that calls `onPull` with a line
 * for the log.
 */
export async function ensureImage(
  containerd: Containerd,
  image: ContainerImage,
  source: ImageSource,
  signal: AbortSignal,
  onPull: (message: string) => void = () => {},
): Promise<UnpackedImage> {
  const { name } = parseReference(image.reference);
  let digest = await digestOf(containerd, name, signal);
  if (digest === undefined) {
    onPull(`Pulling image "${name}"`);
    await pullImage(containerd, image.reference, source, signal);
    digest = await digestOf(containerd, name, signal);
  }
  if (digest === undefined) {
    throw new Error(`Cannot find image "${name}": it disappeared after it was pulled`);
  }
  if (image.digest !== undefined && digest !== image.digest) {
    throw new Error(
      `Cannot use image "${name}": expected ${image.digest}, got ${digest}; the tag has ` +
        "changed, so try again",
    );
  }
  return await unpackedImage(containerd, name, digest, source, signal);
}

/** Pulls an image from its registry or a mirror and unpacks it. */
export async function pullImage(
  { transfer }: Containerd,
  reference: string,
  { hostsDirectory, architecture }: ImageSource,
  signal: AbortSignal,
): Promise<void> {
  const { name, registry } = parseReference(reference);
  const platform = { os: "linux", architecture };
  const registrySide = create(OCIRegistrySchema, {
    reference: name,
    resolver: { hostDir: hostsDirectory },
  });
  const storeSide = create(ImageStoreSchema, {
    name,
    platforms: [platform],
    unpacks: [{ platform, snapshotter: SNAPSHOTTER }],
  });
  try {
    await transfer.transfer({
      source: packAny(OCIRegistrySchema, registrySide),
      destination: packAny(ImageStoreSchema, storeSide),
    }, { signal, timeoutMs: PULL_MS });
  } catch (error) {
    // A pull that the node has cancelled says nothing about the registry.
    if (signal.aborted && signal.reason?.name !== "TimeoutError") throw signal.reason;
    const what = `Cannot pull image "${name}" from registry "${registry}"`;
    throw new ProblemError(pullProblem(name, what, error), { cause: error });
  }
}

/** The causes of a failed pull, by the text of containerd's error. The first match is used. */
const PULL_CAUSES: readonly (readonly [RegExp, ProblemCode])[] = [
  [/\bE[A-Z]+ \/\S+\.sock$|server is not initialized yet/, "image.noRuntime"],
  [/unexpected commit|past expected size|@sha256:\w+: not found$/, "image.wrongDigest"],
  [/"https:\/\/talos\.invalid\//, "image.noMirror"],
  [/proxyconnect|proxy authentication/i, "image.proxyFailed"],
  // Go reports a refused CONNECT by its status text alone. Its own errors are in lower case, or
  // EOF.
  [/"https:[^"]+": [A-Z][a-z][A-Za-z ]*$/, "image.proxyFailed"],
  [/no match for platform/i, "image.wrongPlatform"],
  // The name of the image may contain any of the words below.
  [/(^|: )not found$/, "image.notFound"],
  [/no space left/i, "image.noSpace"],
  [
    /lookup .*(no such host|server misbehaving|timeout|refused|unreachable|no route)/i,
    "image.unknownHost",
  ],
  [/expired or is not yet valid/i, "image.certificateExpired"],
  [/certificate is (not )?valid for|any IP SANs/i, "image.wrongName"],
  [/x509|certificate/i, "image.untrusted"],
  [/HTTP response to HTTPS/i, "image.noTls"],
  [/\b429 |toomanyrequests|too many requests/i, "image.rateLimited"],
  [/: 5\d\d [A-Z]/, "image.registryError"],
  [/\b40[13]\b|authoriz|denied|authentication/i, "image.denied"],
  [/dial tcp|timeout|deadline|unreachable|connection reset|: EOF$/i, "image.unreachable"],
];

/**
 * Returns why the pull of `image` has failed. The detail starts with `what`. It lacks the time and
 * the port of this machine, because callers log the message again when it changes.
 */
export function pullProblem(image: string, what: string, error: unknown): Problem {
  const reason = ConnectError.from(error).rawMessage
    .replace(/^failed to resolve image: (failed to do request: )?/, "")
    .replace(/current time (\d{4}-\d\d-\d\d)T\S+/g, "current date $1")
    .replace(/:\d+->/g, "->");
  const code = PULL_CAUSES.find(([pattern]) => pattern.test(reason))?.[1] ?? "image.pullFailed";
  return { code, subject: image, detail: `${what}: ${reason}` };
}

async function digestOf(
  { images }: Containerd,
  name: string,
  signal: AbortSignal,
): Promise<string | undefined> {
  try {
    return (await images.get({ name }, { signal })).image?.target?.digest;
  } catch (error) {
    if (ConnectError.from(error).code === Code.NotFound) return undefined;
    throw error;
  }
}

/** Returns the image of a digest, whose layers containerd has unpacked. */
async function unpackedImage(
  containerd: Containerd,
  name: string,
  digest: string,
  { architecture }: ImageSource,
  signal: AbortSignal,
): Promise<UnpackedImage> {
  const manifest = await readManifest(containerd, digest, architecture, signal);
  const config = await readDocument(containerd, configIn(manifest), signal);
  const { diffIds, process } = imageConfig(config);
  return { name, digest, snapshot: await chainId(diffIds), process };
}

/** Returns the compressed size of an image's layers and configuration for one architecture. */
export async function imageBytes(
  containerd: Containerd,
  digest: string,
  { architecture }: ImageSource,
  signal: AbortSignal,
): Promise<number> {
  const manifest: unknown = JSON.parse(
    await readManifest(containerd, digest, architecture, signal),
  );
  return [field(manifest, "config"), field(manifest, "layers")].flat()
    .reduce((sum: number, part) => sum + (Number(field(part, "size")) || 0), 0);
}

async function readManifest(
  containerd: Containerd,
  digest: string,
  architecture: Architecture,
  signal: AbortSignal,
): Promise<string> {
  const top = await readDocument(containerd, digest, signal);
  const inner = manifestIn(top, architecture);
  return inner === undefined ? top : await readDocument(containerd, inner, signal);
}

/** Reads a manifest or an image configuration. */
async function readDocument(
  { content }: Containerd,
  digest: string,
  signal: AbortSignal,
): Promise<string> {
  const decoder = new TextDecoder();
  let text = "";
  for await (const { data } of content.read({ digest }, { ...NO_DEADLINE, signal })) {
    text += decoder.decode(data, { stream: true });
    if (text.length > DOCUMENT_BYTES) throw new Error(`Cannot use ${digest}: it is too large`);
  }
  return text;
}

/** CPU architecture of the node, as named in image manifests. */
export type Architecture = "amd64" | "arm64";

const DEFAULT_PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/**
 * Returns the digest of the manifest for `architecture`, or undefined when `document` is not an
 * index.
 */
export function manifestIn(document: string, architecture: Architecture): string | undefined {
  const manifests = field(JSON.parse(document), "manifests");
  if (!Array.isArray(manifests)) return undefined;
  for (const entry of manifests) {
    const platform = field(entry, "platform");
    const fits = field(platform, "os") === "linux" &&
      field(platform, "architecture") === architecture;
    const digest = field(entry, "digest");
    if (fits && typeof digest === "string") return digest;
  }
  throw new Error(`Cannot use image: it has no manifest for linux/${architecture}`);
}

/**
 * Returns the digest of the image configuration in a manifest.
 * @throws {Error} when there is none
 */
export function configIn(manifest: string): string {
  const digest = field(field(JSON.parse(manifest), "config"), "digest");
  if (typeof digest !== "string") throw new Error("Cannot use image: its manifest has no config");
  return digest;
}

/** Parses an image configuration: the digests of the unpacked layers, and the process. */
export function imageConfig(document: string): { diffIds: string[]; process: ImageProcess } {
  const config: unknown = JSON.parse(document);
  const diffIds = strings(field(field(config, "rootfs"), "diff_ids"));
  if (diffIds.length === 0) throw new Error("Cannot use image: its config lists no layers");
  const run = field(config, "config");
  const env = strings(field(run, "Env"));
  const cwd = field(run, "WorkingDir");
  return {
    diffIds,
    process: {
      env: env.some((line) => line.startsWith("PATH=")) ? env : [DEFAULT_PATH, ...env],
      cwd: typeof cwd === "string" && cwd !== "" ? cwd : "/",
    },
  };
}

/** Returns the snapshot name for these layers, the ChainID of the OCI image specification. */
export async function chainId(diffIds: readonly string[]): Promise<string> {
  let chain = diffIds[0] ?? "";
  for (const id of diffIds.slice(1)) {
    const bytes = new TextEncoder().encode(`${chain} ${id}`);
    const digest = new Uint8Array(await crypto.subtle.digest("SHA-256", bytes));
    chain = `sha256:${digest.toHex()}`;
  }
  return chain;
}

function field(value: unknown, key: string): unknown {
  if (typeof value !== "object" || value === null) return undefined;
  const entry: unknown = Reflect.get(value, key);
  return entry;
}

function strings(value: unknown): string[] {
  return Array.isArray(value) ? value.filter((entry) => typeof entry === "string") : [];
}

export interface ImageReference {
  /** Host of the registry, with a port if given. */
  readonly registry: string;
  /** The complete name with registry and tag or digest, as containerd requires it. */
  readonly name: string;
  /** Empty if the name has only a digest. */
  readonly tag: string;
  /** Such as `sha256:…`. Empty if the name has none. */
  readonly digest: string;
}

const DIGEST = /@sha256:[0-9a-f]{64}$/;
const NAME = /^[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*(?:\/[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*)*$/;
const TAG = /:[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}$/;

/**
 * Parses an image name. Defaults: `docker.io`, `library/` and `latest`.
 * @throws {SyntaxError} when it is invalid
 */
export function parseReference(text: string): ImageReference {
  const digest = DIGEST.exec(text)?.[0] ?? "";
  const tagged = text.slice(0, text.length - digest.length);
  const slash = tagged.indexOf("/");
  const first = slash < 0 ? "" : tagged.slice(0, slash);
  const hasHost = first === "localhost" || /[.:]/.test(first);
  const registry = hasHost ? first : "docker.io";
  const rest = hasHost ? tagged.slice(slash + 1) : tagged;
  const tag = TAG.exec(rest)?.[0] ?? "";
  const path = rest.slice(0, rest.length - tag.length);
  if (!NAME.test(path)) throw new SyntaxError(`Cannot parse image name: "${text}"`);
  const repository = registry === "docker.io" && !path.includes("/") ? `library/${path}` : path;
  const version = tag === "" && digest === "" ? ":latest" : tag;
  const name = `${registry}/${repository}${version}${digest}`;
  return { registry, name, tag: version.slice(1), digest: digest.slice(1) };
}

/**
 * Number of images to keep of each repository. A rollback can need the previous one while the
 * registry is down.
 */
const KEPT_IMAGES = 2;

/**
 * Removes old images of the namespace. Keeps those in `needed`, those that a container uses, and
 * the newest ones of each repository. Returns the names of the removed images.
 */
export async function removeOldImages(
  { images, containers }: {
    readonly images: Pick<Containerd["images"], "list" | "delete">;
    readonly containers: Pick<Containerd["containers"], "list">;
  },
  needed: readonly string[],
): Promise<string[]> {
  const present = (await images.list({})).images.toSorted((a, b) =>
    Number((b.createdAt?.seconds ?? 0n) - (a.createdAt?.seconds ?? 0n))
  );
  const used = new Set([
    ...needed.map((reference) => parseReference(reference).name),
    ...(await containers.list({})).containers.map(({ image }) => image),
  ]);
  const repositories = Map.groupBy(
    present.map(({ name }) => name),
    (name) => name.replace(DIGEST, "").replace(TAG, ""),
  );
  const old = [...repositories.values()].flatMap((names) => names.slice(KEPT_IMAGES))
    .filter((name) => !used.has(name));
  for (const name of old) await images.delete({ name, sync: name === old.at(-1) });
  return old;
}

/** A mount of a snapshot, as returned by containerd. */
export interface SnapshotMount {
  /** `bind` or `overlay`. */
  readonly type: string;
  readonly source: string;
  readonly options: readonly string[];
}

/**
 * Creates a read-only view of an image with the name `key`, to read its files without a
 * container. Returns its mount.
 */
export async function createImageView(
  containerd: Containerd,
  key: string,
  image: UnpackedImage,
  signal: AbortSignal,
): Promise<SnapshotMount> {
  await removeImageView(containerd, key);
  const { mounts } = await containerd.snapshots.view({
    snapshotter: SNAPSHOTTER,
    key,
    parent: image.snapshot,
    labels: { "containerd.io/gc.root": new Date().toISOString() },
  }, { signal });
  const [mount, ...more] = mounts;
  if (!mount || more.length > 0) {
    throw new Error(`Cannot read image "${image.name}": expected 1 mount, got ${mounts.length}`);
  }
  return mount;
}

/** Removes the view if it exists. */
export async function removeImageView({ snapshots }: Containerd, key: string): Promise<void> {
  try {
    await snapshots.remove({ snapshotter: SNAPSHOTTER, key });
  } catch (error) {
    if (ConnectError.from(error).code !== Code.NotFound) throw error;
  }
}
