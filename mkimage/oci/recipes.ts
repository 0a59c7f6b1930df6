import {
  IMAGES,
  IMPLICIT_ETCD_IMAGE,
  KUBERNETES_VERSION,
  kubernetesImages,
  NEWER_ETCD_IMAGE,
} from "$lib/config/mod.ts";
import {
  COMPILED_KUBERNETES,
  IMPLICIT_ETCD_COMPONENT,
  kubernetesComponent,
  NEWER_ETCD_COMPONENT,
} from "../components/catalog.ts";
import {
  CP,
  type DebianProgram,
  IPTABLES,
  NFT,
  SHELL,
  VOLUME_PROGRAMS,
} from "../debian_programs.ts";
import { PROTOCOLS } from "../rootfs.ts";
import type { ImageSettings } from "./image.ts";

export interface ImageRecipe extends ImageSettings {
  /** Public name of the image. */
  readonly name: string;
  /** Paths in the image, by component and program. */
  readonly programs: readonly (readonly [component: string, program: string, path: string])[];
  readonly debian?: readonly DebianProgram[];
  /** Text files in `/etc`, by name. */
  readonly etc?: Readonly<Record<string, string>>;
  /** Whether the image contains the certificates of public CAs. */
  readonly certificates?: boolean;
}

/** Files in /etc that nft reads. */
const NFT_ETC = { protocols: PROTOCOLS } as const;

/** The transports of mount.nfs, in the format of netconfig(5). */
const NETCONFIG = [
  "udp tpi_clts v inet udp - -",
  "tcp tpi_cots_ord v inet tcp - -",
  "udp6 tpi_clts v inet6 udp - -",
  "tcp6 tpi_cots_ord v inet6 tcp - -",
  "",
].join("\n");

/**
 * Returns the images of a Kubernetes release. Each contains one program at the same path as in the
 * public image.
 */
function kubernetesRecipes(version: string): ImageRecipe[] {
  const images = kubernetesImages(version);
  const recipe = (name: string, program: string, more: Partial<ImageRecipe> = {}): ImageRecipe => {
    const path = `/usr/local/bin/${program}`;
    const component = kubernetesComponent(program, version);
    return { name, programs: [[component, program, path]], entrypoint: [path], ...more };
  };
  return [
    recipe(images.apiServer, "kube-apiserver"),
    recipe(images.controllerManager, "kube-controller-manager"),
    recipe(images.scheduler, "kube-scheduler"),
    recipe(images.proxy, "kube-proxy", { debian: [NFT], etc: NFT_ETC }),
    recipe(images.kubelet, "kubelet", {
      debian: VOLUME_PROGRAMS,
      // mount.nfs needs both.
      etc: { netconfig: NETCONFIG, protocols: PROTOCOLS },
      certificates: true,
    }),
  ];
}

function etcdRecipe(name: string, component: string): ImageRecipe {
  return {
    name,
    programs: [
      [component, "server", "/usr/local/bin/etcd"],
      [component, "etcdctl", "/usr/local/bin/etcdctl"],
      [component, "etcdutl", "/usr/local/bin/etcdutl"],
    ],
    entrypoint: ["/usr/local/bin/etcd"],
  };
}

/** The images of a cluster that are the same with each version of Kubernetes. */
const COMMON_RECIPES: readonly ImageRecipe[] = [
  etcdRecipe(IMAGES.etcd, "etcd"),
  {
    name: IMAGES.coreDns,
    programs: [["coredns", "coredns", "/coredns"]],
    entrypoint: ["/coredns"],
    user: "65532:65532",
    certificates: true,
  },
  {
    name: IMAGES.flannel,
    programs: [["flannel", "flannel", "/opt/bin/flanneld"]],
    debian: [NFT, IPTABLES, CP, ...SHELL],
    etc: NFT_ETC,
    entrypoint: ["/opt/bin/flanneld"],
  },
  {
    name: IMAGES.networkPolicies,
    programs: [["kube-network-policies", "cmd", "/bin/netpol"]],
    entrypoint: ["/bin/netpol"],
  },
  {
    name: IMAGES.pause,
    programs: [["pause", "pause", "/pause"]],
    entrypoint: ["/pause"],
    user: "65535:65535",
  },
];

/**
 * Returns the images of a cluster under their public names, except the installer. They include
 * additional programs that Kubernetes needs: nft for packet filter rules, programs for volumes in
 * the kubelet's image, and cp for pods that install files on the node.
 */
export function clusterRecipes(version: string): ImageRecipe[] {
  return [...kubernetesRecipes(version), ...COMMON_RECIPES];
}

/** The images of a cluster with the default version of Kubernetes. */
export const IMAGE_RECIPES: readonly ImageRecipe[] = clusterRecipes(KUBERNETES_VERSION);

/** Programs for test pods. The tag is in `test/images/agnhost/VERSION` of Kubernetes. */
const AGNHOST_IMAGE = "registry.k8s.io/e2e-test-images/agnhost:2.66.1";

/** The pods of Kubernetes' conformance tests ask for this tag. */
export const TEST_PAUSE_IMAGE = "registry.k8s.io/pause:3.10.2";

/** Images that a default cluster does not need. */
const MORE_RECIPES: readonly ImageRecipe[] = [
  ...COMPILED_KUBERNETES.filter((one) => one !== KUBERNETES_VERSION).flatMap(kubernetesRecipes),
  etcdRecipe(IMPLICIT_ETCD_IMAGE, IMPLICIT_ETCD_COMPONENT),
  etcdRecipe(NEWER_ETCD_IMAGE, NEWER_ETCD_COMPONENT),
  {
    name: AGNHOST_IMAGE,
    programs: [["agnhost", "agnhost", "/agnhost"]],
    entrypoint: ["/agnhost"],
  },
  { ...COMMON_RECIPES.find(({ name }) => name === IMAGES.pause)!, name: TEST_PAUSE_IMAGE },
];

/**
 * Returns the recipes with one of `parts` in their name. Default: all images of this release's
 * clusters.
 *
 * @throws {TypeError} if no name matches
 */
export function chooseRecipes(parts: readonly string[]): readonly ImageRecipe[] {
  if (parts.length === 0) return IMAGE_RECIPES;
  const all = [...IMAGE_RECIPES, ...MORE_RECIPES];
  const chosen = all.filter(({ name }) => parts.some((part) => name.includes(part)));
  if (chosen.length > 0) return chosen;
  const known = all.map(({ name }) => name).join(", ");
  throw new TypeError(
    `Cannot build images "${parts.join(" ")}": no image matches; available images are ${known}`,
  );
}
