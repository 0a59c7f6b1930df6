/** Compiles Go programs for another architecture than that of this host. */
import { existsSync } from "node:fs";
import { join } from "node:path";
import type { Arch } from "$lib/arch/mod.ts";
import { fetchDebian } from "../archives.ts";
import { readLock } from "../lock.ts";
import { lockedPackage, SECCOMP_PACKAGE } from "../packages.ts";
import { compilerFor, unpackIntoCache } from "../tools.ts";
import type { GoComponent } from "./catalog.ts";

/** What a build for another architecture needs in addition. */
export interface CrossBuild {
  /** For the cache key. */
  readonly inputs: readonly string[];
  readonly linkerFlags: readonly string[];
  /** Downloads libraries, and returns environment variables for Go. */
  prepare(): Promise<Record<string, string>>;
}

/** Returns how to compile a component for `arch`. With cgo, it can use libseccomp. */
export async function crossBuild(
  { cgo }: GoComponent,
  arch: Arch,
  cache: string,
): Promise<CrossBuild> {
  const env = { GOARCH: arch.name };
  if (!cgo) return { inputs: [arch.name], linkerFlags: [], prepare: () => Promise.resolve(env) };
  const lock = await readLock(arch);
  const { sha256 } = lockedPackage(lock, "debian", SECCOMP_PACKAGE);
  const directory = join(cache, `libraries-${arch.name}-${sha256.slice(0, 16)}`);
  const root = join(directory, SECCOMP_PACKAGE);
  return {
    inputs: [arch.name, sha256],
    // The build ID would depend on the path of the cache.
    linkerFlags: ["-buildid="],
    async prepare() {
      await unpackIntoCache({
        directory,
        lock: "libraries",
        isPresent: () => Promise.resolve(existsSync(directory)),
        async unpack(work) {
          await fetchDebian([SECCOMP_PACKAGE], lock, cache, work, () => {});
        },
      });
      return {
        ...env,
        CC: compilerFor(arch),
        CGO_CPPFLAGS: `-I${root}/usr/include`,
        CGO_LDFLAGS: `-L${root}/usr/lib/${arch.triplet}`,
        PKG_CONFIG_SYSROOT_DIR: root,
        PKG_CONFIG_LIBDIR: join(root, "usr/lib", arch.triplet, "pkgconfig"),
      };
    },
  };
}
