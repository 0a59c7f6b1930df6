import { basename, dirname, join } from "node:path";
import { type Arch, HOST_ARCH } from "$lib/arch/mod.ts";
import { exclusively } from "$lib/files/host_cache.ts";
import { hashFile, makeWorkDirectory, sha256 } from "../files.ts";
import { cRecipe, type GoModule, goRecipe, hostLicences, type Recipe } from "./recipe.ts";
import { type BuildEvents, CompileProgress, weigh } from "./progress.ts";
import type { Component, GoComponent } from "./catalog.ts";

/** A compiled component in the cache. */
export interface BuiltComponent {
  readonly component: Component;
  /** In the form `v1.2.3`. */
  readonly version: string;
  /** Directory with the programs, and `licences/`. */
  readonly directory: string;
  readonly programs: readonly BuiltProgram[];
  /** Modules that are linked into the programs. The standard library has the name `std`. */
  readonly modules: readonly GoModule[];
}

export interface BuiltProgram {
  readonly name: string;
  readonly path: string;
  readonly sizeBytes: number;
  readonly sha256: string;
}

/** Parent directory of the components' sources. */
const FOLDERS = import.meta.dirname ?? ".";
/** Metadata of a cached build. */
const RECORD = "component.json";

/** Go compiles on all cores but links on one, so a second build uses the idle ones. */
const PARALLEL_BUILDS = 2;

/** Interval of the lines with the progress. */
const REPORT_MS = 5_000;

/**
 * Builds the components that are missing in the cache. Returns all in the order of `components`.
 */
export async function buildComponents(
  components: readonly Component[],
  cache: string,
  say: (line: string) => void,
  { arch = HOST_ARCH, showsTimeLeft = true }: { arch?: Arch; showsTimeLeft?: boolean } = {},
): Promise<BuiltComponent[]> {
  const built = new Map<Component, BuiltComponent>();
  const events = await planProgress(components, cache, say, arch, showsTimeLeft);
  // Programs in the same folder share most packages. Built one after the other, each package is
  // compiled once.
  const folders = [...Map.groupBy(components, ({ folder }) => folder).values()];
  const worker = async () => {
    for (let group = folders.shift(); group; group = folders.shift()) {
      for (const component of group) {
        built.set(
          component,
          await buildComponent(component, cache, say, arch, events.get(component)),
        );
        events.get(component)?.finished();
      }
    }
  };
  const results = await Promise.allSettled(Array.from({ length: PARALLEL_BUILDS }, worker));
  for (const result of results) if (result.status === "rejected") throw result.reason;
  return components.map((component) => built.get(component)!);
}

/**
 * Downloads the sources of the missing Go components, so that the estimate has only compiling and
 * linking to cover. Returns where each build reports to.
 */
async function planProgress(
  components: readonly Component[],
  cache: string,
  say: (line: string) => void,
  arch: Arch,
  showsTimeLeft: boolean,
): Promise<Map<Component, BuildEvents>> {
  const missing: GoComponent[] = [];
  for (const one of components) {
    // `go test -c` does not print its packages.
    if (one.language === "go" && !one.tests && !await areBuilt([one], cache, arch)) {
      missing.push(one);
    }
  }
  let reportedAt = performance.now();
  const report = (text: () => string) => {
    if (performance.now() - reportedAt < REPORT_MS) return;
    reportedAt = performance.now();
    say(text());
  };
  let modules = 0;
  const onDownload = () => {
    modules++;
    report(() => `downloading Go sources: ${modules} modules`);
  };
  const progress = new CompileProgress(navigator.hardwareConcurrency);
  const events = new Map<Component, BuildEvents>();
  // One listing serves all components with the same module and flags.
  const groups = Map.groupBy(missing, ({ folder, tags, cgo }) => `${folder} ${tags} ${cgo}`);
  await Promise.all([...groups.values()].map(async (group) => {
    const { recipe } = await locate(group[0]!, cache, arch);
    const all = weigh(await recipe.list!(group.flatMap(({ packages }) => packages), onDownload));
    for (const component of group) {
      const { compiling, finished } = progress.add(component.packages, all);
      events.set(component, {
        finished,
        compiling(path) {
          compiling(path);
          const spentMs = showsTimeLeft ? performance.now() - start : undefined;
          report(() => `compiling: ${progress.text(spentMs)}`);
        },
      });
    }
  }));
  const start = performance.now();
  return events;
}

/** Returns whether the cache has all of these components. */
export async function areBuilt(
  components: readonly Component[],
  cache: string,
  arch: Arch = HOST_ARCH,
): Promise<boolean> {
  for (const component of components) {
    // The cache key contains the version of Go, so without Go there is no match.
    const located = await locate(component, cache, arch).catch(() => undefined);
    if (!located) return false;
    const record = Deno.stat(join(located.directory, RECORD));
    if (!await record.then(() => true, () => false)) return false;
  }
  return true;
}

/** Returns how to build a component, and its path in the cache. */
async function locate(
  component: Component,
  cache: string,
  arch: Arch,
): Promise<{ readonly recipe: Recipe; readonly directory: string }> {
  const folder = join(FOLDERS, component.folder);
  const recipe = component.language === "go"
    ? await goRecipe(component, folder, cache, arch)
    : cRecipe(component, folder, arch);
  const key = sha256(JSON.stringify([recipe.inputs, await hashFolder(folder)])).slice(0, 16);
  const directory = join(cache, "components", `${component.name}-${recipe.version}-${key}`);
  return { recipe, directory };
}

async function buildComponent(
  component: Component,
  cache: string,
  say: (line: string) => void,
  arch: Arch,
  events: BuildEvents | undefined,
): Promise<BuiltComponent> {
  const { recipe, directory } = await locate(component, cache, arch);
  const cached = await readRecord(component, directory);
  if (cached) return cached;
  const title = `${component.name} ${recipe.version}`;
  const lock = join(cache, "locks", basename(directory));
  const build = async () =>
    await readRecord(component, directory) ??
      await buildInto(directory, { component, recipe, title, say, events });
  return await exclusively(
    lock,
    build,
    () => say(`${title}: waiting for another process to finish building it`),
  );
}

async function buildInto(
  directory: string,
  { component, recipe, title, say, events }: {
    readonly component: Component;
    readonly recipe: Recipe;
    readonly title: string;
    readonly say: (line: string) => void;
    readonly events: BuildEvents | undefined;
  },
): Promise<BuiltComponent> {
  say(`${title}: building`);
  const start = performance.now();
  const work = await makeWorkDirectory(dirname(directory), basename(directory));
  try {
    const made = await recipe.make(work, events?.compiling);
    await hostLicences(component.licences ?? [], join(work, "licences"));
    const record = { version: recipe.version, ...made };
    await Deno.writeTextFile(join(work, RECORD), JSON.stringify(record, null, 2) + "\n");
    await Deno.chmod(work, 0o755);
    await Deno.rename(work, directory);
  } finally {
    await Deno.remove(work, { recursive: true }).catch(() => {});
  }
  say(`${title}: built in ${((performance.now() - start) / 1000).toFixed(0)} s`);
  return (await readRecord(component, directory))!;
}

/** Returns a hash of all files in a component's folder. */
async function hashFolder(folder: string): Promise<string> {
  const hashes: string[] = [];
  for await (const { name, isDirectory } of Deno.readDir(folder)) {
    const path = join(folder, name);
    const hash = isDirectory ? await hashFolder(path) : (await hashFile(path)).sha256;
    hashes.push(`${name} ${hash}`);
  }
  return sha256(hashes.sort().join("\n"));
}

async function readRecord(
  component: Component,
  directory: string,
): Promise<BuiltComponent | undefined> {
  const text = await Deno.readTextFile(join(directory, RECORD)).catch(() => undefined);
  if (text === undefined) return undefined;
  const { programs, ...record } = JSON.parse(text) as
    & Pick<BuiltComponent, "version" | "modules">
    & { programs: string[] };
  const found = programs.map(async (name): Promise<BuiltProgram> => {
    const path = join(directory, name);
    return { name, path, ...await hashFile(path) };
  });
  return { component, ...record, directory, programs: await Promise.all(found) };
}
