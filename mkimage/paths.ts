import { homedir } from "node:os";
import { dirname, isAbsolute, join } from "node:path";
import { type Arch, HOST_ARCH } from "$lib/arch/mod.ts";
import { cacheDirectory } from "$lib/files/host_cache.ts";

export const ROOT = dirname(import.meta.dirname ?? ".");
/** Directory for build results. */
export const DIST = join(ROOT, "dist");
/** Directory for downloads and compiled components. All working copies of this user share it. */
export const CACHE = cacheDirectory(Deno.env.toObject());
/** Lock file with all packages of an image. */
export const LOCK_FILE = join(ROOT, "mkimage", "packages.lock.json");
/**
 * Directory of the signing key for development. The first build creates it. It isn't in the cache,
 * because nodes accept only upgrades that are signed with their key.
 */
export const KEY_DIR = join(dataDirectory(), "talos", "keys");
/** The directories in which older checkouts may have created that key, the likeliest first. */
export const CACHED_KEY_DIRS: readonly string[] = [
  CACHE,
  cacheDirectory({ XDG_CACHE_HOME: Deno.env.get("XDG_CACHE_HOME") }),
  cacheDirectory({}),
].map((cache) => join(cache, "keys"));

function dataDirectory(): string {
  // The XDG specification says to ignore relative paths.
  const given = Deno.env.get("XDG_DATA_HOME") ?? "";
  return isAbsolute(given) ? given : join(homedir(), ".local", "share");
}

/** Returns the default directory of an image. Those for another architecture have their own. */
export function imageDirectory(arch: Arch): string {
  return arch === HOST_ARCH ? DIST : join(DIST, arch.name);
}

/** Returns the file names of an image. */
export function imageNames({ name }: Arch): Readonly<Record<ImageFile, string>> {
  return {
    rootfs: "rootfs.sqsh",
    vmlinuz: `vmlinuz-${name}`,
    initramfs: `initramfs-${name}.xz`,
    manifest: "manifest.json",
    signature: "manifest.json.sig",
    publicKey: "signing.pub",
  };
}

type ImageFile = "rootfs" | "vmlinuz" | "initramfs" | "manifest" | "signature" | "publicKey";

/** File names of an image for this host. Only kernel and initramfs differ for other machines. */
export const IMAGE_NAMES = imageNames(HOST_ARCH);
