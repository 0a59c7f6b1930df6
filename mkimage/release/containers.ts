/** The container images of a release. Each has one name for all architectures. */
import { join } from "node:path";
import type { Arch } from "$lib/arch/mod.ts";
import { IMPLICIT_ETCD_IMAGE, KUBERNETES_VERSION, NEWER_ETCD_IMAGE } from "$lib/config/mod.ts";
import { KUBERNETES_ARCHIVE } from "$lib/release/mod.ts";
import { buildControllerManager, controllerManagerYaml } from "../assets/controller_manager.ts";
import { packInstaller, PREVIOUS_KEY_INSTALLER } from "../assets/installer.ts";
import { readRelease } from "../assets/release.ts";
import { COMPILED_KUBERNETES } from "../components/catalog.ts";
import { readLock } from "../lock.ts";
import { type BuiltImage, writeArchive } from "../oci/build.ts";
import { splitImageName } from "../oci/image.ts";
import { combineImages } from "../oci/platforms.ts";
import { CACHE } from "../paths.ts";
import { fillRegistry, type RegistryClient } from "../registry/client.ts";
import { imagesFor } from "../registry/cluster_images.ts";
import type { ReleaseBuild } from "./build.ts";
import { builtImage } from "./nodes.ts";

const quiet = () => {};

/** Builds the installers and the controller manager, and writes each to an archive. */
export async function releaseContainers(build: ReleaseBuild): Promise<BuiltImage[]> {
  const { assets, stamp, previousKey } = build;
  const built: BuiltImage[] = [];
  const installer = (previousKey?: string) => async (arch: Arch, output: string) => {
    const release = await readRelease({ image: builtImage(build, arch), cache: CACHE, say: quiet });
    const keys = { privateKey: build.key, previousKey };
    return await packInstaller(release, { ...keys, output, extraArguments: [], say: quiet });
  };
  if (assets.has("installer")) {
    built.push(await archived(build, "installer", installer()));
    if (previousKey) {
      built.push(await archived(build, PREVIOUS_KEY_INSTALLER, installer(previousKey)));
    }
  }
  if (assets.has("controller-manager")) {
    const manager = await archived(build, "controller-manager", async (arch, output) => {
      const lock = await readLock(arch);
      return await buildControllerManager({ lock, cache: CACHE, stamp, output, say: quiet });
    });
    const manifests = controllerManagerYaml(
      `${manager.name}@${manager.manifest.digest}`,
      `${stamp.imagePrefix}/installer`,
    );
    await Deno.writeTextFile(join(build.output, "controller-manager.yaml"), manifests);
    built.push(manager);
  }
  return built;
}

async function archived(
  { archs, stamp, output, work, say }: ReleaseBuild,
  repository: string,
  make: (arch: Arch, layout: string) => Promise<BuiltImage>,
): Promise<BuiltImage> {
  const file = `${repository}.oci.tar`;
  say(`building ${file}`);
  const each: BuiltImage[] = [];
  for (const arch of archs) each.push(await make(arch, join(work, `${repository}-${arch.name}`)));
  const name = `${stamp.imagePrefix}/${repository}:${stamp.tag}`;
  const image = await combineImages(name, each, join(work, repository));
  await writeArchive([image], join(output, file));
  return image;
}

/** Pulls or compiles the images of Kubernetes, and writes their archives. Returns the kubelets. */
export async function releaseKubernetes(build: ReleaseBuild): Promise<BuiltImage[]> {
  const { archs, assets, stamp, output, work, say } = build;
  const built: BuiltImage[] = [];
  for (const version of COMPILED_KUBERNETES) {
    const isComplete = assets.has("kubernetes") && version === KUBERNETES_VERSION;
    if (!isComplete && !assets.has("kubelet")) continue;
    const [found] = await imagesFor(archs, [`/kubelet:v${version}`], join(work, "kubelet"));
    const image = { ...found!, name: `${stamp.imagePrefix}/kubelet:v${version}` };
    await writeArchive([image], join(output, `kubelet-v${version}.oci.tar`));
    built.push(image);
    if (!isComplete) continue;
    say(`building ${KUBERNETES_ARCHIVE}`);
    const all = await imagesFor(archs, [], join(work, "kubernetes"));
    const others = all.filter(({ name }) => name !== found!.name);
    // An existing cluster needs its etcd when it gets a new control plane, or restores a backup.
    const etcdNames = [IMPLICIT_ETCD_IMAGE, NEWER_ETCD_IMAGE];
    const otherEtcd = await imagesFor(archs, etcdNames, join(work, "etcd"));
    await writeArchive([image, ...others, ...otherEtcd], join(output, KUBERNETES_ARCHIVE));
  }
  return built;
}

/** Returns a build whose programs pull these kubelets by their digests. */
export function withKubelets(build: ReleaseBuild, images: readonly BuiltImage[]): ReleaseBuild {
  const kubelets = Object.fromEntries(
    images.map(({ name, manifest }) => [splitImageName(name).tag, manifest.digest]),
  );
  return { ...build, stamp: { ...build.stamp, kubelets } };
}

export interface ReleaseImages {
  /** Tagged with the release's version. These tags never move. */
  readonly built: readonly BuiltImage[];
  /** Tagged with a Kubernetes version. Releases share these tags, so each release moves them. */
  readonly kubelets: readonly BuiltImage[];
}

/** Nodes pull a kubelet by its digest, and many registries delete images that have no tag. */
function withPermanentTag(image: BuiltImage): BuiltImage {
  const hash = image.manifest.digest.replace("sha256:", "");
  return { ...image, name: `${image.name}-${hash.slice(0, 12)}` };
}

/** Pushes a release. @throws {Error} before it pushes anything, if the release's tag is taken */
export async function pushRelease(
  client: RegistryClient,
  { built, kubelets }: ReleaseImages,
  say: (line: string) => void,
): Promise<void> {
  const digestOf = (name: string) => {
    const { repository, tag } = splitImageName(name);
    return client.digestOf(repository, tag);
  };
  for (const { name, manifest: { digest } } of built) {
    if ((await digestOf(name) ?? digest) === digest) continue;
    throw new Error(
      `Cannot push ${name}: the registry already has a different image with this ` +
        "tag; use a new --tag",
    );
  }
  // The kubelets come first, because a node needs its kubelet as soon as it can be installed.
  await fillRegistry(client, [...kubelets.map(withPermanentTag), ...kubelets, ...built], say);
  for (const { name, manifest: { digest } } of built) {
    if (await digestOf(name) === digest) continue;
    throw new Error(
      `Cannot push ${name}: the registry does not serve it with the expected digest ${digest}`,
    );
  }
}
