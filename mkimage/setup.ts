/**
 * Installs missing programs: Debian packages, which requires root, and pinned versions of Go and
 * QEMU if those of the host are unsuitable. Without root it prints the command to run.
 *
 * No package listed here, and none of their dependencies, may start or enable a service. Programs
 * from such packages belong in `TEST_PROGRAMS`, which are only unpacked.
 *
 * @module
 */
import { join } from "node:path";
import { ARCHS, HOST_ARCH } from "$lib/arch/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { installCondaTools } from "./conda.ts";
import { installEmulator } from "./emulator.ts";
import { hashFile } from "./files.ts";
import { CACHE } from "./paths.ts";
import { unpackTestPrograms } from "./test_programs.ts";
import {
  findGo,
  GO,
  goDirectory,
  goProxy,
  isOnPath,
  ProgramError,
  requireBuildHost,
  requireNamespaces,
  run,
  simulateInstall,
  unpackIntoCache,
} from "./tools.ts";
import { answerHelp } from "./task_help.ts";

/** A Debian package, and a program or file to detect whether it is installed. */
interface Requirement {
  readonly probe: string;
  readonly package: string;
}

const LIBRARIES = `/usr/lib/${HOST_ARCH.triplet}`;
const OTHER_ARCH = HOST_ARCH === ARCHS.amd64 ? ARCHS.arm64 : ARCHS.amd64;

/** QEMU and UEFI for the virtual machines of each architecture. */
const QEMU = {
  amd64: { probe: "qemu-system-x86_64", package: "qemu-system-x86" },
  arm64: { probe: "qemu-system-aarch64", package: "qemu-system-arm" },
} as const;
const UEFI = {
  amd64: { probe: "/usr/share/OVMF/OVMF_CODE_4M.fd", package: "ovmf" },
  arm64: { probe: "/usr/share/AAVMF/AAVMF_CODE.fd", package: "qemu-efi-aarch64" },
} as const;

/** QEMU does not start a network card without its ROM. */
const CARD_ROM = { probe: "/usr/lib/ipxe/qemu/efi-virtio.rom", package: "ipxe-qemu" } as const;

const MACHINE: readonly Requirement[] = [
  QEMU[HOST_ARCH.name],
  // The package of QEMU for amd64 depends on it.
  ...HOST_ARCH === ARCHS.arm64 ? [CARD_ROM] : [],
  // These are needed to save and resume machines.
  { probe: "qemu-img", package: "qemu-utils" },
  { probe: "zstd", package: "zstd" },
];

/** What nodes as containers need, and a minimal system may lack. */
export const CONTAINERS: readonly Requirement[] = [
  { probe: "ip", package: "iproute2" },
  { probe: "unsquashfs", package: "squashfs-tools" },
];

const COMPILE: readonly Requirement[] = [
  { probe: "zstd", package: "zstd" },
  { probe: "gcc", package: "gcc" },
  { probe: "/usr/include/stdio.h", package: "libc6-dev" },
  { probe: "pkg-config", package: "pkg-config" },
  { probe: `${LIBRARIES}/libseccomp.a`, package: "libseccomp-dev" },
];

const IMAGE: readonly Requirement[] = [
  { probe: "mksquashfs", package: "squashfs-tools" },
  { probe: "depmod", package: "kmod" },
  { probe: "npm", package: "npm" },
  { probe: "xz", package: "xz-utils" },
  ...COMPILE,
];

const MEDIA: readonly Requirement[] = [
  { probe: "mkfs.vfat", package: "dosfstools" },
  { probe: "mcopy", package: "mtools" },
  { probe: "xorriso", package: "xorriso" },
  { probe: "osslsigncode", package: "osslsigncode" },
  // For grub-mkimage.
  { probe: `${LIBRARIES}/libdevmapper.so.1.02.1`, package: "libdevmapper1.02.1" },
  // For the disk format qcow2.
  { probe: "qemu-img", package: "qemu-utils" },
];

const TESTS: readonly Requirement[] = [
  ...MEDIA,
  { probe: "veritysetup", package: "cryptsetup-bin" },
  { probe: "cpio", package: "cpio" },
  { probe: "/usr/include/linux/loop.h", package: "linux-libc-dev" },
  { probe: "openssl", package: "openssl" },
  { probe: "ip", package: "iproute2" },
  { probe: "nft", package: "nftables" },
  // nft and tftp look up the names of protocols and services.
  { probe: "/etc/protocols", package: "netbase" },
  { probe: "dnsmasq", package: "dnsmasq-base" },
  { probe: "tftp", package: "tftp-hpa" },
  { probe: `${LIBRARIES}/faketime/libfaketime.so.1`, package: "libfaketime" },
  { probe: "python3", package: "python3" },
  { probe: "/usr/lib/python3/dist-packages/pip", package: "python3-pip" },
  { probe: "/usr/share/doc/python3-venv", package: "python3-venv" },
  { probe: "dot", package: "graphviz" },
  { probe: "genisoimage", package: "genisoimage" },
  { probe: "mkfs.xfs", package: "xfsprogs" },
  { probe: "git", package: "git" },
  { probe: "sgdisk", package: "gdisk" },
  { probe: "swtpm", package: "swtpm" },
  { probe: "sbverify", package: "sbsigntool" },
  UEFI[HOST_ARCH.name],
  CARD_ROM,
];

const CROSS: readonly Requirement[] = [
  { probe: `${OTHER_ARCH.triplet}-gcc`, package: `gcc-${OTHER_ARCH.triplet.replace("_", "-")}` },
  {
    probe: `/usr/${OTHER_ARCH.triplet}/include/stdio.h`,
    package: `libc6-dev-${OTHER_ARCH.name}-cross`,
  },
  { probe: `qemu-${OTHER_ARCH.machine}-static`, package: "qemu-user-static" },
];

const ARM64_TESTS: readonly Requirement[] = [
  QEMU.arm64,
  UEFI.arm64,
  CARD_ROM,
  { probe: "/usr/lib/u-boot/qemu_arm64/u-boot.bin", package: "u-boot-qemu" },
];

/**
 * Requirements by purpose: local machines, building the image, creating disks and CDs of it,
 * machines that boot from them, compiling Kubernetes, tests, building for the other architecture,
 * and tests with arm64 machines.
 */
export const REQUIREMENTS = {
  machine: MACHINE,
  image: IMAGE,
  media: MEDIA,
  uefi: [UEFI[HOST_ARCH.name]],
  compile: COMPILE,
  tests: TESTS,
  cross: CROSS,
  "arm64-tests": ARM64_TESTS,
} as const;

export type Purpose = keyof typeof REQUIREMENTS;

const PURPOSES = Object.keys(REQUIREMENTS) as Purpose[];
/** Purposes that are set up only if they are named, because few users need their large packages. */
const OPTIONAL: readonly Purpose[] = ["cross", "arm64-tests"];
/** The purposes that are set up by default. */
export const USUAL_PURPOSES: readonly Purpose[] = PURPOSES.filter((one) => !OPTIONAL.includes(one));

/** Programs that download and unpack Go if the host has another version. */
const GO_DOWNLOAD: readonly Requirement[] = [
  { probe: "curl", package: "curl" },
  { probe: "python3", package: "python3" },
  // Any version knows the address of the module proxy.
  { probe: "go", package: "golang-go" },
];

/**
 * Installs missing programs for these purposes.
 *
 * @throws {Error} with the command to run as root, or with the packages that cannot be installed
 */
export async function setUp(
  purposes: readonly Purpose[],
  say: (line: string) => void,
): Promise<void> {
  const compiles = purposes.some((purpose) => purpose === "image" || purpose === "compile");
  if (compiles) await requireBuildHost();
  if (purposes.includes("image")) await requireNamespaces();
  const needsGo = compiles && !await findGo(CACHE);
  const needed = [
    ...purposes.flatMap((purpose) => REQUIREMENTS[purpose]),
    ...needsGo ? GO_DOWNLOAD : [],
  ];
  await installPackages(needed, say);
  if (needsGo) await installGo(say);
  const emulates = purposes.some((purpose) => ["machine", "tests"].includes(purpose));
  if (emulates) await installEmulator(say);
  if (!purposes.includes("tests")) return;
  await unpackTestPrograms(say);
  const lack = await installCondaTools({ say });
  if (lack) say(`the SOPS and backup tests will be skipped: this host ${lack}`);
}

/**
 * Installs the missing packages, and never removes one.
 *
 * @throws {Error} with the command to run if that needs root, or with what apt would remove
 */
export async function installPackages(
  needed: readonly Requirement[],
  say: (line: string) => void,
): Promise<void> {
  const missing = await missingPackages(needed);
  if (missing.length === 0) return;
  const install = ["install", "-y", "--no-remove", "--no-install-recommends", ...missing];
  if (!await isOnPath("apt-get")) {
    throw new Error(
      "Cannot install packages: this host has no apt-get. Install the equivalents of these " +
        `Debian packages: ${missing.join(" ")}`,
    );
  }
  if (Deno.uid() !== 0) {
    throw new Error(
      "Cannot install packages without root. Run this, then try again:\n\n" +
        `  sudo apt-get update && sudo apt-get ${install.join(" ")}\n`,
    );
  }
  say(`installing ${missing.join(", ")}, with any missing dependencies`);
  // The installation often works with outdated package lists, so do not fail here.
  const stale = await aptGet(["update"], { say }).then(() => "", (error: Error) => error.message);
  try {
    await refuseRemovals(missing);
    await aptGet(install, { say });
  } catch (cause) {
    const reasons = [(cause as Error).message, stale].filter((text) => text !== "");
    throw new Error(`Cannot install ${missing.join(", ")}: ${reasons.join("; ")}`, { cause });
  }
  const still = await missingPackages(needed);
  if (still.length === 0) return;
  throw new Error(`Cannot find ${still.join(", ")} after installing`);
}

/** `--no-remove` refuses too, but its error doesn't name the packages. */
async function refuseRemovals(packages: readonly string[]): Promise<void> {
  const { removals } = await simulateInstall(packages);
  if (removals.length === 0) return;
  throw new Error(
    `apt would remove ${removals.join(", ")}. Resolve the conflict with apt, or use a virtual ` +
      "machine instead of this host",
  );
}

/** Returns the packages among `needed` that are not installed, without duplicates. */
async function missingPackages(needed: readonly Requirement[]): Promise<string[]> {
  const missing = new Set<string>();
  for (const { probe, package: name } of needed) {
    if (!await isOnPath(probe) && !await isInstalled(name)) missing.add(name);
  }
  return [...missing];
}

/**
 * Returns whether dpkg has the package. This also works on releases that install its files
 * elsewhere.
 */
async function isInstalled(name: string): Promise<boolean> {
  const format = "-f=${db:Status-Status}";
  return await run("dpkg-query", ["-W", format, name])
    .then((status) => status === "installed", () => false);
}

/** Unpacks the pinned version of Go into the cache. */
async function installGo(say: (line: string) => void): Promise<void> {
  await unpackIntoCache({
    directory: goDirectory(CACHE),
    lock: "go",
    isPresent: async () => await findGo(CACHE) !== undefined,
    async unpack(directory) {
      say(`unpacking Go ${GO.version}`);
      await unpackGo(directory);
    },
  });
}

/** Downloads Go like the `go` command does: as a module, from the first proxy in GOPROXY. */
async function unpackGo(directory: string): Promise<void> {
  const proxy = await goProxy();
  if (proxy === undefined) {
    throw new Error(`Cannot download Go ${GO.version}: GOPROXY has no URL; install that version`);
  }
  const version = `v0.0.1-go${GO.version}.linux-${HOST_ARCH.name}`;
  const url = `${proxy}/golang.org/toolchain/@v/${version}.zip`;
  const archive = join(directory, "go.zip");
  await run("curl", ["-fsSL", "--retry", "3", "-o", archive, url]);
  const { sha256 } = await hashFile(archive);
  const expected = GO.sha256[HOST_ARCH.name];
  if (sha256 !== expected) {
    throw new Error(`Cannot use Go ${GO.version}: its SHA-256 is ${sha256}, not ${expected}`);
  }
  await run("python3", ["-m", "zipfile", "-e", archive, directory]);
  await Deno.remove(archive);
  const root = join(directory, "go");
  await Deno.rename(join(directory, `golang.org/toolchain@${version}`), root);
  // A module has neither executable files nor go.mod files of other modules.
  await run("chmod", ["-R", "+x", join(root, "bin"), join(root, "pkg/tool")]);
  await run("find", [root, "-name", "_go.mod", "-execdir", "mv", "_go.mod", "go.mod", ";"]);
}

function print(line: string): void {
  Deno.stderr.writeSync(new TextEncoder().encode(`setup: ${line}\n`));
}

export interface AptOptions {
  readonly say: (line: string) => void;
  /** Additional arguments, such as `-o` with its value. */
  readonly options?: readonly string[];
  /** Interval of retries while another process holds a lock. Default: 2000. */
  readonly retryMs?: number;
}

/** How long to wait for another process that holds a lock. */
const LOCK_MS = 30 * 60_000;
/** Interval of the messages while waiting. */
const REMINDER_MS = 30_000;

/** Disables prompts during the installation, and Ubuntu's automatic service restarts. */
const QUIET = { DEBIAN_FRONTEND: "noninteractive", NEEDRESTART_SUSPEND: "1" };

/**
 * Runs `apt-get`. While another process holds a lock of the package manager, it logs that and
 * waits. This is common on a new machine, which installs updates in its first minutes.
 *
 * @throws {ProgramError} if `apt-get` fails for another reason
 */
export async function aptGet(
  args: readonly string[],
  { say, options = [], retryMs = 2_000 }: AptOptions,
): Promise<void> {
  const started = performance.now();
  let nextReminder = 0;
  for (;;) {
    try {
      await run("apt-get", ["-q", ...options, ...args], { env: QUIET });
      return;
    } catch (error) {
      const holder = error instanceof ProgramError ? lockHolder(error.stderr) : undefined;
      if (holder === undefined) throw error;
      const waited = performance.now() - started;
      if (waited >= LOCK_MS) {
        throw new Error(
          `Cannot run apt-get ${args[0]}: ${holder} has held the package lock for ` +
            `${Math.round(waited / 60_000)} minutes`,
          { cause: error },
        );
      }
      if (waited >= nextReminder) {
        say(
          `waiting for ${holder}, which holds the package lock (${Math.round(waited / 1_000)} s)`,
        );
        nextReminder = waited + REMINDER_MS;
      }
    }
    await new Promise((resolve) => setTimeout(resolve, retryMs));
  }
}

/**
 * Returns the process that holds apt's lock according to this error message, or undefined for other
 * errors.
 */
export function lockHolder(stderr: string): string | undefined {
  if (!/Could not get lock|Unable to (acquire|lock)/.test(stderr)) return undefined;
  // Waiting does not help, because only root can solve these.
  if (/open \(13: Permission denied\)|are you root/.test(stderr)) return undefined;
  const [, pid, name] = /held by process (\d+)(?: \(([^)]*)\))?/.exec(stderr) ?? [];
  if (pid === undefined) return "another package manager";
  return name ? `process ${pid} (${name})` : `process ${pid}`;
}

// At the end of the file, because setUp() needs all constants above.
if (import.meta.main) {
  answerHelp();
  const unknown = Deno.args.find((word) => !PURPOSES.includes(word as Purpose));
  try {
    if (unknown !== undefined) {
      throw new TypeError(
        `Cannot set up for "${unknown}": it must be one of ${PURPOSES.join(", ")}`,
      );
    }
    const purposes = Deno.args.length > 0 ? Deno.args as Purpose[] : USUAL_PURPOSES;
    await setUp(purposes, print);
    print(`this host has what it needs for ${purposes.join(", ")}`);
  } catch (error) {
    print(messageOf(error));
    Deno.exit(1);
  }
}
