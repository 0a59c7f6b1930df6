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
    doc: `${doc}\nEach entry is a subnet or an IP address; prefix it with \`!\` to exclude it. ` +
      "Virtual IPs are never used.",
    ...about,
  });
}

const KEPT = "The node keeps them in sync: removing one here removes it from the Node.";

/** Fields of the `machine` section. */
export const NODE_FIELDS = {
  nodeLabels: optional(map("key", scalar(text)), {
    doc: `Labels for the Kubernetes Node.\n${KEPT} Kubernetes does not allow workers to set ` +
      "certain labels, such as `node-role.kubernetes.io/*`.",
    effect: now(),
  }),
  nodeAnnotations: optional(map("key", scalar(text)), {
    doc: `Annotations for the Kubernetes Node.\n${KEPT}`,
    effect: now(),
  }),
  nodeTaints: optional(map("key", scalar(text)), {
    doc: `Taints for the Kubernetes Node, as \`value:effect\` or \`effect\`.\n${KEPT}`,
    effect: now("kubelet"),
  }),
};

const nodeIp = object("KubeletNodeIPConfig", "How the node IP is chosen.", {
  validSubnets: subnets("The subnets to choose the node IP from, one address per IP family.", {
    effect: now("kubelet", "kube-apiserver"),
  }),
});

/** Fields of `machine.kubelet`. */
export const KUBELET_FIELDS = {
  extraConfig: freeForm({
    doc: "Fields of the kubelet's `KubeletConfiguration`. Mappings are merged with the defaults.",
  }),
  clusterDNS: optional(list(scalar(text)), {
    doc: "The DNS servers that pods use.",
    default: "the tenth address of each service subnet",
  }),
  nodeIP: optional(nodeIp, { doc: "Selects the node IP on machines with several networks." }),
  defaultRuntimeSeccompProfileEnabled: optional(scalar(bool), {
    doc: "Applies the `RuntimeDefault` seccomp profile to pods that do not specify one.",
    default: "true",
  }),
};

const resources = object("ResourcesConfig", "A static pod's resource requests and limits.", {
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
  resources: optional(resources, { doc: "The pod's CPU and memory requests and limits." }),
};

export const admissionPlugin = object("AdmissionPluginConfig", "An admission plugin.", {
  name: optional(scalar(text), { doc: "The plugin name." }),
  configuration: freeForm({ doc: "The plugin's configuration." }),
});

export const cloudProvider = object(
  "ExternalCloudProviderConfig",
  "An external cloud controller manager.",
  {
    enabled: optional(scalar(bool), {
      doc: "Sets `--cloud-provider=external`. New Nodes are tainted until the cloud controller " +
        "manager initializes them.",
      default: "false",
      effect: now("kubelet", "kube-controller-manager"),
    }),
    manifests: optional(list(scalar(text)), {
      doc: "Manifest URLs to apply when `enabled` is true.",
      effect: now(),
    }),
  },
);
