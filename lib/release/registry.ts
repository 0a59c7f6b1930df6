/** A read-only registry: the part of the OCI distribution API that pulls and lists images. */
import type { CheckedFile } from "./checked_file.ts";
import { type Content, fileResponse, readAll } from "./content.ts";
import type { CheckedRelease } from "./folder.ts";

/** The size limit of a manifest in the OCI distribution specification. */
const MANIFEST_BYTES = 4 << 20;
const TAR_BYTES = 512;
const PATH = /^\/v2\/(.+)\/(manifests|blobs|tags)\/([^/]+)$/;

/** Images in the OCI image layout. */
export interface ImageStore {
  /** The digests by `host/repository:tag`. Requests have no host, because they go to a mirror. */
  readonly images: ReadonlyMap<string, string>;
  /** Returns a file such as `blobs/sha256/…`. With `isBlob`, the client knows its digest. */
  file(path: string, isBlob: boolean): Content | undefined;
}

/** Returns the names and digests in the `index.json` of a layout. */
export function indexedImages(text: string): [name: string, digest: string][] {
  const entries: { digest: string; annotations: Record<string, string> }[] =
    JSON.parse(text).manifests;
  return entries.map((one) => [one.annotations["org.opencontainers.image.ref.name"]!, one.digest]);
}

/** Answers a request below `/v2`. */
export async function registryResponse(
  request: Request,
  store: ImageStore,
  onError: (error: Error) => void,
): Promise<Response> {
  if (!["GET", "HEAD"].includes(request.method)) {
    return refusal(405, "UNSUPPORTED", "this registry is read-only");
  }
  const path = URL.parse(request.url)?.pathname.replace(/%3a/i, ":") ?? "";
  if (/^\/v2\/?$/.test(path)) {
    return Response.json({}, { headers: { "docker-distribution-api-version": "registry/2.0" } });
  }
  const repositories = Map.groupBy(store.images, ([name]) => /\/(.+):/.exec(name)?.[1]);
  if (path === "/v2/_catalog") return Response.json({ repositories: [...repositories.keys()] });
  const [, name = "", kind, reference = ""] = PATH.exec(path) ?? [];
  const tags = new Map(repositories.get(name)?.map(([image, id]) => [image.split(":").pop(), id]));
  if (tags.size === 0) return refusal(404, "NAME_UNKNOWN", "no such repository");
  if (kind === "tags") return Response.json({ name, tags: [...tags.keys()].sort() });
  const digest = tags.get(reference) ?? reference;
  const isBlob = kind === "blobs";
  try {
    const file = /^sha256:[0-9a-f]{64}$/.test(digest) &&
      store.file(`blobs/${digest.replace(":", "/")}`, isBlob);
    const type = file && (isBlob ? "application/octet-stream" : manifestType(file));
    if (!type) return refusal(404, isBlob ? "BLOB_UNKNOWN" : "MANIFEST_UNKNOWN", "not found");
    const headers = { "content-type": type, "docker-content-digest": digest };
    return await fileResponse(request, file, onError, headers);
  } catch (error) {
    onError(error as Error);
    return refusal(500, "UNKNOWN", "the image cannot be read");
  }
}

function refusal(status: number, code: string, message: string): Response {
  return Response.json({ errors: [{ code, message }] }, { status });
}

/** Returns undefined for a layer or a configuration. OCI does not require the field `mediaType`. */
function manifestType(file: Content): string | undefined {
  const text = file.size > MANIFEST_BYTES ? "" : readAll(file).toString();
  const { schemaVersion, mediaType, manifests } = JSON.parse(/^\s*\{/.test(text) ? text : "{}");
  const implied = `application/vnd.oci.image.${manifests ? "index" : "manifest"}.v1+json`;
  return schemaVersion && (mediaType ?? implied);
}

/** Returns a registry for all archives of images in a release, and the hosts that it mirrors. */
export async function releaseRegistry(
  release: CheckedRelease,
  onError: (error: Error) => void,
): Promise<{ images: string[]; hosts: string[]; handle(request: Request): Promise<Response> }> {
  const entries = [...release.files.values()].filter(({ name }) => name.endsWith(".oci.tar"))
    .flatMap((archive) => [...tarEntries(archive)]);
  const indexes = entries.filter(([path]) => path === "index.json");
  const files = new Map(entries);
  const store: ImageStore = {
    images: new Map(indexes.flatMap(([, open]) => indexedImages(readAll(open(false)).toString()))),
    file: (path, isBlob) => files.get(path)?.(isBlob),
  };
  const images = [...store.images.keys()].sort();
  const hosts = [...new Set(images.map((name) => name.split("/")[0]!))];
  return { images, hosts, handle: (request) => registryResponse(request, store, onError) };
}

/** Reads only the headers. The paths of a layout are short enough to need no extended ones. */
function* tarEntries(archive: CheckedFile): Generator<[string, (hasDigest: boolean) => Content]> {
  for (let next = 0; next < archive.size;) {
    const header = readAll({ size: TAR_BYTES, read: () => archive.read(next) });
    const path = header.toString("latin1", 0, 100).split("\0")[0]!;
    if (path === "") return;
    const start = next + TAR_BYTES;
    const size = parseInt(header.toString("latin1", 124, 136), 8);
    yield [
      path.replace(/^\.\//, ""),
      (hasDigest) => ({ size, read: (at) => archive.read(start + at, hasDigest) }),
    ];
    next = start + Math.ceil(size / TAR_BYTES) * TAR_BYTES;
  }
}
