/** Documents for the cluster, its networks, the Node, the kubelet and manifests. */
import { isDeepStrictEqual } from "node:util";
import { shorten } from "../finding.ts";
import { map, mapping, scalar, text, uint16, uint8, word } from "../schema/builder.ts";
import { isControlPlane } from "../schema/document.ts";
import { NODE_FIELDS } from "../schema/kubernetes.ts";
import { DocumentError, type DocumentKind, documentKind, field, required, single } from "./kind.ts";
import { move, movedKind, under } from "./moved.ts";

const PRISM = "machine.features.kubePrism";
const CNI = "cluster.network.cni";
const API_ACCESS = "machine.features.kubernetesTalosAPIAccess";

const prism = movedKind(
  "KubePrismConfig",
  under(PRISM, "port"),
  {},
  (draft) => move(draft, `${PRISM}.enabled`, true),
);

const cluster = movedKind(
  "KubeClusterConfig",
  { clusterName: "cluster.clusterName", endpoint: "cluster.controlPlane.endpoint" },
  {},
  (draft) => {
    // In the files of Talos 1.14, a missing KubePrismConfig means off.
    if (draft.main.cluster?.controlPlane.endpoint) return;
    if (!draft.config.machine?.features?.kubePrism) move(draft, `${PRISM}.enabled`, false);
  },
);

const FLANNEL_BACKEND = { backendType: "vxlan", backendPort: 4789 };

const FLANNEL_FIELDS = under(`${CNI}.flannel`, "extraArgs", "kubeNetworkPoliciesEnabled");

const flannel = movedKind("KubeFlannelCNIConfig", FLANNEL_FIELDS, {
  backendType: single(word),
  backendPort: single(uint16),
}, (draft, document) => {
  for (const [key, only] of Object.entries(FLANNEL_BACKEND)) {
    const given = Reflect.get(document, key);
    if (!given || given === only) continue;
    throw new DocumentError([key], `${shorten(String(given))} is not supported; use ${only}`);
  }
  move(draft, `${CNI}.name`, "flannel");
});

const network = movedKind(
  "KubeNetworkConfig",
  under("cluster.network", "dnsDomain", "podSubnets", "serviceSubnets"),
  { nodeCIDRMaskSizeIPv4: single(uint8), nodeCIDRMaskSizeIPv6: single(uint8) },
  (draft, document) => {
    // The file of a worker has no KubeFlannelCNIConfig in any cluster.
    if (!isControlPlane(draft.config)) return;
    for (const family of [4, 6] as const) {
      const key = `nodeCIDRMaskSizeIPv${family}` as const;
      const flag = `cluster.controllerManager.extraArgs.node-cidr-mask-size-ipv${family}`;
      if (document[key]) move(draft, flag, String(document[key]), key);
    }
    // As in Talos, flannel is the default only of `cluster.network`.
    if (draft.main.cluster?.network || draft.config.cluster?.network?.cni) return;
    move(draft, `${CNI}.name`, "none");
  },
);

/** The label and the taint that the model gives each control plane, and that a document lists. */
const ROLE = "node-role.kubernetes.io/control-plane";

const node = movedKind(
  "KubeNodeConfig",
  {
    ...under("machine.kubelet", "nodeIP", "registerWithFQDN"),
    annotations: "machine.nodeAnnotations",
  },
  { labels: NODE_FIELDS.nodeLabels, taints: NODE_FIELDS.nodeTaints },
  (draft, { labels: { ...labels } = {}, taints: { ...taints } = {} }) => {
    if (isControlPlane(draft.config)) {
      const { cluster } = draft.main;
      const allows = cluster?.allowSchedulingOnControlPlanes ?? cluster?.allowSchedulingOnMasters;
      if (taints[ROLE] === undefined) {
        if (allows === undefined) move(draft, "cluster.allowSchedulingOnControlPlanes", true);
      } else if (allows) {
        const what =
          "conflicts with cluster.allowSchedulingOnControlPlanes: true; remove one of them";
        throw new DocumentError(["taints", ROLE], what);
      }
      if (taints[ROLE] === "NoSchedule") Reflect.deleteProperty(taints, ROLE);
      if (labels[ROLE] === "") Reflect.deleteProperty(labels, ROLE);
    }
    move(draft, "machine.nodeLabels", labels, "labels");
    move(draft, "machine.nodeTaints", taints, "taints");
  },
);

const kubelet = movedKind("KubeletConfig", {
  ...under("machine.kubelet", "image", "extraArgs", "clusterDNS"),
  ...under("machine.kubelet", "defaultRuntimeSeccompProfileEnabled"),
  config: "machine.kubelet.extraConfig",
});

const apiAccess = movedKind(
  "KubeTalosAPIAccessConfig",
  under(API_ACCESS, "allowedRoles", "allowedKubernetesNamespaces"),
  {},
  (draft) => move(draft, `${API_ACCESS}.enabled`, true),
);

const staticPod = documentKind(
  "KubeStaticPodConfig",
  { name: single(text), pod: single(mapping) },
  (draft, { pod }) => void draft.add(["machine", "pods"], required(pod, "pod"), "pod"),
);

const inlineManifest = documentKind(
  "KubeInlineManifestConfig",
  { name: single(text), manifest: single(text) },
  (draft, { name, manifest }) => {
    draft.add(["cluster", "inlineManifests"], { name, contents: required(manifest, "manifest") });
  },
);

const externalManifest = documentKind(
  "KubeExternalManifestConfig",
  { name: single(text), url: single(text), headers: field(map("header", scalar(text))) },
  (draft, { url, headers = {} }) => {
    const { extraManifests = [], extraManifestHeaders: shared } = draft.config.cluster ?? {};
    // Otherwise one server would get the token for another.
    if ((extraManifests.length > 0 || shared) && !isDeepStrictEqual(headers, shared ?? {})) {
      const what = "all manifests must use the same headers; use a KubeInlineManifestConfig for " +
        "any manifest that needs different ones";
      throw new DocumentError(["headers"], what);
    }
    draft.add(["cluster", "extraManifests"], required(url, "url"), "url");
    move(draft, "cluster.extraManifestHeaders", headers, "headers");
  },
);

/** The kinds of this file. `cluster` and `network` look for the kind before them. */
export const KUBERNETES_KINDS: readonly DocumentKind[] = [
  ...[prism, cluster, flannel, network, node, kubelet],
  ...[apiAccess, staticPod, inlineManifest, externalManifest],
];
