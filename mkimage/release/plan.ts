/** What a release contains, and where its images go. */
import type { Arch, ArchName } from "$lib/arch/mod.ts";
import { CLOUDS, type ImageFormat } from "$lib/platform/mod.ts";
import { isSafe, OLDEST_SAFE } from "$lib/version/mod.ts";
import { registryUrl } from "../registry/client.ts";
import { DOCKER_HUB } from "../registry/login.ts";

export interface DiskAsset {
  /** The name for `--only`. */
  readonly asset: string;
  readonly file: string;
  /** Flags of `mkimage disk`. */
  readonly flags: readonly string[];
  /** Whether the format has no compression of its own. */
  readonly needsZstd: boolean;
}

/** The platforms that have no arm64 machines which import our image. */
const AMD64_ONLY: readonly string[] = ["digital-ocean", "vmware"];
const UNCOMPRESSED: readonly ImageFormat[] = ["raw", "vhd"];
const BOARDS: Readonly<Record<ArchName, readonly string[]>> = { amd64: [], arm64: ["rpi_4"] };

/** Returns the disk images of an architecture. */
export function diskAssets({ name: arch }: Pick<Arch, "name">): DiskAsset[] {
  const platforms = [{ name: "metal", format: "raw" } as const, ...CLOUDS]
    .filter(({ name }) => arch === "amd64" || !AMD64_ONLY.includes(name));
  return [
    ...platforms.map(({ name, format }) => {
      const needsZstd = UNCOMPRESSED.includes(format);
      const file = `${name}-${arch}.${format}${needsZstd ? ".zst" : ""}`;
      return { asset: name, file, flags: ["--platform", name, "--format", format], needsZstd };
    }),
    ...BOARDS[arch].map((board) => ({
      asset: board,
      file: `metal-${board}-${arch}.img.xz`,
      flags: ["--board", board, "--format", "raw.xz"],
      needsZstd: false,
    })),
  ];
}

/** The assets that are made of the image of a node. */
export const IMAGE_ASSETS: readonly string[] = [
  ...["installer", "pxe", "iso", "metal"],
  ...CLOUDS.map(({ name }) => name),
  ...Object.values(BOARDS).flat(),
];

const ASSETS = [
  ...IMAGE_ASSETS,
  "controller-manager",
  "kubelet",
  "kubernetes",
  "talosctl",
  "manuals",
  "proto",
];

/** Returns the named assets, or all. @throws {TypeError} if one does not exist */
export function chooseAssets(names: readonly string[]): ReadonlySet<string> {
  const unknown = names.find((name) => !ASSETS.includes(name));
  if (unknown === undefined) return new Set(names.length > 0 ? names : ASSETS);
  throw new TypeError(`Cannot release "${unknown}": valid assets are ${ASSETS.join(", ")}`);
}

/** @throws {TypeError} if nodes would refuse the version, or it cannot be the tag of an image */
export function checkTag(tag: string): void {
  if (/^v[\w.-]+$/.test(tag) && isSafe(tag, OLDEST_SAFE)) return;
  throw new TypeError(
    `Cannot release "${tag}": use a tag such as v1.2.3 or v1.2.3-rc.1, at least ${OLDEST_SAFE}`,
  );
}

/** A place in a registry. */
export interface Destination {
  /** URL of the registry. */
  readonly endpoint: string;
  /** The start of the names of the images, as in `<prefix>/installer:<tag>`. */
  readonly prefix: string;
}

/**
 * Parses `host/path`, or a URL. Without a path, the registry can also mirror `IMAGE_PREFIX`.
 *
 * @throws {TypeError} if it cannot be the start of an image's name
 */
export function parseDestination(text: string): Destination {
  const url = new URL(registryUrl(text.includes("://") ? text : `https://${text}`));
  const path = url.pathname === "/" ? "" : url.pathname;
  const isPath = /^(\/[a-z0-9]+([._-]+[a-z0-9]+)*)*$/.test(path) && !url.search && !url.hash;
  if (!isPath || !/[.:]/.test(url.host)) {
    throw new TypeError(
      `Cannot push to "${text}": expected a lowercase host and path, such as ghcr.io/example`,
    );
  }
  const endpoint = url.host === "docker.io" ? `https://${DOCKER_HUB.host}` : url.origin;
  return { endpoint, prefix: url.host + path };
}
