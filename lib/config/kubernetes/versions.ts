/** Which version of Kubernetes a configuration runs. */
import {
  IMPLICIT_KUBERNETES,
  type KubernetesImages,
  kubernetesImages,
} from "../generate/images.ts";
import type { MachineConfig } from "../schema/document.ts";
import { compareVersions, minorVersion } from "./releases.ts";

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

/** Returns the version in an image's tag, such as `1.35.4` of `…/kubelet:v1.35.4-rc.1`. */
export function imageVersion(image: string): string | undefined {
  const [, minor, patch = ".0"] = /:v?(\d+\.\d+)(\.\d+)?(?:[-+_][^@]*)?(?:@.*)?$/.exec(image) ?? [];
  return minor && minor + patch;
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
