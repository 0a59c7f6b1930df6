/** Which versions of Kubernetes and etcd a configuration runs. */
import { compareVersions, imageVersion, minorVersion } from "$lib/version/kubernetes.ts";
import {
  ETCD_VERSION,
  IMAGES,
  IMPLICIT_ETCD_IMAGE,
  IMPLICIT_KUBERNETES,
  type KubernetesImages,
  kubernetesImages,
  NEWER_ETCD,
  NEWER_ETCD_IMAGE,
} from "../generate/images.ts";
import type { MachineConfig } from "../schema/document.ts";

/** The images that a configuration names. */
type NamedImages = { readonly [name in keyof KubernetesImages]: string | undefined };

function namedImages({ machine, cluster }: MachineConfig): NamedImages {
  return {
    kubelet: machine.kubelet?.image,
    apiServer: cluster.apiServer?.image,
    controllerManager: cluster.controllerManager?.image,
    scheduler: cluster.scheduler?.image,
    proxy: cluster.proxy?.image,
  };
}

/**
 * Returns the version of the components whose image the configuration does not name: the lowest
 * version of the others. It never depends on the node's release, so that an upgrade of the
 * operating system does not change Kubernetes.
 */
export function configuredKubernetes(config: MachineConfig): string {
  const [lowest] = Object.values(namedImages(config))
    .flatMap((image) => imageVersion(image ?? "") ?? [])
    .sort(compareVersions);
  const isNewer = lowest !== undefined &&
    compareVersions(minorVersion(lowest), minorVersion(IMPLICIT_KUBERNETES)) > 0;
  return isNewer ? lowest : IMPLICIT_KUBERNETES;
}

/** Returns the image of each component of Kubernetes, whether the configuration names it or not. */
export function configuredImages(config: MachineConfig): KubernetesImages {
  const named = Object.entries(namedImages(config)).filter(([, image]) => image);
  return { ...kubernetesImages(configuredKubernetes(config)), ...Object.fromEntries(named) };
}

/** Returns the image of etcd. Like the version of Kubernetes, it never depends on the release. */
export function configuredEtcd(config: MachineConfig): string {
  return config.cluster.etcd?.image || IMPLICIT_ETCD_IMAGE;
}

/** The image for each minor version of etcd that this release supports. */
const ETCD_IMAGES: ReadonlyMap<string, string> = new Map([
  [minorVersion(ETCD_VERSION), IMAGES.etcd],
  [minorVersion(NEWER_ETCD), NEWER_ETCD_IMAGE],
]);

/**
 * Returns the `cluster.etcd.image` for a cluster that runs this etcd version, such as `3.7.1`. Only
 * the minor version matters. Returns undefined if this release doesn't support it.
 */
export function etcdImageFor(version: string): string | undefined {
  return ETCD_IMAGES.get(minorVersion(version));
}

/** Returns the minor version in an etcd image's tag, or undefined if the tag doesn't name one. */
export function etcdMinorVersion(image: string): string | undefined {
  const version = imageVersion(image);
  // Users can tag their own images with unrelated numbers.
  return version?.startsWith("3.") ? minorVersion(version) : undefined;
}

/** Something that only a recent enough etcd can use: a snapshot, a member's data or a cluster. */
export interface EtcdRequirement {
  /** The subject of a sentence, such as "the snapshot". */
  readonly what: string;
  /** Undefined if it isn't known. */
  readonly version: string | undefined;
}

/**
 * Returns why the etcd in `image` is too old, and which line fixes that. Compares only minor
 * versions, and returns undefined if either one is unknown.
 */
export function oldEtcdFault(
  image: string,
  { what, version }: EtcdRequirement,
): string | undefined {
  const configured = etcdMinorVersion(image);
  if (!configured || !version) return undefined;
  const needed = minorVersion(version);
  if (compareVersions(configured, needed) >= 0) return undefined;
  const fault = `${what} requires etcd ${needed}, but the configuration selects ${configured}`;
  const neededImage = etcdImageFor(needed);
  if (!neededImage) return `${fault}, and this release does not support etcd ${needed}`;
  return `${fault}; set "image: ${neededImage}" under cluster.etcd`;
}
