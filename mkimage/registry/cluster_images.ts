/**
 * The images of a local cluster, and the commands `mkimage images`, `registry` and `mirror`, which
 * build and serve them. Images are pulled from public registries, or compiled if these do not
 * respond.
 */
import { join, resolve } from "node:path";
import { type Arch, ARCHS, findArch, HOST_ARCH } from "$lib/arch/mod.ts";
import { parseOptions } from "$lib/cli/mod.ts";
import { IMPLICIT_ETCD_IMAGE, KUBERNETES_VERSION, NEWER_ETCD_IMAGE } from "$lib/config/mod.ts";
import { areBuilt } from "../components/build.ts";
import { COMPILED_KUBERNETES, type Component, COMPONENTS } from "../components/catalog.ts";
import { readLock } from "../lock.ts";
import { buildImages, type BuiltImage, writeArchive } from "../oci/build.ts";
import { combineImages, parseArchs } from "../oci/platforms.ts";
import { chooseRecipes, IMAGE_RECIPES, type ImageRecipe } from "../oci/recipes.ts";
import { imageTable, print, progress } from "../output.ts";
import type { Lock } from "../packages.ts";
import { CACHE } from "../paths.ts";
import { setUp } from "../setup.ts";
import { requireCrossTools, run } from "../tools.ts";
import { fillRegistry, openRegistry, registryUrl } from "./client.ts";
import { DIGESTS_FILE } from "./pins.ts";
import { lookUpDigests, pullImages, type PullOptions } from "./pull.ts";
import { type LocalRegistry, localRegistry, stopRegistry, storeImages } from "./server.ts";

/** Images that are available without compiling, and the rest. */
export interface ClusterImages {
  readonly pulled: readonly BuiltImage[];
  /** Images to build on this host. */
  readonly rest: readonly ImageRecipe[];
  /**
   * The part of `rest` whose programs must be compiled first, with the reason why each was not
   * pulled.
   */
  readonly toCompile: ReadonlyMap<string, string>;
}

/** Time to compile all of Kubernetes, in minutes on one core. */
const CORE_MINUTES = 22;

/**
 * Pulls images, by default those of a cluster. Pulls nothing if all of their programs are already
 * compiled on this host.
 */
export async function findClusterImages(
  options: PullOptions,
  recipes: readonly ImageRecipe[] = IMAGE_RECIPES,
): Promise<ClusterImages> {
  const missing = new Set<string>();
  for (const { name, programs } of recipes) {
    const components = componentsOf(programs);
    if (!components || !await areBuilt(components, options.cache, options.arch)) missing.add(name);
  }
  if (missing.size === 0) return { pulled: [], rest: recipes, toCompile: new Map() };
  const { images, faults } = await pullImages(recipes.map(({ name }) => name), options);
  const rest = recipes.filter(({ name }) => !images.has(name));
  const impossible = rest.find(({ programs }) => !componentsOf(programs))?.name;
  if (impossible !== undefined) {
    throw new Error(
      `Cannot get ${impossible}: ${faults.get(impossible)}; choose a Kubernetes version that can ` +
        `be built from source: ${COMPILED_KUBERNETES.join(", ")}`,
    );
  }
  return {
    pulled: [...images.values()],
    rest,
    toCompile: new Map([...faults].filter(([name]) => missing.has(name))),
  };
}

/** Returns the components of an image, or undefined if its version cannot be compiled. */
export function componentsOf(programs: ImageRecipe["programs"]): Component[] | undefined {
  const found = programs.map(([name]) => COMPONENTS.find((one) => one.name === name));
  return found.every((one) => one !== undefined) ? found : undefined;
}

/** Returns how many minutes it takes to compile the missing images on idle cores. */
export function compilingMinutes(
  { toCompile }: Pick<ClusterImages, "toCompile">,
  cores: number,
): number {
  return Math.max(1, Math.round(CORE_MINUTES * toCompile.size / IMAGE_RECIPES.length / cores));
}

/** Returns the flags that set a mirror for each registry that could not be reached. */
export function mirrorFlags({ toCompile }: Pick<ClusterImages, "toCompile">): string {
  const registries = new Set([...toCompile.keys()].map((name) => name.split("/")[0]));
  return [...registries].map((registry) => `--registry-mirror ${registry}=URL`).join(" ");
}

/** Returns a note that explains why images are compiled and how long that takes. */
export function compilingNote(
  { toCompile }: Pick<ClusterImages, "toCompile">,
  cores: number,
): string {
  const minutes = compilingMinutes({ toCompile }, cores);
  return [
    `${toCompile.size} Kubernetes and add-on images cannot be pulled:`,
    ...[...new Set(toCompile.values())].map((reason) => `  ${reason}`),
    `They will be built from source. This is only needed once and takes about ${minutes} minutes ` +
    `on ${cores} idle cores.`,
    `To pull them instead, set https_proxy, or add ${mirrorFlags({ toCompile })} to ` +
    '"deno task up".',
  ].join("\n");
}

/**
 * Builds the images that were not pulled, after printing the expected duration. Returns all images.
 */
export async function completeClusterImages(
  found: ClusterImages,
  options: {
    readonly lock: Lock;
    readonly cache: string;
    readonly say: (line: string) => void;
  },
): Promise<BuiltImage[]> {
  if (found.rest.length > 0) {
    await setUp(["compile"], options.say);
    await requireCrossTools(options.lock.arch);
  }
  if (found.toCompile.size > 0) options.say(compilingNote(found, navigator.hardwareConcurrency));
  return [...found.pulled, ...await buildImages(found.rest, options)];
}

const kubectlImage = (version: string) => `registry.k8s.io/kubectl:v${version}`;

/** The images that this host pulls for a cluster. */
export const PULLED_IMAGES = [
  ...IMAGE_RECIPES.map(({ name }) => name),
  IMPLICIT_ETCD_IMAGE,
  NEWER_ETCD_IMAGE,
  kubectlImage(KUBERNETES_VERSION),
];

/** Writes the digests that the public registries have for the default images. */
export async function updateDigests(): Promise<void> {
  const table = await lookUpDigests(PULLED_IMAGES, {
    arch: ARCHS.amd64,
    mirrors: {},
    cache: CACHE,
    say: progress(),
  });
  await Deno.writeTextFile(DIGESTS_FILE, JSON.stringify(table, null, 2) + "\n");
  print(DIGESTS_FILE);
}

/**
 * Extracts kubectl from its public image to `path`.
 *
 * @throws {Error} if the image cannot be pulled
 */
export async function pullKubectl(
  path: string,
  options: PullOptions,
  version = KUBERNETES_VERSION,
): Promise<void> {
  const name = kubectlImage(version);
  const { images, faults } = await pullImages([name], options);
  const image = images.get(name);
  if (!image) throw new Error(faults.get(name));
  const { layers } = await image.layout.manifest(image.manifest);
  const work = await Deno.makeTempDir({ prefix: "kubectl-" });
  try {
    for (const { digest } of layers.toReversed()) {
      const layer = image.layout.path(digest);
      const file = (await run("tar", ["-tf", layer])).split("\n")
        .find((entry) => /(^|\/)kubectl$/.test(entry));
      if (file === undefined) continue;
      await run("tar", ["-xf", layer, "-C", work, file]);
      return await installProgram(join(work, file), path);
    }
  } finally {
    await Deno.remove(work, { recursive: true });
  }
  throw new Error(`Cannot find kubectl in ${name}`);
}

/** Replaces a program atomically, because the old one may be running. */
export async function installProgram(from: string, to: string): Promise<void> {
  const temporary = `${to}.${crypto.randomUUID()}.tmp`;
  await Deno.copyFile(from, temporary);
  await Deno.chmod(temporary, 0o755);
  await Deno.rename(temporary, to);
}

/** Directory of the local registry. */
export const REGISTRY = join(CACHE, "registry");

/**
 * Returns the images with one of `parts` in their names. Default: all images of this release's
 * clusters. They are pulled from public registries if possible, otherwise built.
 *
 * @throws {TypeError} if no name matches
 */
export async function images(lock: Lock, parts: readonly string[] = []): Promise<BuiltImage[]> {
  const options = { lock, cache: CACHE, say: progress() };
  const found = await findClusterImages(
    { ...options, arch: lock.arch, mirrors: {} },
    chooseRecipes(parts),
  );
  return await completeClusterImages(found, options);
}

/** Like `images`. For several architectures, it creates indexes in the layout `directory`. */
export async function imagesFor(
  archs: readonly Arch[],
  parts: readonly string[],
  directory: string,
): Promise<BuiltImage[]> {
  const all: BuiltImage[] = [];
  for (const arch of archs) all.push(...await images(await readLock(arch), parts));
  if (archs.length === 1) return all;
  const combined: BuiltImage[] = [];
  for (const [name, each] of Map.groupBy(all, ({ name }) => name)) {
    combined.push(await combineImages(name, each, directory));
  }
  return combined;
}

/** Starts the local registry and updates its images. `--stop` stops it. */
export async function registry(args: string[]): Promise<void> {
  const { values, positionals } = parseOptions({
    args,
    allowPositionals: true,
    options: { stop: { type: "boolean" }, arch: { type: "string", default: HOST_ARCH.name } },
  });
  if (values.stop) {
    print(await stopRegistry(REGISTRY) ? "the registry is stopping" : "no registry is running");
    return;
  }
  const lock = await readLock(findArch(values.arch));
  const { registry: { endpoint }, images: built } = await serveImages(lock, positionals);
  print(imageTable(built));
  print(`${endpoint} (CA certificate: ${join(REGISTRY, "ca.crt")})`);
}

/** Serves images from a local registry, selected like in `images`. */
export async function serveImages(
  lock: Lock,
  parts: readonly string[] = [],
  directory = REGISTRY,
): Promise<{ registry: LocalRegistry; images: BuiltImage[] }> {
  const built = await images(lock, parts);
  return { registry: await serveBuilt(built, progress(), directory), images: built };
}

/** Starts a local registry that serves these images. */
export async function serveBuilt(
  built: readonly BuiltImage[],
  say: (line: string) => void,
  directory = REGISTRY,
): Promise<LocalRegistry> {
  const registry = await localRegistry(directory);
  await storeImages(directory, built, say);
  return registry;
}

/** Copies images to another registry or to an archive, for one or several architectures. */
export async function mirror(args: string[]): Promise<void> {
  const { values, positionals } = parseOptions({
    args,
    allowPositionals: true,
    options: {
      to: { type: "string" },
      ca: { type: "string" },
      archive: { type: "string" },
      arch: { type: "string", multiple: true, default: [HOST_ARCH.name] },
    },
  });
  if (!values.to === !values.archive) {
    throw new TypeError("Cannot mirror images: pass either --to URL or --archive FILE");
  }
  const endpoint = values.to && registryUrl(values.to);
  const work = await Deno.makeTempDir({ prefix: "mirror-" });
  await using _ = { [Symbol.asyncDispose]: () => Deno.remove(work, { recursive: true }) };
  const built = await imagesFor(parseArchs(values.arch), positionals, work);
  if (values.archive) {
    await writeArchive(built, resolve(values.archive));
    print(values.archive);
  }
  if (endpoint) {
    using client = await openRegistry(endpoint, values.ca);
    await fillRegistry(client, built, progress());
    print(imageTable(built));
  }
}
