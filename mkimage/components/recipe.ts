import { basename, dirname, join } from "node:path";
import { type Arch, HOST_ARCH } from "$lib/arch/mod.ts";
import { removeTree, tempDir } from "$lib/files/mod.ts";
import { compilerFor, findGo, GO, type GoTool, run, type RunOptions } from "../tools.ts";
import type { CComponent, GoComponent } from "./catalog.ts";
import { crossBuild } from "./cross.ts";
import { LIST_FLAGS, type ListedPackage, parseListing } from "./progress.ts";
import { FIXED_LOOKUP, templateOverlay } from "./template_overlay.ts";

/** How to build a component. */
export interface Recipe {
  /** Such as `v1.2.3`. */
  readonly version: string;
  /** Everything besides the source files that affects the result. */
  readonly inputs: readonly string[];
  /** Only for Go: downloads the sources of packages, and lists them with all that they import. */
  list?(packages: readonly string[], onDownload: () => void): Promise<ListedPackage[]>;
  /**
   * Builds the programs in an empty directory, with licences in the subdirectory `licences`.
   * `onPackage` gets the import path of each package that Go starts to compile.
   */
  make(directory: string, onPackage?: (path: string) => void): Promise<{
    readonly programs: readonly string[];
    readonly modules: readonly GoModule[];
  }>;
}

/**
 * Returns the version of a module in a go.mod file. @throws {SyntaxError} when it is not required.
 */
export function requiredVersion(goMod: string, module: string): string {
  for (const line of goMod.split("\n")) {
    const [path, version] = line.replace(/^require\s/, "").trim().split(/\s+/);
    if (path === module && version?.startsWith("v")) return version;
  }
  throw new SyntaxError(`Cannot read go.mod: it does not require ${module}`);
}

/** A Go module that is linked into a program. */
export interface GoModule {
  readonly path: string;
  readonly version: string;
  /** Checksum in go.sum, `h1:…`. The standard library and modules of this repository have none. */
  readonly sum?: string;
}

/** Parses the output of `go version -m`. Returns each module once, sorted by path and version. */
export function linkedModules(text: string): GoModule[] {
  const found = new Map<string, GoModule>();
  let replaced: string | undefined;
  for (const line of text.split("\n")) {
    const [kind, path, version, sum] = line.trim().split("\t");
    if (!path || !version) continue;
    // A replacement follows the module that it replaces.
    if (kind === "=>" && replaced) found.delete(replaced);
    // The line `mod` names the module of the program itself, such as containerd.
    const isPublishedMain = kind === "mod" && version.startsWith("v");
    if (kind !== "dep" && kind !== "=>" && !isPublishedMain) continue;
    replaced = `${path}@${version}`;
    found.set(replaced, { path, version, ...(sum ? { sum } : {}) });
  }
  return [...found.entries()].sort(([a], [b]) => a < b ? -1 : 1).map(([, module]) => module);
}

/** Names of files with a licence. */
export const LICENCE_FILE = /^(licen[cs]e|copying|notice|copyright)/i;

/** Copies the licences of Go modules and of Go, each into a subdirectory of `directory`. */
async function goLicences(
  modules: readonly GoModule[],
  directory: string,
  go: GoTool,
  options: RunOptions,
): Promise<void> {
  // Replacement modules of this repository have no version and no licence of their own.
  const paths = modules.filter(({ version }) => version.startsWith("v")).map(({ path }) => path);
  const format = "{{.Path}}\t{{with .Replace}}{{.Version}}{{else}}{{.Version}}{{end}}\t{{.Dir}}";
  const text = await run(go.path, ["list", "-m", "-f", format, ...paths], options);
  for (const line of text.trim().split("\n")) {
    const [path, version, from] = line.split("\t");
    if (path && from) await copyLicences(from, join(directory, `${path}@${version}`));
  }
  const root = (await run(go.path, ["env", "GOROOT"], options)).trim();
  await copyLicences(root, join(directory, `std@${go.version.replace(/^go/, "")}`));
}

/** Copies licences of this host's packages, each into a directory named like the package. */
export async function hostLicences(files: readonly string[], directory: string): Promise<void> {
  for (const file of files) {
    const target = join(directory, basename(dirname(file)));
    await Deno.mkdir(target, { recursive: true });
    await Deno.copyFile(file, join(target, "copyright"));
  }
}

/** Copies the licence files of a module. @throws {Error} when it has none. */
async function copyLicences(from: string, target: string): Promise<void> {
  const files = (await Array.fromAsync(Deno.readDir(from))).filter(({ name, isFile }) =>
    isFile && LICENCE_FILE.test(name)
  );
  if (files.length === 0) {
    throw new Error(`Cannot copy the license of "${from}": no license file found`);
  }
  await Deno.mkdir(target, { recursive: true });
  for (const { name } of files) {
    // Files in the module cache are read-only. The copies must be removable.
    await Deno.writeFile(join(target, name), await Deno.readFile(join(from, name)));
  }
}

/** Returns how to build a component from its Go module in `folder`. */
export async function goRecipe(
  component: GoComponent,
  folder: string,
  cache: string,
  arch: Arch,
): Promise<Recipe> {
  const go = await findGo(cache);
  if (!go) {
    throw new Error(`Cannot build components: Go ${GO.version} is missing; run: deno task setup`);
  }
  const goMod = await Deno.readTextFile(join(folder, "go.mod"));
  const version = requiredVersion(goMod, component.module);
  const command = component.tests ? ["test", "-c", "-vet=off"] : ["build", "-v"];
  const flavour = component.tests ? "test" : component.cgo ? "cgo" : "";
  const cross = arch === HOST_ARCH ? undefined : await crossBuild(component, arch, cache);
  const args = buildArguments(component, version, cross?.linkerFlags);
  return {
    version,
    inputs: [
      ...[...args, ...component.packages, flavour, go.version, component.merged ? MERGED : ""],
      ...component.withoutImports ?? [],
      ...component.withoutUnusedMethods ? [FIXED_LOOKUP] : [],
      ...cross?.inputs ?? [],
    ],
    async list(packages, onDownload) {
      const env = { ...goEnvironment(component), ...await cross?.prepare() };
      const onErrorLine = (line: string) => line.startsWith("go: downloading") && onDownload();
      const options = { cwd: folder, env, onErrorLine };
      return parseListing(
        await run(go.path, ["list", ...LIST_FLAGS, ...args, ...packages], options),
      );
    },
    async make(directory, onPackage = () => {}) {
      const env = { ...goEnvironment(component), ...await cross?.prepare() };
      const options = { cwd: folder, env, onErrorLine: onPackage };
      const build = { directory, args, go, options };
      if (component.merged) await buildMerged(component, build);
      else if (component.withoutImports) await buildWithoutImports(component, build);
      else {
        const output = ["-o", directory + "/", ...component.packages];
        const work = join(directory, "overlay");
        const overlay = component.withoutUnusedMethods ? await templateOverlay(go, work) : [];
        await run(go.path, [...command, ...args, ...overlay, ...output], options);
        await removeTree(work);
      }
      const programs = (await Array.fromAsync(Deno.readDir(directory))).map(({ name }) => name)
        .sort();
      const paths = programs.map((name) => join(directory, name));
      const modules = linkedModules(
        await run(
          go.path,
          component.tests ? listing(component) : ["version", "-m", ...paths],
          options,
        ),
      );
      await goLicences(modules, join(directory, "licences"), go, options);
      const copied = component.merged ? await addCopiedModules(component, build) : [];
      const std = { path: "std", version: go.version.replace(/^go/, "") };
      return { programs, modules: [std, ...modules, ...copied] };
    },
  };
}

/** The main package of a merged program. `PACKAGES` and `CASES` depend on the component. */
const MERGED = `package main

import (
	"fmt"
	"os"
	"path/filepath"
PACKAGES)

func main() {
	switch name := filepath.Base(os.Args[0]); name {
CASES	default:
		fmt.Fprintf(os.Stderr, "Cannot run %q: this program has no such plugin\\n", name)
		os.Exit(1)
	}
}
`;

interface GoBuild {
  /** Where the programs go. */
  readonly directory: string;
  readonly args: readonly string[];
  readonly go: GoTool;
  /** `cwd` is the directory of the Go module. */
  readonly options: RunOptions & { readonly cwd: string };
}

/** Builds a copy of a program's `main.go` without the lines that import `withoutImports`. */
async function buildWithoutImports(
  component: GoComponent,
  { directory, args, go, options }: GoBuild,
): Promise<void> {
  const [name = ""] = component.packages;
  const source = (await run(go.path, ["list", "-f", "{{.Dir}}", name], options)).trim();
  const omitted = component.withoutImports?.map((path) => `_ "${path}"`);
  const lines = (await Deno.readTextFile(join(source, "main.go"))).split("\n");
  const main = join(directory, "main.go");
  await Deno.writeTextFile(
    main,
    lines.filter((line) => !omitted?.includes(line.trim())).join("\n"),
  );
  const program = join(directory, basename(name));
  await run(go.path, ["build", "-v", ...args, "-o", program, main], options);
  await Deno.remove(main);
}

/** Copies the main packages as libraries and links them into one program with several names. */
async function buildMerged(
  component: GoComponent,
  { directory, args, go, options }: GoBuild,
): Promise<void> {
  await using work = await tempDir("merged-");
  for (const name of ["go.mod", "go.sum"]) {
    await Deno.copyFile(join(options.cwd, name), join(work.path, name));
  }
  const list = ["list", "-f", "{{.Dir}}", ...component.packages];
  const directories = await run(go.path, list, options);
  const programs = directories.trim().split("\n").map((source) => {
    const name = basename(source);
    return { source, name, library: name.replaceAll("-", "") };
  });
  for (const { source, library } of programs) {
    await copyLibrary(source, join(work.path, library), library);
  }
  const module = (await run(go.path, ["list", "-m"], { ...options, cwd: work.path })).trim();
  const main = MERGED
    .replace("PACKAGES", programs.map(({ library }) => `\t"${module}/${library}"\n`).join(""))
    .replace(
      "CASES",
      programs.map(({ name, library }) => `\tcase "${name}":\n\t\t${library}.Main()\n`).join(""),
    );
  await Deno.writeTextFile(join(work.path, "main.go"), main);
  const program = join(work.path, "merged");
  await run(go.path, ["build", "-v", ...args, "-o", program, "."], { ...options, cwd: work.path });
  const [first = "", ...others] = programs.map(({ name }) => join(directory, name));
  await Deno.copyFile(program, first);
  for (const path of others) await Deno.link(first, path);
}

/**
 * Returns the renamed modules that a merged program copies main packages from, and adds their
 * licences. Go doesn't record them in the program, which contains only the copies.
 */
async function addCopiedModules(
  { packages }: GoComponent,
  { directory, go, options }: GoBuild,
): Promise<GoModule[]> {
  const format = "{{with .Module.Replace}}{{.Path}}\t{{.Version}}\t{{.Sum}}\t{{.Dir}}{{end}}";
  const text = await run(go.path, ["list", "-f", format, ...packages], options);
  const modules: GoModule[] = [];
  for (const line of new Set(text.split("\n"))) {
    const [path, version, sum, source] = line.split("\t");
    if (!path || !version || !sum || !source) continue;
    await copyLicences(source, join(directory, "licences", `${path}@${version}`));
    modules.push({ path, version, sum });
  }
  return modules;
}

/** Copies a main package with another name, so that it can be imported. */
async function copyLibrary(source: string, target: string, name: string): Promise<void> {
  await Deno.mkdir(target);
  for await (const { name: file } of Deno.readDir(source)) {
    if (!file.endsWith(".go") || file.endsWith("_test.go")) continue;
    const text = (await Deno.readTextFile(join(source, file)))
      .replace(/^package main$/m, `package ${name}`)
      .replace(/^func main\(\)/m, "func Main()");
    await Deno.writeTextFile(join(target, file), text);
  }
}

/**
 * Returns arguments that list the modules of a test, since `go version -m` does not support test
 * programs.
 */
function listing({ packages }: GoComponent): string[] {
  const own = "{{.Path}}\t{{.Version}}";
  const module = `{{with .Module}}dep\t{{with .Replace}}${own}{{else}}${own}{{end}}{{end}}`;
  return ["list", "-deps", "-test", "-mod=readonly", "-f", module, ...packages];
}

/**
 * Go reuses a compiled package only if these are equal. The linker drops debug information, so the
 * compiler need not make it.
 */
const COMMON_ARGUMENTS = [
  "-trimpath",
  "-buildvcs=false",
  "-mod=readonly",
  "-gcflags=all=-dwarf=false",
];

/** Returns the arguments of `go build` that affect the result. */
export function buildArguments(
  component: GoComponent,
  version: string,
  linkerFlags: readonly string[] = [],
): string[] {
  const link = ["-s", "-w", ...linkerFlags];
  for (const [name, value] of Object.entries(component.variables?.(version) ?? {})) {
    link.push("-X", `${name}=${value}`);
  }
  if (component.cgo) link.push("-linkmode", "external", "-extldflags", "-static");
  const tags = component.tags ? ["-tags", component.tags.join(",")] : [];
  return [...COMMON_ARGUMENTS, ...tags, "-ldflags", link.join(" ")];
}

/** Returns the environment of Go. Builds share compiled packages only if it is the same. */
export function goEnvironment(component: GoComponent): Record<string, string> {
  return {
    CGO_ENABLED: component.cgo ? "1" : "0",
    // Less garbage collection makes the compiler a quarter faster. The limit is for each process.
    GOGC: "400",
    GOMEMLIMIT: "2GiB",
    GOTOOLCHAIN: "local",
    GOFLAGS: "",
    GOWORK: "off",
  };
}

const FLAGS = ["-std=gnu17", "-Os", "-Wall", "-Werror", "-static", "-s", "-Wl,--build-id=none"];

/** Returns how to build a component from its C file in `folder`. */
export function cRecipe(
  { name, version, dynamic }: CComponent,
  folder: string,
  arch: Arch,
): Recipe {
  const flags = FLAGS.filter((flag) => !dynamic || flag !== "-static");
  const compiler = compilerFor(arch);
  return {
    version,
    inputs: [compiler, ...flags],
    async make(directory) {
      await run(compiler, [...flags, "-o", join(directory, name), `${name}.c`], { cwd: folder });
      return { programs: [name], modules: [] };
    },
  };
}
