/** Compiles kernel modules from the sources of an extension. Debian has not signed these. */
import { basename, dirname, join, resolve } from "node:path";
import { HOST_ARCH } from "$lib/arch/mod.ts";
import { exists } from "$lib/files/mod.ts";
import { type ModuleIndex, nameOfFile } from "$lib/kmod/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { fetchDebian } from "../archives.ts";
import { type KernelModules, orderedFiles } from "../module_set.ts";
import { headerPackages, type Lock } from "../packages.ts";
import { requireTools, run } from "../tools.ts";
import type { Extension, ModuleBuild } from "./definition.ts";

interface BuildOptions {
  readonly lock: Lock;
  readonly cache: string;
  readonly say: (line: string) => void;
}

/** The directory for these modules, next to `kernel`. It is the one that Linux itself uses. */
const DIRECTORY = "extra";

/**
 * Compiles the modules of `extensions` into the directory of `kernel`, and returns it with them.
 *
 * @param work a directory for temporary files
 * @throws {Error} that names the extension
 */
export async function withOwnModules(
  kernel: KernelModules,
  extensions: readonly Extension[],
  options: BuildOptions,
  work: string,
): Promise<KernelModules> {
  const files = new Map(kernel.files);
  let headers: string | undefined;
  for (const { name, file, build } of extensions) {
    if (!build) continue;
    try {
      const taken = build.modules.map(nameOfFile)
        .find((module) => files.has(module) || kernel.builtin.has(module));
      if (taken) throw new Error(`the kernel already has a module ${taken}; rename yours`);
      headers ??= await unpackHeaders(basename(kernel.directory), options, work);
      options.say(`  compiling ${name}`);
      const directory = join(work, `source-${name}`);
      await run("cp", ["-RL", resolve(dirname(file), build.from), directory]);
      await compile(build, { directory, headers, work });
      await Deno.mkdir(join(kernel.directory, DIRECTORY), { recursive: true });
      for (const path of build.modules) {
        const target = join(DIRECTORY, basename(path));
        await run("strip", [
          ...["--strip-debug", "-o", join(kernel.directory, target), join(directory, path)],
        ]);
        files.set(nameOfFile(path), target);
      }
    } catch (cause) {
      throw new Error(`Cannot add the extension ${name}: ${messageOf(cause)}`, { cause });
    }
  }
  return { ...kernel, files };
}

/** Returns the directory that a module is compiled against. */
async function unpackHeaders(
  release: string,
  { lock, cache, say }: BuildOptions,
  work: string,
): Promise<string> {
  if (lock.arch.name !== HOST_ARCH.name) {
    throw new Error(`its modules can be compiled only on a host with ${lock.arch.name}`);
  }
  // Debian's headers name the compiler of its kernel.
  await requireTools(["make", "gcc-12", "strip"]);
  const names = headerPackages(release);
  const packages = await fetchDebian(
    names,
    lock,
    cache,
    join(work, "in"),
    (line) => say(`  ${line}`),
  );
  // The packages link to each other.
  const root = join(work, "headers");
  await Deno.mkdir(root);
  await run("cp", [
    "-a",
    "--link",
    ...packages.map(({ directory }) => join(directory, "usr")),
    root,
  ]);
  const directory = join(root, "usr/src", names[0]);
  const makefile = join(directory, "Makefile");
  await Deno.writeTextFile(
    makefile,
    (await Deno.readTextFile(makefile)).replace("/usr/", `${root}/usr/`),
  );
  // With this file, the build adds type information for BPF, and needs pahole.
  await Deno.remove(join(directory, "vmlinux"));
  return directory;
}

async function compile(
  { modules }: ModuleBuild,
  { directory, headers, work }: Readonly<Record<"directory" | "headers" | "work", string>>,
): Promise<void> {
  const make = (target: string) =>
    run("make", [
      ...["-C", headers, `M=${directory}`, `-j${navigator.hardwareConcurrency}`],
      // The result must not depend on the temporary directory.
      ...[`KCPPFLAGS=-ffile-prefix-map=${work}=.`, target],
    ]);
  // The folder can have the results of a build for another kernel.
  await make("clean");
  await make("modules");
  for (const path of modules) {
    if (await exists(join(directory, path))) continue;
    throw new Error(`its sources have not produced ${path}; correct build.modules`);
  }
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
