/** Fields of Talos 1.x for the Node, the kubelet and the pods of the control plane. */
import {
  type About,
  anyValue,
  bool,
  type Field,
  list,
  type ListNode,
  map,
  type MapNode,
  now,
  object,
  optional,
  scalar,
  type ScalarNode,
  text,
} from "./builder.ts";

/** Returns a field whose content is in the format of another program. */
export function freeForm(about: About): Field<MapNode<ScalarNode>, false> {
  return optional(map("key", scalar(anyValue)), about);
}

/** Returns a field that selects addresses of the machine. */
export function subnets(
  doc: string,
  about: Partial<About> = {},
): Field<ListNode<ScalarNode<string>>, false> {
  return optional(list(scalar(text)), {
    doc: `${doc}\nEach is a network or an address; \`!\` before it excludes it. ` +
      "A shared address is never used.",
    ...about,
  });
}

const KEPT = "The node keeps them, and removes those that you remove here.";

/** Fields of the `machine` section. */
export const NODE_FIELDS = {
  nodeLabels: optional(map("key", scalar(text)), {
    doc: `Labels of the Kubernetes Node.\n${KEPT} ` +
      "Kubernetes does not let a worker set some, such as `node-role.kubernetes.io/*`.",
    effect: now(),
  }),
  nodeAnnotations: optional(map("key", scalar(text)), {
    doc: `Annotations of the Kubernetes Node.\n${KEPT}`,
    effect: now(),
  }),
  nodeTaints: optional(map("key", scalar(text)), {
    doc: `Taints of the Kubernetes Node, as \`value:effect\` or \`effect\`.\n${KEPT}`,
    effect: now("kubelet"),
  }),
};

const nodeIp = object("KubeletNodeIPConfig", "The address of the Node.", {
  validSubnets: subnets("The networks from which it is chosen, one address for each IP family.", {
    effect: now("kubelet", "kube-apiserver"),
  }),
});

/** Fields of `machine.kubelet`. */
export const KUBELET_FIELDS = {
  extraConfig: freeForm({
    doc: "Fields of the kubelet's `KubeletConfiguration`. Mappings are merged with the defaults.",
  }),
  clusterDNS: optional(list(scalar(text)), {
    doc: "The name servers of pods.",
    default: "the tenth address of each service subnet",
  }),
  nodeIP: optional(nodeIp, { doc: "The address of the Node, for machines with several networks." }),
  defaultRuntimeSeccompProfileEnabled: optional(scalar(bool), {
    doc: "Gives pods without a seccomp profile the profile `RuntimeDefault`.",
    default: "true",
  }),
};

const resources = object("ResourcesConfig", "The resources of a static pod.", {
  requests: optional(map("resource", scalar(text)), { doc: "Requests, such as `cpu: 500m`." }),
  limits: optional(map("resource", scalar(text)), { doc: "Limits, such as `memory: 2Gi`." }),
});

/** Fields of each static pod. */
export const POD_FIELDS = {
  env: optional(map("name", scalar(text)), {
    doc: "Environment variables.",
    secret: true,
    restorable: true,
  }),
  resources: optional(resources, { doc: "The CPU and memory of the pod." }),
};

export const admissionPlugin = object("AdmissionPluginConfig", "An admission plugin.", {
  name: optional(scalar(text), { doc: "The name of the plugin." }),
  configuration: freeForm({ doc: "Its configuration." }),
});

export const cloudProvider = object("ExternalCloudProviderConfig", "A cloud controller manager.", {
  enabled: optional(scalar(bool), {
    doc: "Sets `--cloud-provider=external`. New Nodes are tainted until it has initialized them.",
    default: "false",
    effect: now("kubelet", "kube-controller-manager"),
  }),
  manifests: optional(list(scalar(text)), {
    doc: "The URLs of its manifests. They are applied if it is enabled.",
    effect: now(),
  }),
});
