import { minorVersion } from "$lib/version/kubernetes.ts";
import { buildInfo, imagePrefix } from "$lib/version/mod.ts";
import { KUBERNETES_RELEASES } from "../kubernetes/releases.ts";

/** Version of Kubernetes in new configurations. */
export const KUBERNETES_VERSION: string = KUBERNETES_RELEASES.at(-1)!.version;
/**
 * Version of Kubernetes in configurations that name none.
 * Changing it would change the Kubernetes of their clusters at the next upgrade of a node.
 */
export const IMPLICIT_KUBERNETES = "1.35.4";
/** The default of a Kubernetes image, for the reference. */
export const IMPLICIT_IMAGE =
  `the lowest version of the other Kubernetes images, or ${IMPLICIT_KUBERNETES}`;
/** Minor releases of Kubernetes that this release supports. */
export const SUPPORTED_KUBERNETES: readonly string[] = KUBERNETES_RELEASES
  .map(({ version }) => minorVersion(version));
/** Version of etcd in new configurations. Its image must be published (kubernetes/k8s.io#9771). */
export const ETCD_VERSION = "3.6.17";
/**
 * Version of etcd in configurations that name no image. Talos writes such files.
 * Changing it would change the etcd of their clusters at the next upgrade of a node.
 */
export const IMPLICIT_ETCD = "3.6.14";
export const IMPLICIT_ETCD_IMAGE = `registry.k8s.io/etcd:${IMPLICIT_ETCD}-0`;
/** The next minor version of etcd, which Talos 1.14 runs. A configuration has to name its image. */
export const NEWER_ETCD = "3.7.1";
export const NEWER_ETCD_IMAGE = `registry.k8s.io/etcd:${NEWER_ETCD}-0`;
/** Default version of CoreDNS. */
export const COREDNS_VERSION = "1.14.7";

/** Version of flannel, the default pod network. */
export const FLANNEL_VERSION = "0.28.11";
/** Version of kube-network-policies, which enforces NetworkPolicies with flannel. */
export const NETWORK_POLICIES_VERSION = "0.8.0";
/** Version of the pause container, which holds the namespaces of a pod. */
export const PAUSE_VERSION = "3.10.1";

export interface KubernetesImages {
  readonly kubelet: string;
  readonly apiServer: string;
  readonly controllerManager: string;
  readonly scheduler: string;
  readonly proxy: string;
}

export function kubernetesImages(version: string): KubernetesImages {
  const tag = `v${version.replace(/^v/, "")}`;
  return {
    kubelet: `${imagePrefix()}/kubelet:${tag}`,
    apiServer: `registry.k8s.io/kube-apiserver:${tag}`,
    controllerManager: `registry.k8s.io/kube-controller-manager:${tag}`,
    scheduler: `registry.k8s.io/kube-scheduler:${tag}`,
    proxy: `registry.k8s.io/kube-proxy:${tag}`,
  };
}

/**
 * The images of a new cluster. `configuredImages()` and `configuredEtcd()` have those of a node.
 */
export const IMAGES = {
  ...kubernetesImages(KUBERNETES_VERSION),
  /**
   * The installer of the running release. The tag of a build can differ from the version in the
   * sources.
   */
  installer: `${imagePrefix()}/installer:${buildInfo().tag}`,
  etcd: `registry.k8s.io/etcd:${ETCD_VERSION}-0`,
  coreDns: `registry.k8s.io/coredns/coredns:v${COREDNS_VERSION}`,
  flannel: `ghcr.io/flannel-io/flannel:v${FLANNEL_VERSION}`,
  networkPolicies: `registry.k8s.io/networking/kube-network-policies:v${NETWORK_POLICIES_VERSION}`,
  pause: `registry.k8s.io/pause:${PAUSE_VERSION}`,
} as const;

/**
 * Returns all images that a cluster with this Kubernetes version pulls, in the order of `talosctl
 * images`.
 */
export function imageList(kubernetesVersion: string = KUBERNETES_VERSION): string[] {
  const { apiServer, controllerManager, scheduler, proxy, kubelet } = kubernetesImages(
    kubernetesVersion,
  );
  return [
    ...[IMAGES.flannel, IMAGES.coreDns, IMAGES.etcd],
    ...[apiServer, controllerManager, scheduler, proxy, kubelet],
    ...[IMAGES.installer, IMAGES.pause, IMAGES.networkPolicies],
  ];
}

/**
 * Returns why a new configuration cannot have this version of Kubernetes, or undefined if it can.
 */
export function kubernetesVersionFault(text: string): string | undefined {
  // Not parseKubernetesRelease(), since there are also images of versions such as 1.35.0-rc.1.
  const minor = /^v?(\d+\.\d+)\.\d+(?:-[\w.-]+)?$/.exec(text)?.[1];
  if (minor === undefined) return `expected a version such as ${KUBERNETES_VERSION}`;
  if (SUPPORTED_KUBERNETES.includes(minor)) return undefined;
  return `this release supports Kubernetes ${SUPPORTED_KUBERNETES.join(", ")}`;
}
