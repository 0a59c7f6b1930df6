/** Adds the modules that the build compiles for an extension. Debian has not signed them. */
import { basename, dirname, join, resolve } from "node:path";
import { exclusively } from "$lib/files/host_cache.ts";
import { exists, tempDir } from "$lib/files/mod.ts";
import { type ModuleIndex, nameOfFile } from "$lib/kmod/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { Input, Inputs } from "../archives.ts";
import { checkKey, type SecureBootKey } from "../assets/authenticode.ts";
import { makeWorkDirectory, sha256 } from "../files.ts";
import { type KernelModules, orderedFiles } from "../module_set.ts";
import { headerPackages, lockedPackage } from "../packages.ts";
import { run } from "../tools.ts";
import type { Extension, ModuleBuild } from "./definition.ts";
import {
  compileModules,
  type HeaderOptions,
  type Headers,
  unpackHeaders,
} from "./module_compiler.ts";

interface BuildOptions extends HeaderOptions {
  /** They include the packages of the extensions. */
  readonly inputs: Pick<Inputs, "get">;
  /** Signs the modules. With Secure Boot, the kernel loads no others. */
  readonly secureBoot?: SecureBootKey | undefined;
  /** A directory for temporary files. */
  readonly work: string;
}

/** The directory for these modules, next to `kernel`. It is the one that Linux itself uses. */
const DIRECTORY = "extra";

/**
 * Compiles the modules of `extensions` into the directory of `kernel`, and returns it with them.
 *
 * @throws {Error} that names the extension
 */
export async function withOwnModules(
  kernel: KernelModules,
  extensions: readonly Extension[],
  options: BuildOptions,
): Promise<KernelModules> {
  const { secureBoot, work } = options;
  const files = new Map(kernel.files);
  const release = basename(kernel.directory);
  let headers: Headers | undefined;
  for (const { name, file, build } of extensions) {
    if (!build) continue;
    try {
      const taken = build.modules.map(nameOfFile)
        .find((module) => files.has(module) || kernel.builtin.has(module));
      if (taken) throw new Error(`the kernel already has a module named ${taken}; rename yours`);
      if (secureBoot) checkKey(secureBoot);
      headers ??= await unpackHeaders(release, options, work);
      const compiled = build.package === undefined
        ? await compileFolder(resolve(dirname(file), build.from!), build, headers, options)
        : await compilePackage(options.inputs.get(build.package), build, headers, release, options);
      await Deno.mkdir(join(kernel.directory, DIRECTORY), { recursive: true });
      for (const path of build.modules) {
        const target = join(DIRECTORY, basename(path));
        await Deno.copyFile(join(compiled, basename(path)), join(kernel.directory, target));
        if (secureBoot) await signModule(join(kernel.directory, target), secureBoot, headers);
        files.set(nameOfFile(path), target);
      }
    } catch (cause) {
      throw new Error(`Cannot add the extension ${name}: ${messageOf(cause)}`, { cause });
    }
  }
  return { ...kernel, files };
}

/** Returns the directory with the modules. */
async function compileFolder(
  sources: string,
  build: ModuleBuild,
  headers: Headers,
  { say, work }: BuildOptions,
): Promise<string> {
  say(`  compiling ${sources}`);
  const output = await Deno.makeTempDir({ dir: work });
  await compileModules(build, headers, { sources, output, work });
  return output;
}

/** Returns the directory of the cache with the modules, and compiles them if necessary. */
async function compilePackage(
  input: Input,
  build: ModuleBuild,
  headers: Headers,
  release: string,
  { lock, cache, say, work }: BuildOptions,
): Promise<string> {
  const ofKernel = headerPackages(release).map((name) =>
    lockedPackage(lock, "debian", name).sha256
  );
  const key = `${input.name}-${
    sha256(JSON.stringify([input.sha256, ofKernel, build])).slice(0, 16)
  }`;
  const directory = join(cache, "modules", key);
  await exclusively(join(cache, "locks", key), async () => {
    if (await exists(directory)) return;
    say(`  compiling ${input.name} (needed once per kernel); this can take half an hour`);
    const sources = await dkmsSources(input);
    const output = await makeWorkDirectory(dirname(directory), key);
    await compileModules(build, headers, { sources, output, work });
    await Deno.rename(output, directory);
  });
  return directory;
}

/** Returns the directory in which a package has its sources, as dkms(8) expects them. */
async function dkmsSources({ name, directory }: Input): Promise<string> {
  const parent = join(directory, "usr/src");
  for (const entry of await Array.fromAsync(Deno.readDir(parent)).catch(() => [])) {
    if (await exists(join(parent, entry.name, "dkms.conf"))) return join(parent, entry.name);
  }
  throw new Error(`${name} contains no DKMS sources; correct build.package`);
}

/** Appends a signature. The kernel trusts the certificates of the firmware's database `db`. */
async function signModule(path: string, key: SecureBootKey, headers: Headers): Promise<void> {
  // Only this user can read the directory.
  await using secrets = await tempDir("mkimage-sign-");
  const both = join(secrets.path, "key.pem");
  await Deno.writeTextFile(both, `${key.privateKey}\n${key.certificate}`, { mode: 0o600 });
  await run(join(headers.kernelBuild, "scripts/sign-file"), ["sha256", both, both, path]);
}

/** Returns the paths on a node of the compiled modules, each after those that it needs. */
export function ownModulePaths(
  extensions: readonly Extension[],
  index: ModuleIndex,
  release: string,
): string[] {
  const names = extensions.flatMap(({ build }) => build?.modules ?? []).map(nameOfFile);
  return orderedFiles(index, names).map((file) => `/usr/lib/modules/${release}/${file}`);
}
