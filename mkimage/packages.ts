/** The packages of an image, and the lock file with their versions and hashes. */
import { type Arch, type ArchName, HOST_ARCH } from "$lib/arch/mod.ts";
import { BOARDS } from "$lib/board/mod.ts";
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

export type Flavor = typeof FLAVORS[number];

/** A flavor whose kernel Debian has compiled. */
export type DebianFlavor = Exclude<Flavor, "hardened">;

/** The package with the source of the flavor `hardened`. */
export const KERNEL_SOURCE = "linux-source-6.12";

/** Returns the metapackage that depends on the current kernel package of a flavor. */
export function kernelMetapackage(flavor: DebianFlavor, arch: Arch): string {
  return `linux-image-6.12-${flavor === "cloud" ? "cloud-" : ""}${arch.name}`;
}

/**
 * Returns the packages that compiling a module needs, for a kernel release such as
 * `6.12.1+deb12-cloud-amd64`. The first one has the directory to compile against.
 */
export function headerPackages(release: string): [string, string, string] {
  const version = release.replace(/(-cloud)?-\w+$/, "");
  return [`linux-headers-${release}`, `linux-headers-${version}-common`, `linux-kbuild-${version}`];
}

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
  return /^firmware-|^raspi-firmware$|-microcode$/.test(name) && !/-free$/.test(name);
}

/** Debian packages in container images. */
export const CONTAINER_PACKAGES: readonly string[] = [
  "libc6",
  "ca-certificates",
  ...packagesOf([...VOLUME_PROGRAMS, CP, ...SHELL, NFT, IPTABLES]),
];

/** Debian packages with boot loaders. */
export const BOOT_PACKAGES: readonly string[] = ["systemd-boot-efi"];

/** The Debian package with grub-mkimage, which runs on the build host. */
export const GRUB_TOOLS = "grub-common";

export const DENO_VERSION = "2.9.6";

/** The release of Debian that the packages are from: bookworm. */
export const DEBIAN_VERSION = "12";

/** Has the library that runc is linked with, when it is compiled on another architecture. */
export const SECCOMP_PACKAGE = "libseccomp-dev";

/** The Debian package with the modules of GRUB for boards. */
export const BOARD_GRUB = "grub-efi-arm64-bin";

const BOARD_PACKAGES = BOARDS.flatMap(({ firmware }) => Object.values(firmware))
  .flatMap((source) => "package" in source ? [source.package] : []);

/** Debian packages that only one architecture needs. */
export const ARCH_PACKAGES: Readonly<Record<ArchName, readonly string[]>> = {
  amd64: [KERNEL_SOURCE, "grub-pc-bin", "ipxe"],
  arm64: [BOARD_GRUB, ...BOARD_PACKAGES],
};

/** npm packages with the Deno of a node. */
export const NODE_RUNTIMES: Readonly<Record<ArchName, string>> = {
  amd64: "@deno/linux-x64-glibc",
  arm64: "@deno/linux-arm64-glibc",
};

/** A platform of talosctl with the npm package of its Deno. */
export interface ClientPlatform {
  readonly os: "linux" | "darwin" | "windows";
  readonly arch: "amd64" | "arm64";
  readonly package: string;
}

export const TARGETS: readonly ClientPlatform[] = [
  { os: "linux", arch: "amd64", package: NODE_RUNTIMES.amd64 },
  { os: "linux", arch: "arm64", package: NODE_RUNTIMES.arm64 },
  { os: "darwin", arch: "amd64", package: "@deno/darwin-x64" },
  { os: "darwin", arch: "arm64", package: "@deno/darwin-arm64" },
  { os: "windows", arch: "amd64", package: "@deno/win32-x64" },
  { os: "windows", arch: "arm64", package: "@deno/win32-arm64" },
];

/** Version and SHA-256 of a package. */
export interface Locked {
  readonly version: string;
  readonly sha256: string;
  /** Set for a package of Debian's component contrib. Only an extension of one's own has these. */
  readonly isContrib?: true;
}

/** All packages that a build for one architecture may use, by name. */
export interface Lock {
  readonly arch: Arch;
  /** The kernel package of each flavor. */
  readonly kernels: Readonly<Record<DebianFlavor, string>>;
  readonly debian: Readonly<Record<string, Locked>>;
  readonly npm: Readonly<Record<string, Locked>>;
  /** The runtimes of `deno compile`, by target triple. Targets without one are portable. */
  readonly denort: Readonly<Record<string, Locked>>;
}

/**
 * Returns the part of a lock file that is for one architecture.
 *
 * @throws {SyntaxError} when an entry has no version or hash
 */
export function parseLock(text: string, arch: Arch = HOST_ARCH): Lock {
  const { [arch.name]: own, npm, denort } = JSON.parse(text);
  const lock: Partial<Lock> = { arch, ...own, npm, denort };
  if (!lock.kernels?.metal || !lock.kernels.cloud) {
    throw new SyntaxError('Cannot read packages.lock.json: "kernels" is missing');
  }
  for (const archive of ["debian", "npm", "denort"] as const) {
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

/** Formats the lock file with sorted entries. All architectures have the same runtimes. */
export function formatLock(locks: readonly Lock[]): string {
  const sorted = (entries: Readonly<Record<string, Locked>>) =>
    Object.fromEntries(
      Object.entries(entries).sort(([a], [b]) => a < b ? -1 : 1)
        .map(([name, { version, sha256 }]) => [name, { version, sha256 }]),
    );
  const parts = locks.map(({ arch, kernels: { metal, cloud }, debian }) => [
    arch.name,
    { kernels: { metal, cloud }, debian: sorted(debian) },
  ]);
  const { npm = {}, denort = {} } = locks[0] ?? {};
  const value = { ...Object.fromEntries(parts), npm: sorted(npm), denort: sorted(denort) };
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
