/** Reads packages.lock.json, and selects new versions for it. */
import { join } from "node:path";
import { type Arch, ARCHS, HOST_ARCH } from "$lib/arch/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { type Archive, DebianArchive, NPM_ARCHIVE } from "./archives.ts";
import { denortArchive, tripleOf } from "./compiler.ts";
import { providedNames, readExtensions } from "./extensions/definition.ts";
import { hashFile } from "./files.ts";
import {
  ARCH_PACKAGES,
  BASE_PACKAGES,
  BOOT_PACKAGES,
  CONTAINER_PACKAGES,
  DENO_VERSION,
  FIRMWARE_PACKAGES,
  formatLock,
  GRUB_TOOLS,
  headerPackages,
  isFirmware,
  kernelMetapackage,
  type Lock,
  type Locked,
  parseLock,
  SECCOMP_PACKAGE,
  TARGETS,
} from "./packages.ts";
import { CACHE, LOCK_FILE } from "./paths.ts";
import { requireTools } from "./tools.ts";

export async function readLock(arch: Arch = HOST_ARCH): Promise<Lock> {
  return parseLock(await Deno.readTextFile(LOCK_FILE), arch);
}

/** Writes the lock file with the newest Debian packages. The other packages have fixed versions. */
export async function updateLock(say: (line: string) => void): Promise<void> {
  await requireTools(["apt-get", "npm"]);
  const npm: Record<string, Locked> = {};
  for (const target of TARGETS) {
    npm[target.package] = await pinned(NPM_ARCHIVE, target.package, DENO_VERSION);
    say(`npm ${target.package} ${DENO_VERSION}`);
  }
  const denort = await pinDenort((await readLock()).denort, say);
  const extensions = await readExtensions(await providedNames());
  const locks: Lock[] = [];
  for (const arch of Object.values(ARCHS)) {
    const archives = {
      debian: new DebianArchive(CACHE, arch),
      firmware: DebianArchive.outsideMain(CACHE, arch),
    };
    const more = extensions.filter(({ architectures }) => architectures.includes(arch.name))
      .flatMap(({ packages }) => packages);
    locks.push({ ...await resolveDebian(arch, archives, say, more), npm, denort });
  }
  await Deno.writeTextFile(LOCK_FILE, formatLock(locks));
}

/**
 * Returns the hash of `denort` for each target. If a download fails, it says why, and keeps the
 * `previous` hash for this version of Deno. Many hosts reach npm and Debian, but not Deno's server.
 */
export async function pinDenort(
  previous: Lock["denort"],
  say: (line: string) => void,
  archive = denortArchive(),
): Promise<Lock["denort"]> {
  const denort: Record<string, Locked> = {};
  for (const triple of TARGETS.map(tripleOf)) {
    try {
      denort[triple] = await pinned(archive, triple, DENO_VERSION);
      say(`denort ${triple} ${DENO_VERSION}`);
    } catch (error) {
      if (previous[triple]?.version === DENO_VERSION) denort[triple] = previous[triple];
      const result = denort[triple] ? "keeping its hash" : "this target stays portable";
      say(`${messageOf(error)}; ${result}`);
    }
  }
  return denort;
}

/** The archives of one architecture. */
export interface Archives {
  readonly debian: Pick<DebianArchive, "refresh" | "newest">;
  readonly firmware: Archives["debian"];
}

/** Returns the Debian packages of every build for an architecture, except its kernels. */
export function debianPackages(arch: Arch): string[] {
  return [
    ...[...BASE_PACKAGES, ...CONTAINER_PACKAGES, ...BOOT_PACKAGES, ...FIRMWARE_PACKAGES],
    ...[GRUB_TOOLS, SECCOMP_PACKAGE, ...ARCH_PACKAGES[arch.name]],
  ];
}

/** Returns the packages of the kernels, and those for compiling modules for them. */
export function kernelPackages(kernels: Lock["kernels"]): string[] {
  return Object.values(kernels)
    .flatMap((name) => [name, ...headerPackages(name.replace("linux-image-", ""))]);
}

/** Returns the newest Debian packages of an architecture. */
export async function resolveDebian(
  arch: Arch,
  archives: Archives,
  say: (line: string) => void,
  ofExtensions: readonly string[] = [],
): Promise<Omit<Lock, "npm" | "denort">> {
  await archives.debian.refresh();
  await archives.firmware.refresh();
  const kernels = {
    metal: await kernelPackage(archives, kernelMetapackage("metal", arch)),
    cloud: await kernelPackage(archives, kernelMetapackage("cloud", arch)),
  };
  const debian: Record<string, Locked> = {};
  const names = [...debianPackages(arch), ...ofExtensions, ...kernelPackages(kernels)];
  for (const name of new Set(names)) {
    const archive = isFirmware(name) ? archives.firmware : archives.debian;
    const { version, sha256 } = await archive.newest(name);
    debian[name] = { version, sha256 };
    say(`debian ${name}:${arch.name} ${version}`);
  }
  return { arch, kernels, debian };
}

async function kernelPackage(archives: Archives, metapackage: string): Promise<string> {
  const { depends } = await archives.debian.newest(metapackage);
  const kernel = depends.find((name) => /^linux-image-\d/.test(name));
  if (!kernel) {
    throw new Error(`Cannot resolve ${metapackage}: it does not depend on a kernel package`);
  }
  return kernel;
}

async function pinned(archive: Archive, name: string, version: string): Promise<Locked> {
  await using directory = await tempDir("mkimage-resolve-");
  const file = await archive.download(name, version, directory.path);
  const { sha256 } = await hashFile(join(directory.path, file));
  return { version, sha256 };
}
