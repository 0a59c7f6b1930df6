/** A registry with the images of Kubernetes, and kubectl. */
import { join } from "node:path";
import { messageOf } from "$lib/text/mod.ts";
import { areBuilt, buildComponents } from "../../mkimage/components/build.ts";
import { chooseComponents } from "../../mkimage/components/catalog.ts";
import { readLock } from "../../mkimage/lock.ts";
import type { Lock } from "../../mkimage/packages.ts";
import { buildImages, type BuiltImage } from "../../mkimage/oci/build.ts";
import { chooseRecipes } from "../../mkimage/oci/recipes.ts";
import { CACHE } from "../../mkimage/paths.ts";
import {
  completeClusterImages,
  findClusterImages,
  pullKubectl,
  REGISTRY,
  serveBuilt,
} from "../../mkimage/registry/cluster_images.ts";
import { diskTemplate } from "../../mkimage/registry/disk_template.ts";
import { pullImages } from "../../mkimage/registry/pull.ts";
import { type LocalRegistry, stopRegistry } from "../../mkimage/registry/server.ts";
import { requireTools } from "../../mkimage/tools.ts";

/** The registry that a machine pulls from, and kubectl for its users. */
export interface ServedImages extends AsyncDisposable {
  readonly registry: LocalRegistry;
  readonly images: readonly BuiltImage[];
  /** Path of kubectl. */
  readonly kubectl: string;
  /**
   * Returns a disk with the unpacked images of a cluster, or undefined if this host cannot create
   * it.
   */
  diskTemplate(): Promise<string | undefined>;
}

/** Returns why this host cannot provide the images of a cluster, or undefined if it can. */
export async function imagesSkipReason(): Promise<string | undefined> {
  try {
    await requireTools(["apt-get", "dpkg-deb", "gcc", "pkg-config"]);
    return undefined;
  } catch (error) {
    return messageOf(error);
  }
}

/**
 * Serves images until it is disposed: those that every cluster needs, those with one of the `more`
 * strings in their names, and the `built` images of this project. `alias` gives an image further
 * names.
 *
 * Official images are pulled, and images that no registry has are compiled. The registry is a
 * separate process that shares the data directory of the local development registry, so images are
 * stored only once.
 */
export async function serveClusterImages(
  directory: string,
  more: readonly string[] = [],
  built: readonly BuiltImage[] = [],
  alias: (name: string) => string | readonly string[] = (name) => name,
): Promise<ServedImages> {
  const data = join(REGISTRY, "data");
  await Deno.mkdir(data, { recursive: true, mode: 0o700 });
  await Deno.mkdir(directory, { recursive: true, mode: 0o700 });
  await Deno.symlink(data, join(directory, "data"));
  const options = {
    lock: await readLock(),
    cache: CACHE,
    mirrors: {},
    say,
  };
  const images = [
    ...await completeClusterImages(await findClusterImages(options), options),
    ...more.length > 0 ? await otherImages(more, options) : [],
    ...built,
  ];
  const renamed = images.flatMap((image) =>
    [alias(image.name)].flat().filter((name) => name !== image.name)
      .map((name) => ({ ...image, name }))
  );
  const registry = await serveBuilt([...images, ...renamed], say, directory);
  return {
    registry,
    images,
    kubectl: await kubectl(options),
    diskTemplate: () => diskTemplate({ ...options, registry, images }),
    [Symbol.asyncDispose]: async () => void await stopRegistry(directory),
  };
}

type Options = Parameters<typeof findClusterImages>[0] & { readonly lock: Lock };

async function otherImages(parts: readonly string[], options: Options): Promise<BuiltImage[]> {
  const recipes = chooseRecipes(parts);
  const { images } = await pullImages(recipes.map(({ name }) => name), options);
  const rest = recipes.filter(({ name }) => !images.has(name));
  return [...images.values(), ...rest.length > 0 ? await buildImages(rest, options) : []];
}

/** Returns the path of kubectl. Compiles it if it is not in the cache and cannot be pulled. */
async function kubectl(options: Options): Promise<string> {
  const components = chooseComponents(["kubectl"]);
  const pulled = join(CACHE, "kubectl");
  if (!await areBuilt(components, CACHE)) {
    if (await pullKubectl(pulled, options).then(() => true, () => false)) return pulled;
  }
  const [component] = await buildComponents(components, CACHE, say);
  return component!.programs[0]!.path;
}

/** Prints a progress line to standard error. */
export function say(line: string): void {
  Deno.stderr.writeSync(new TextEncoder().encode(`${line}\n`));
}
