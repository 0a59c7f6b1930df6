/** Container images, and directories in the OCI image layout that store them. */
import { packTar, type TarEntry } from "modern-tar";
import { join } from "node:path";
import { type Arch, HOST_ARCH } from "$lib/arch/mod.ts";
import { writeAtomically } from "$lib/files/mod.ts";
import { sha256, type Tree, walkTree } from "../files.ts";

/** Media types of the parts of an image. */
export const MEDIA = {
  index: "application/vnd.oci.image.index.v1+json",
  manifest: "application/vnd.oci.image.manifest.v1+json",
  dockerIndex: "application/vnd.docker.distribution.manifest.list.v2+json",
  dockerManifest: "application/vnd.docker.distribution.manifest.v2+json",
  config: "application/vnd.oci.image.config.v1+json",
  layer: "application/vnd.oci.image.layer.v1.tar",
  zstdLayer: "application/vnd.oci.image.layer.v1.tar+zstd",
} as const;

/** The media types of a list with one image for each architecture. */
export const INDEXES: readonly string[] = [MEDIA.index, MEDIA.dockerIndex];

/** An OCI descriptor: a reference to content. */
export interface Descriptor {
  readonly mediaType: string;
  readonly digest: string;
  readonly size: number;
}

/** An OCI image manifest. */
export interface ImageManifest {
  readonly schemaVersion: 2;
  readonly mediaType: typeof MEDIA.manifest;
  readonly config: Descriptor;
  readonly layers: readonly Descriptor[];
}

/** Default settings of an image's containers. */
export interface ImageSettings {
  /** Default: that of this host. */
  readonly arch?: Arch;
  readonly entrypoint: readonly string[];
  /** The default arguments of the entry point, or the default command if it is empty. */
  readonly command?: readonly string[];
  /** Numeric user and group IDs. */
  readonly user?: string;
  /** Environment variables in addition to PATH. */
  readonly env?: Readonly<Record<string, string>>;
}

/** An image: the descriptor of its manifest, and all parts by digest. */
export interface OciImage {
  readonly manifest: Descriptor;
  readonly blobs: ReadonlyMap<string, Uint8Array<ArrayBuffer>>;
}

const PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/** Returns an image for Linux with one layer, a tar file. `zstd` is its compressed form. */
export function ociImage(
  layer: Uint8Array<ArrayBuffer>,
  settings: ImageSettings,
  zstd?: Uint8Array<ArrayBuffer>,
): OciImage {
  const blobs = new Map<string, Uint8Array<ArrayBuffer>>();
  const add = (mediaType: string, bytes: Uint8Array<ArrayBuffer>): Descriptor => {
    const digest = `sha256:${sha256(bytes)}`;
    blobs.set(digest, bytes);
    return { mediaType, digest, size: bytes.length };
  };
  const content = zstd === undefined ? add(MEDIA.layer, layer) : add(MEDIA.zstdLayer, zstd);
  const config = add(
    MEDIA.config,
    json({
      architecture: (settings.arch ?? HOST_ARCH).name,
      os: "linux",
      config: {
        Entrypoint: settings.entrypoint,
        ...(settings.command ? { Cmd: settings.command } : {}),
        Env: Object.entries({ PATH, ...settings.env }).map(([name, value]) => `${name}=${value}`),
        WorkingDir: "/",
        ...(settings.user ? { User: settings.user } : {}),
      },
      rootfs: { type: "layers", diff_ids: [`sha256:${sha256(layer)}`] },
    }),
  );
  const manifest: ImageManifest = {
    schemaVersion: 2,
    mediaType: MEDIA.manifest,
    config,
    layers: [content],
  };
  return { manifest: add(MEDIA.manifest, json(manifest)), blobs };
}

/** Encodes a value as JSON. The digest depends on the exact bytes. */
export function json(value: unknown): Uint8Array<ArrayBuffer> {
  return new TextEncoder().encode(JSON.stringify(value));
}

/**
 * Creates an uncompressed tar file of a tree. All files belong to root and have no times, so equal
 * trees give equal bytes.
 */
export async function tarLayer(tree: Tree): Promise<Uint8Array<ArrayBuffer>> {
  const entries: TarEntry[] = [];
  for (const { path, info } of await walkTree(tree.root)) {
    const header = { name: path.slice(1), mode: (info.mode ?? 0) & 0o7777, uid: 0, gid: 0 };
    const times = { mtime: new Date(0) };
    if (info.isSymlink) {
      const linkname = await Deno.readLink(join(tree.root, path));
      entries.push({ header: { ...header, ...times, type: "symlink", linkname, size: 0 } });
    } else if (info.isDirectory) {
      const name = `${header.name}/`;
      entries.push({ header: { ...header, ...times, name, type: "directory", size: 0 } });
    } else {
      const body = await Deno.readFile(join(tree.root, path));
      entries.push({ header: { ...header, ...times, type: "file", size: body.length }, body });
    }
  }
  return await packTar(entries);
}

/** Annotation with an image's name in the index. */
const NAME = "org.opencontainers.image.ref.name";

/** Entry in the index of a layout. */
interface Entry extends Descriptor {
  readonly annotations?: Readonly<Record<string, string>>;
}

/**
 * A directory in the OCI image layout. Images share equal parts. Other processes may read it at any
 * time.
 */
export class OciLayout {
  constructor(readonly directory: string) {}

  /** Returns the manifest descriptor of a named image, or undefined if there is none. */
  async find(name: string): Promise<Descriptor | undefined> {
    return (await this.#entries()).find(({ annotations }) => annotations?.[NAME] === name);
  }

  /** Adds an image. Replaces an existing one with the same name. */
  async put(name: string, image: OciImage): Promise<void> {
    await this.#makeBlobDirectory();
    for (const [digest, bytes] of image.blobs) await writeAtomically(this.path(digest), bytes);
    await this.#addToIndex(name, image.manifest);
  }

  /** Adds an image from another layout. Copies its files only if they cannot be linked. */
  async link(name: string, from: OciLayout, manifest: Descriptor): Promise<void> {
    await this.#makeBlobDirectory();
    for (const { digest } of await from.contents(manifest)) {
      await Deno.link(from.path(digest), this.path(digest)).catch(async (error) => {
        if (error instanceof Deno.errors.AlreadyExists) return;
        // The other directory is on another filesystem, for example a USB stick.
        await writeAtomically(this.path(digest), await Deno.readFile(from.path(digest)));
      });
    }
    await this.#addToIndex(name, manifest);
  }

  async manifest({ digest }: Descriptor): Promise<ImageManifest> {
    return JSON.parse(await Deno.readTextFile(this.path(digest)));
  }

  /** Returns the images of an index, or the layers and the configuration of an image. */
  async parts({ digest }: Descriptor): Promise<Descriptor[]> {
    const { manifests, layers, config } = JSON.parse(await Deno.readTextFile(this.path(digest)));
    return manifests ?? [...layers, config];
  }

  /** Returns an image or an index, and all that it refers to. */
  async contents(top: Descriptor): Promise<Descriptor[]> {
    const parts = await this.parts(top);
    if (top.mediaType !== MEDIA.index) return [top, ...parts];
    return [top, ...(await Promise.all(parts.map((part) => this.contents(part)))).flat()];
  }

  async #makeBlobDirectory(): Promise<void> {
    await Deno.mkdir(join(this.directory, "blobs", "sha256"), { recursive: true });
  }

  async #addToIndex(name: string, manifest: Descriptor): Promise<void> {
    const others = (await this.#entries()).filter(({ annotations }) =>
      annotations?.[NAME] !== name
    );
    const entry: Entry = { ...manifest, annotations: { [NAME]: name } };
    const manifests = [...others, entry].sort((a, b) =>
      (a.annotations?.[NAME] ?? "") < (b.annotations?.[NAME] ?? "") ? -1 : 1
    );
    await writeAtomically(
      join(this.directory, "oci-layout"),
      json({ imageLayoutVersion: "1.0.0" }),
    );
    await writeAtomically(
      join(this.directory, "index.json"),
      json({ schemaVersion: 2, mediaType: MEDIA.index, manifests }),
    );
  }

  /**
   * Returns the path of the content with this digest.
   *
   * @throws {TypeError} if the digest is invalid, since it may come from a registry
   */
  path(digest: string): string {
    if (!/^sha256:[0-9a-f]{64}$/.test(digest)) {
      throw new TypeError(`Cannot use ${JSON.stringify(digest)}: it is not a SHA-256 digest`);
    }
    return join(this.directory, "blobs", ...digest.split(":"));
  }

  async #entries(): Promise<Entry[]> {
    const text = await Deno.readTextFile(join(this.directory, "index.json")).catch((error) => {
      if (error instanceof Deno.errors.NotFound) return undefined;
      throw error;
    });
    return text === undefined ? [] : JSON.parse(text).manifests;
  }
}

/** Parts of an image name. */
export interface ImageName {
  /** Host of the registry, with an optional port. */
  readonly host: string;
  /** Repository in the registry. */
  readonly repository: string;
  readonly tag: string;
}

/**
 * Splits `host/repository:tag`. Unlike `parseReference` of `lib/containerd`, it adds no defaults.
 *
 * @throws {TypeError} if a part is missing
 */
export function splitImageName(text: string): ImageName {
  const match = /^([^/]+[.:][^/]*)\/([a-z0-9._\/-]+):([\w.-]+)$/.exec(text);
  const [, host, repository, tag] = match ?? [];
  if (host && repository && tag) return { host, repository, tag };
  throw new TypeError(`Cannot use image "${text}": expected the format host/repository:tag`);
}
