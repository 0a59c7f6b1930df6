/**
 * Compiles real add-ons for long tests, once. They use the packages of our module for Kubernetes,
 * so that Go takes client-go and the API server's libraries from its cache.
 *
 *     deno run -A tests/addons/programs.ts
 *
 * @module
 */
import assert from "node:assert/strict";
import { basename, join } from "node:path";
import { KUBERNETES_VERSION } from "$lib/config/mod.ts";
import { exclusively } from "$lib/files/host_cache.ts";
import { exists, tempDir } from "$lib/files/mod.ts";
import type { GoComponent } from "../../mkimage/components/catalog.ts";
import { kubernetesFolder } from "../../mkimage/components/kubernetes_module.ts";
import { buildArguments, goEnvironment } from "../../mkimage/components/recipe.ts";
import { sha256 } from "../../mkimage/files.ts";
import { CACHE, ROOT } from "../../mkimage/paths.ts";
import { findGo, run } from "../../mkimage/tools.ts";

export const LOCAL_PATH = "github.com/rancher/local-path-provisioner";
export const METRICS_SERVER = "sigs.k8s.io/metrics-server";
export const SPEGEL = "github.com/spegel-org/spegel";
export const METALLB = "go.universe.tf/metallb";

/** The add-ons, and those of their dependencies that Kubernetes does not have. */
const MODULES: Readonly<Record<string, readonly [version: string, sum: string]>> = {
  "github.com/rancher/local-path-provisioner": [
    "v0.0.37",
    "h1:xRGhYXH31HtfbYWA9Qe8zAqCmHuw4dDRZNrDlWe0OQg=",
  ],
  "sigs.k8s.io/metrics-server": ["v0.9.0", "h1:nlqqZ2H0Xfko8eJC/1qaNVVT17hu4rxndkOi22KTZ4w="],
  "github.com/prometheus/prometheus": [
    "v0.313.0",
    "h1:DH5Rcybaem9nuKaFYtY+Kmogmp/NiNPpS9WBIRlSy6E=",
  ],
  "github.com/urfave/cli/v3": ["v3.10.1", "h1:7Kx9H50hrHbRbyxgO1KP6/BcbiGRz0uYh5YyQ30JEEY="],
  "sigs.k8s.io/sig-storage-lib-external-provisioner/v11": [
    "v11.0.1",
    "h1:yB7zWcVJFLN9wB8XIOLaYL7H+XnnvwH94gcPuWZx7sk=",
  ],
  "github.com/grafana/regexp": [
    "v0.0.0-20250905093917-f7b3be9d1853",
    "h1:cLN4IBkmkYZNnk7EAJ0BHIethd+J6LqxFNw5mSiI2bM=",
  ],
  "github.com/gogo/protobuf": ["v1.3.2", "h1:Ov1cvc58UF3b5XjBnZv7+opcTcQFZebYjWzi34vdm4Q="],
};

/** These need many modules that Kubernetes lacks, so they are built with their own requirements. */
const SEPARATE_MODULES: typeof MODULES = {
  [SPEGEL]: ["v0.8.1", "h1:rnunFHGNCCotBu7P8LouyIBws+Zdbrvfdqx+yaA6O9A="],
  [METALLB]: ["v0.16.2", "h1:RCSAGoZmqcvTg0e56+Okbwz8iTuQVX30JpKX5mYEPUM="],
};

const FOLDER = kubernetesFolder(KUBERNETES_VERSION);

const ADDONS: GoComponent = {
  name: "addons",
  language: "go",
  folder: FOLDER,
  module: "k8s.io/kubernetes",
  packages: [LOCAL_PATH, `${METRICS_SERVER}/cmd/metrics-server`],
};

async function go(args: readonly string[], cwd: string): Promise<string> {
  const tool = await findGo(CACHE);
  assert.ok(tool, "Go is missing; run: deno task setup");
  return await run(tool.path, args, { cwd, env: goEnvironment(ADDONS) });
}

/** Returns the directory with the sources of a module, which include its manifests. */
export async function moduleSources(module: string): Promise<string> {
  const [version, sum] = SEPARATE_MODULES[module] ?? MODULES[module]!;
  const found = JSON.parse(await go(["mod", "download", "-json", `${module}@${version}`], "/"));
  assert.equal(found.Sum, sum, module);
  return found.Dir;
}

/** Returns the directory with `local-path-provisioner` and `metrics-server`. */
export async function compiledAddons(): Promise<string> {
  const directory = join(CACHE, "addons", sha256(JSON.stringify([MODULES, FOLDER])).slice(0, 16));
  if (await Deno.stat(directory).catch(() => undefined)) return directory;
  await using work = await tempDir();
  await run("cp", ["-rT", join(ROOT, "mkimage/components", FOLDER), work.path]);
  for (const [module, [version]] of Object.entries(MODULES)) {
    const copy = join(work.path, "modules", sha256(module));
    await Deno.mkdir(copy, { recursive: true });
    await run("cp", ["-rT", "--no-preserve=mode", await moduleSources(module), copy]);
    // Its requirements would raise the versions of shared modules.
    await Deno.writeTextFile(join(copy, "go.mod"), `module ${module}\n\ngo 1.26\n`);
    const edit = [`-require=${module}@${version}`, `-replace=${module}=${copy}`];
    await go(["mod", "edit", ...edit], work.path);
  }
  const output = ["-o", `${directory}.new/`, ...ADDONS.packages];
  await go(["build", ...buildArguments(ADDONS, KUBERNETES_VERSION), ...output], work.path);
  await Deno.rename(`${directory}.new`, directory);
  return directory;
}

/** Returns the path of the program in a folder of Spegel's or MetalLB's module. */
export async function compiledProgram(module: string, folder = "."): Promise<string> {
  const [version] = SEPARATE_MODULES[module]!;
  const name = `${basename(join(module, folder))}-${version}`;
  const program = join(CACHE, "addons", name);
  await exclusively(join(CACHE, "locks", name), async () => {
    if (await exists(program)) return;
    const output = ["-o", `${program}.new`, "."];
    const sources = join(await moduleSources(module), folder);
    await go(["build", ...buildArguments(ADDONS, KUBERNETES_VERSION), ...output], sources);
    await Deno.rename(`${program}.new`, program);
  }, () => {});
  return program;
}

if (import.meta.main) {
  await compiledAddons();
  await compiledProgram(SPEGEL);
  await compiledProgram(METALLB, "controller");
  await compiledProgram(METALLB, "speaker");
}
