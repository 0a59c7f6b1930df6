/**
 * The release and build of this program, and comparing releases.
 *
 * @module
 */
import { HOST_ARCH } from "$lib/arch/mod.ts";

/** The release of this source tree, used for image tags and by `talosctl version`. */
export const VERSION = "v0.6.0";

/**
 * The oldest release without known vulnerabilities. Raise it when a release fixes one that a
 * downgrade must not reintroduce. Once this build is permanent on a node, the node refuses releases
 * older than this one.
 */
export const OLDEST_SAFE = "v0.3.0";

/**
 * Prefix of the images of a build that is not pushed to a registry; see `imagePrefix()`. Nobody can
 * register the host (RFC 6761), so it works only through a mirror. It has no path, because a mirror
 * that is a cache of a public registry would fetch the images of the owner of that path.
 */
export const IMAGE_PREFIX = "talos.invalid";

/** Build information that the build stores in a bundle as `globalThis.BUILD`. */
export interface BuildStamp {
  /** Release tag such as `v0.1.0`. Tests may build with another one. */
  readonly tag: string;
  /** Short commit hash, or `unknown` outside a checkout. */
  readonly sha: string;
  /** Commit time of the source, RFC 3339. */
  readonly built: string;
  /** Where the release was pushed. Default: `IMAGE_PREFIX`. */
  readonly imagePrefix?: string;
  /** The digests of the release's kubelets by their tags. Other builds have none. */
  readonly kubelets?: Readonly<Record<string, string>>;
  /** The public key of the release, as PEM. Only its talosctl has it. */
  readonly signingKey?: string;
}

/** The build information that `version` returns. */
export interface BuildInfo extends BuildStamp {
  /** The runtime and its packaging, such as `deno2.9.6 (portable)`. */
  readonly runtime: string;
  readonly os: string;
  readonly arch: string;
}

/** Returns the build of the running program, with defaults in a source checkout. */
export function buildInfo(): BuildInfo {
  const stamp = (globalThis as { BUILD?: BuildStamp }).BUILD;
  const layout = Deno.build.standalone ? "compiled" : stamp ? "portable" : "source";
  return {
    tag: stamp?.tag ?? VERSION,
    sha: stamp?.sha ?? "unknown",
    built: stamp?.built ?? "1970-01-01T00:00:00Z",
    runtime: `deno${Deno.version.deno} (${layout})`,
    os: Deno.build.os,
    arch: HOST_ARCH.name,
  };
}

/** Returns the prefix of the images that were released together with the running program. */
export function imagePrefix(): string {
  return (globalThis as { BUILD?: BuildStamp }).BUILD?.imagePrefix ?? IMAGE_PREFIX;
}

/** Returns `BuildStamp.kubelets` of the running program. */
export function kubeletDigests(): ReadonlyMap<string, string> | undefined {
  const kubelets = (globalThis as { BUILD?: BuildStamp }).BUILD?.kubelets;
  return kubelets && new Map(Object.entries(kubelets));
}

/** Returns `BuildStamp.signingKey` of the running program. */
export function releaseSigningKey(): string | undefined {
  return (globalThis as { BUILD?: BuildStamp }).BUILD?.signingKey;
}

/** A parsed release. `pre` are the identifiers after the dash. */
export interface Release {
  readonly numbers: readonly [number, number, number];
  readonly pre: readonly string[];
}

const RELEASE = /^v?(\d{1,9})\.(\d{1,9})\.(\d{1,9})(?:-([0-9A-Za-z.-]+))?(?:\+[0-9A-Za-z.-]+)?$/;

/** Parses a tag such as `v0.1.0` or `v0.2.0-beta.1`. Returns undefined for other tags. */
export function parseRelease(tag: string): Release | undefined {
  const match = RELEASE.exec(tag);
  if (!match) return undefined;
  const [, major, minor, patch, pre] = match;
  return {
    numbers: [Number(major), Number(minor), Number(patch)],
    pre: pre === undefined ? [] : pre.split("."),
  };
}

/** Compares releases by semantic versioning. Negative when `a` is older. */
export function compareReleases(a: Release, b: Release): number {
  for (const [at, number] of a.numbers.entries()) {
    const difference = number - (b.numbers[at] ?? 0);
    if (difference !== 0) return difference;
  }
  // A pre-release is older than its release.
  if (a.pre.length === 0 || b.pre.length === 0) return b.pre.length - a.pre.length;
  for (let at = 0; at < Math.max(a.pre.length, b.pre.length); at++) {
    const difference = compareIdentifiers(a.pre[at], b.pre[at]);
    if (difference !== 0) return difference;
  }
  return 0;
}

/** Whether a tag is that of an older release. Tags that name no release are not. */
export function isOlder(tag: string, than: string): boolean {
  const a = parseRelease(tag);
  const b = parseRelease(than);
  return a !== undefined && b !== undefined && compareReleases(a, b) < 0;
}

/** Whether a release is known to be at least `oldestSafe`. A tag such as `dev` is not. */
export function isSafe(tag: string, oldestSafe: string): boolean {
  return parseRelease(tag) !== undefined && !isOlder(tag, oldestSafe);
}

function compareIdentifiers(a: string | undefined, b: string | undefined): number {
  if (a === undefined || b === undefined) return a === b ? 0 : a === undefined ? -1 : 1;
  const numbers = [a, b].map((text) => /^\d+$/.test(text));
  if (numbers[0] && numbers[1]) return Number(a) - Number(b);
  if (numbers[0] !== numbers[1]) return numbers[0] ? -1 : 1;
  return a < b ? -1 : a > b ? 1 : 0;
}
