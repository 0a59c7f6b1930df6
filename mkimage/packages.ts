/** The packages of an image, and the lock file with their versions and hashes. */
import {
  CP,
  IPTABLES,
  NFT,
  NODE_PROGRAMS,
  packagesOf,
  SHELL,
  VOLUME_PROGRAMS,
} from "./debian_programs.ts";

/**
 * Kernel flavors: `metal` supports physical machines, `cloud` is smaller and only supports virtual
 * ones, and `hardened` is compiled here, without loadable modules.
 */
export const FLAVORS = ["metal", "cloud", "hardened"] as const;

/** A kernel flavor. */
export type Flavor = typeof FLAVORS[number];

/** A flavor whose kernel Debian has compiled. */
export type DebianFlavor = Exclude<Flavor, "hardened">;

/** The package with the source of the flavor `hardened`. */
export const KERNEL_SOURCE = "linux-source-6.12";

/** Metapackages that depend on the current kernel package of each flavor. */
export const KERNEL_METAPACKAGES: Readonly<Record<DebianFlavor, string>> = {
  metal: "linux-image-6.12-amd64",
  cloud: "linux-image-6.12-cloud-amd64",
};

/** Debian packages in every image. */
export const BASE_PACKAGES: readonly string[] = [
  "libc6",
  "libgcc-s1",
  "gcc-12-base",
  "ca-certificates",
  ...packagesOf(NODE_PROGRAMS),
];

/** Packages with the firmware of drivers. They come from backports, to match the kernel. */
export const FIRMWARE_PACKAGES: readonly string[] = [
  ...["firmware-bnx2", "firmware-bnx2x", "firmware-intel-misc", "firmware-misc-nonfree"],
  ...["firmware-qlogic", "firmware-realtek"],
];

/** Returns whether a package is in Debian's component non-free-firmware. */
export function isFirmware(name: string): boolean {
  return /^firmware-|-microcode$/.test(name) && !/-free$/.test(name);
}

/** Debian packages in container images. */
export const CONTAINER_PACKAGES: readonly string[] = [
  "libc6",
  "ca-certificates",
  ...packagesOf([...VOLUME_PROGRAMS, CP, ...SHELL, NFT, IPTABLES]),
];

/** Debian packages with boot loaders. */
export const BOOT_PACKAGES: readonly string[] = ["systemd-boot-efi"];

/** Debian packages from which GRUB is built. */
export const GRUB_PACKAGES: readonly string[] = ["grub-common", "grub-pc-bin"];

/** Version of Deno in images and portable files. */
export const DENO_VERSION = "2.9.6";

/** npm package with the Deno of a node. */
export const NODE_RUNTIME = "@deno/linux-x64-glibc";

/** A platform of talosctl with the npm package of its Deno. */
export interface Target {
  readonly os: "linux" | "darwin" | "windows";
  readonly arch: "amd64" | "arm64";
  readonly package: string;
  readonly version: string;
}

/** The newest Deno that npm has for other platforms. */
const FOREIGN_VERSION = "2.9.5";

/** Platforms of talosctl. The first is that of the build. */
export const TARGETS: readonly Target[] = [
  { os: "linux", arch: "amd64", package: NODE_RUNTIME, version: DENO_VERSION },
  { os: "linux", arch: "arm64", package: "@deno/linux-arm64-glibc", version: FOREIGN_VERSION },
  { os: "darwin", arch: "amd64", package: "@deno/darwin-x64", version: FOREIGN_VERSION },
  { os: "darwin", arch: "arm64", package: "@deno/darwin-arm64", version: FOREIGN_VERSION },
  { os: "windows", arch: "amd64", package: "@deno/win32-x64", version: FOREIGN_VERSION },
];

/** Version and SHA-256 of a package. */
export interface Locked {
  readonly version: string;
  readonly sha256: string;
}

/** The lock file: all packages that a build may use, by name. */
export interface Lock {
  /** The kernel package of each flavor. */
  readonly kernels: Readonly<Record<DebianFlavor, string>>;
  readonly debian: Readonly<Record<string, Locked>>;
  readonly npm: Readonly<Record<string, Locked>>;
}

/** Parses a lock file. @throws {SyntaxError} when an entry has no version or hash. */
export function parseLock(text: string): Lock {
  const lock = JSON.parse(text) as Partial<Lock>;
  if (!lock.kernels?.metal || !lock.kernels.cloud) {
    throw new SyntaxError('Cannot read packages.lock.json: "kernels" is missing');
  }
  for (const archive of ["debian", "npm"] as const) {
    for (const [name, locked] of Object.entries(lock[archive] ?? missing(archive))) {
      if (!locked.version || !/^[0-9a-f]{64}$/.test(locked.sha256 ?? "")) {
        throw new SyntaxError(
          `Cannot read packages.lock.json: ${archive} ${name} has no version or hash`,
        );
      }
    }
  }
  return lock as Lock;
}

function missing(archive: string): never {
  throw new SyntaxError(`Cannot read packages.lock.json: ${archive} is missing`);
}

/** Formats a lock file with sorted entries. */
export function formatLock(lock: Lock): string {
  const sorted = (entries: Readonly<Record<string, Locked>>) =>
    Object.fromEntries(
      Object.entries(entries).sort(([a], [b]) => a < b ? -1 : 1)
        .map(([name, { version, sha256 }]) => [name, { version, sha256 }]),
    );
  const { metal, cloud } = lock.kernels;
  const value = {
    kernels: { metal, cloud },
    debian: sorted(lock.debian),
    npm: sorted(lock.npm),
  };
  return JSON.stringify(value, null, 2) + "\n";
}

/**
 * Returns version and hash of a package. @throws {Error} when the lock file does not contain it.
 */
export function lockedPackage(
  lock: Lock,
  archive: "debian" | "npm",
  name: string,
): Locked {
  const locked = lock[archive][name];
  if (!locked) {
    throw new Error(
      `Cannot fetch ${name}: packages.lock.json does not contain it; run with --update-lock`,
    );
  }
  return locked;
}
