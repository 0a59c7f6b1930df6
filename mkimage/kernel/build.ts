/** Builds the kernel of the flavor `hardened` from Debian's source, and keeps it in the cache. */
import { existsSync } from "node:fs";
import { availableParallelism } from "node:os";
import { basename, dirname, join } from "node:path";
import { exclusively } from "$lib/files/host_cache.ts";
import { removeTree } from "$lib/files/mod.ts";
import { DebianArchive, fetchLocked, type Input } from "../archives.ts";
import { makeWorkDirectory, sha256, Tree } from "../files.ts";
import { packageModules } from "../module_set.ts";
import { KERNEL_SOURCE, type Lock, type Locked, lockedPackage } from "../packages.ts";
import { installPackages } from "../setup.ts";
import { run } from "../tools.ts";
import { parseOptions, requireOptions } from "./options.ts";

/** The options that differ from the kernel's `x86_64_defconfig`. */
const FRAGMENT_FILE = join(import.meta.dirname ?? ".", "amd64.config");

/** The built-in modules, for tests that do not have the kernel. `deno task kernel` writes it. */
export const BUILTIN_FILE = join(import.meta.dirname ?? ".", "builtin.txt");

/** Raise it when a change of this file changes the result. */
const RECIPE_VERSION = 1;

/** Keeps the user, the host and the time of a build out of the kernel. */
const BUILD_ENV = {
  KBUILD_BUILD_USER: "talos",
  KBUILD_BUILD_HOST: "talos",
  KBUILD_BUILD_TIMESTAMP: "1970-01-01",
  KBUILD_BUILD_VERSION: "1",
};

/** Has the hash of the package once a build tree is completely unpacked. */
const STAMP = "source.sha256";

type Say = (line: string) => void;

/**
 * Returns the kernel with the layout of Debian's kernel packages. Builds it if the cache does not
 * have it, in a tree that stays: an interrupted build continues, and a changed option compiles only
 * the files that depend on it.
 */
export async function hardenedKernel(lock: Lock, cache: string, say: Say): Promise<Input> {
  const locked = lockedPackage(lock, "debian", KERNEL_SOURCE);
  const fragment = await Deno.readTextFile(FRAGMENT_FILE);
  const [compiler] = (await run("gcc", ["--version"])).split("\n");
  const inputs = [RECIPE_VERSION, locked.sha256, [...parseOptions(fragment)], compiler];
  const name = `kernel-v${locked.version.split("-")[0]}`;
  const key = sha256(JSON.stringify(inputs)).slice(0, 16);
  const directory = join(cache, "components", `${name}-${key}`);
  const tree = join(cache, "kernel-build");
  const build = async () => {
    if (existsSync(directory)) return;
    await installBuildPackages(say);
    await unpackSource(tree, locked, () => {
      say(`${KERNEL_SOURCE} ${locked.version}: unpacking`);
      return fetchLocked(new DebianArchive(cache, lock.arch), KERNEL_SOURCE, locked, cache);
    });
    await configure(tree, fragment);
    say(`kernel: compiling in ${tree}; the first time takes about an hour of CPU time`);
    await make(tree, `-j${availableParallelism()}`, "bzImage");
    await keepResult(tree, directory);
  };
  if (!existsSync(directory)) {
    const waiting = () => say("kernel: waiting for another process to finish building it");
    await exclusively(join(cache, "locks", "kernel-build"), build, waiting);
  }
  return { name: KERNEL_SOURCE, ...locked, type: "deb", arch: lock.arch, directory };
}

/** Updates `BUILTIN_FILE` from a built kernel. */
export async function recordBuiltin({ directory }: Input): Promise<void> {
  const { builtin } = await packageModules(directory);
  const text = `${[...builtin].sort().join(" ")} `.replace(/(.{1,100}) /g, "$1\n");
  // A new modification time would make the image in dist/ count as outdated.
  if (await Deno.readTextFile(BUILTIN_FILE).catch(() => "") === text) return;
  await Deno.writeTextFile(BUILTIN_FILE, text);
}

async function installBuildPackages(say: Say): Promise<void> {
  const [major] = (await run("gcc", ["-dumpversion"])).trim().split(".");
  const plugins = (await run("gcc", ["-print-file-name=plugin"])).trim();
  await installPackages([
    ...["bc", "bison", "cpio", "flex", "g++", "make", "perl", "zstd"]
      .map((name) => ({ probe: name, package: name })),
    { probe: "xz", package: "xz-utils" },
    { probe: "/usr/include/libelf.h", package: "libelf-dev" },
    { probe: "/usr/include/openssl/evp.h", package: "libssl-dev" },
    { probe: `${plugins}/include/gcc-plugin.h`, package: `gcc-${major}-plugin-dev` },
  ], say);
}

/** Replaces the build tree with the source in the package, unless it was unpacked from that one. */
export async function unpackSource(
  tree: string,
  locked: Locked,
  fetchPackage: () => Promise<string>,
): Promise<void> {
  const stamp = join(tree, STAMP);
  if (await Deno.readTextFile(stamp).catch(() => "") === locked.sha256) return;
  const file = await fetchPackage();
  await removeTree(stamp);
  await removeTree(tree);
  await Deno.mkdir(join(tree, "out"), { recursive: true });
  const unpacked = join(tree, "package");
  await run("dpkg-deb", ["-x", file, unpacked]);
  await run("tar", ["-xf", join(unpacked, "usr/src", `${KERNEL_SOURCE}.tar.xz`), "-C", tree]);
  const licence = join(unpacked, "usr/share/doc", KERNEL_SOURCE, "copyright");
  await Deno.copyFile(licence, join(tree, "copyright"));
  await Deno.remove(unpacked, { recursive: true });
  // Otherwise each build tree would draw another layout of the kernel's structures.
  const script = join(tree, KERNEL_SOURCE, "scripts/gen-randstruct-seed.sh");
  const text = await Deno.readTextFile(script);
  await Deno.writeTextFile(script, text.replace(/^SEED=.*/m, `SEED=${locked.sha256}`));
  await Deno.writeTextFile(stamp, locked.sha256);
}

async function configure(tree: string, fragment: string): Promise<void> {
  const defaults = join(tree, KERNEL_SOURCE, "arch/x86/configs/x86_64_defconfig");
  const config = join(tree, "out/.config");
  await Deno.writeTextFile(config, await Deno.readTextFile(defaults) + fragment);
  await make(tree, "olddefconfig");
  requireOptions(fragment, await Deno.readTextFile(config));
}

/** Runs make without the user's environment, in which `ARCH` or `KCFLAGS` would have an effect. */
async function make(tree: string, ...args: string[]): Promise<void> {
  await run("make", ["O=../out", ...args], {
    cwd: join(tree, KERNEL_SOURCE),
    clearEnv: true,
    env: { PATH: Deno.env.get("PATH") ?? "", ...BUILD_ENV },
  });
}

/** Copies the kernel, its configuration and the lists of its drivers to `directory` in one step. */
async function keepResult(tree: string, directory: string): Promise<void> {
  const out = (path: string) => join(tree, "out", path);
  const release = (await Deno.readTextFile(out("include/config/kernel.release"))).trim();
  const result = new Tree(await makeWorkDirectory(dirname(directory), basename(directory)));
  await result.directory("/");
  await result.copy(out("arch/x86/boot/bzImage"), `/boot/vmlinuz-${release}`);
  await result.copy(out(".config"), `/boot/config-${release}`);
  for (const name of ["modules.builtin", "modules.builtin.modinfo"]) {
    await result.copy(out(name), `/lib/modules/${release}/${name}`);
  }
  // depmod needs it for the index in which the modprobe of pods finds built-in drivers.
  await result.write(`/lib/modules/${release}/modules.order`, "");
  await result.copy(join(tree, "copyright"), `/usr/share/doc/${KERNEL_SOURCE}/copyright`);
  await Deno.rename(result.root, directory);
}
