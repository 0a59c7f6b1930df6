/** Compiles kernel modules against Debian's headers, without root and without dkms. */
import { basename, join } from "node:path";
import { HOST_ARCH } from "$lib/arch/mod.ts";
import { exists } from "$lib/files/mod.ts";
import { fetchDebian } from "../archives.ts";
import { headerPackages, type Lock } from "../packages.ts";
import { requireTools, run } from "../tools.ts";
import type { ModuleBuild } from "./definition.ts";

export interface HeaderOptions {
  readonly lock: Lock;
  readonly cache: string;
  readonly say: (line: string) => void;
}

/** The directories that a host with this kernel has as `/lib/modules/RELEASE/{source,build}`. */
export interface Headers {
  readonly kernelSource: string;
  readonly kernelBuild: string;
}

/** Unpacks the headers and the build tools of a kernel release into `work`. */
export async function unpackHeaders(
  release: string,
  { lock, cache, say }: HeaderOptions,
  work: string,
): Promise<Headers> {
  if (lock.arch.name !== HOST_ARCH.name) {
    throw new Error(`its modules can only be compiled on an ${lock.arch.name} host`);
  }
  // Debian's headers name the compiler of its kernel.
  await requireTools(["make", "gcc-12", "strip"]);
  const names = headerPackages(release);
  const sayIndented = (line: string) => say(`  ${line}`);
  const packages = await fetchDebian(names, lock, cache, join(work, "in"), sayIndented);
  // The packages link to each other.
  const root = join(work, "headers");
  await Deno.mkdir(root);
  const trees = packages.map(({ directory }) => join(directory, "usr"));
  await run("cp", ["-a", "--link", ...trees, root]);
  const kernelBuild = join(root, "usr/src", names[0]);
  const makefile = join(kernelBuild, "Makefile");
  const text = await Deno.readTextFile(makefile);
  await Deno.writeTextFile(makefile, text.replace("/usr/", `${root}/usr/`));
  // With this file, the build adds type information for BPF, and needs pahole.
  await Deno.remove(join(kernelBuild, "vmlinux"));
  return { kernelBuild, kernelSource: join(root, "usr/src", names[1]) };
}

/**
 * Compiles a copy of `sources`, and writes the modules without debugging symbols to `output`.
 *
 * @param work the directory of the headers. The result does not depend on its path.
 */
export async function compileModules(
  { configure, modules }: ModuleBuild,
  headers: Headers,
  { sources, output, work }: Readonly<Record<"sources" | "output" | "work", string>>,
): Promise<void> {
  // The name of this directory is in the modules.
  const cwd = join(work, `source-${basename(modules[0]!, ".ko")}`);
  await run("cp", ["-RL", "--preserve=timestamps", sources, cwd]);
  const options = { cwd, env: { KCPPFLAGS: `-ffile-prefix-map=${work}=.` } };
  const make = (...args: string[]) =>
    run("make", [`-j${navigator.hardwareConcurrency}`, ...args], options);
  if (configure) {
    await run(join(cwd, "configure"), configure.map((text) => withPaths(text, headers)), options);
    await make();
  } else {
    // The folder can have the results of a build for another kernel.
    await make("-C", headers.kernelBuild, `M=${cwd}`, "clean");
    await make("-C", headers.kernelBuild, `M=${cwd}`, "modules");
  }
  for (const path of modules) {
    if (!await exists(join(cwd, path))) {
      throw new Error(`the build did not produce ${path}; correct build.modules`);
    }
    await run("strip", ["--strip-debug", "-o", join(output, basename(path)), join(cwd, path)]);
  }
}

function withPaths(argument: string, { kernelSource, kernelBuild }: Headers): string {
  return argument.replace("{kernelSource}", kernelSource).replace("{kernelBuild}", kernelBuild);
}
