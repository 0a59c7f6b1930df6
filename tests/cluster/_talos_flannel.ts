/**
 * A flannel installation that makes the same assumptions as the one in a Talos cluster: the node
 * provides the plugin, the CNI configuration has version 1.0.0, and KubePrism is on port 7445.
 */
import { IMAGES } from "$lib/config/mod.ts";

const NAMESPACE = "kube-system";
const LABELS = { "k8s-app": "flannel" };
const RBAC = "rbac.authorization.k8s.io";

const FILES = {
  "cni.json": JSON.stringify({
    cniVersion: "1.0.0",
    name: "cbr0",
    plugins: [
      { type: "flannel", delegate: { isDefaultGateway: true, hairpinMode: true } },
      { type: "portmap", capabilities: { portMappings: true } },
    ],
  }),
  "net-conf.json": JSON.stringify({
    Network: "10.244.0.0/16",
    Backend: { Type: "vxlan", Port: 4789 },
    // Talos uses iptables, but the flannel image that tests build has no iptables extensions.
    EnableNFTables: true,
  }),
};

const FILES_MOUNT = { name: "files", mountPath: "/etc/kube-flannel" };

const POD = {
  hostNetwork: true,
  serviceAccountName: "flannel",
  tolerations: [{ operator: "Exists" }],
  initContainers: [{
    name: "copy",
    image: IMAGES.flannel,
    command: ["cp", "/etc/kube-flannel/cni.json", "/host/10-flannel.conflist"],
    volumeMounts: [FILES_MOUNT, { name: "cni", mountPath: "/host" }],
  }],
  containers: [{
    name: "kube-flannel",
    image: IMAGES.flannel,
    args: ["--kube-subnet-mgr", "--ip-masq"],
    env: [
      { name: "POD_NAME", valueFrom: { fieldRef: { fieldPath: "metadata.name" } } },
      { name: "POD_NAMESPACE", value: NAMESPACE },
      { name: "KUBERNETES_SERVICE_HOST", value: "127.0.0.1" },
      { name: "KUBERNETES_SERVICE_PORT", value: "7445" },
    ],
    securityContext: { capabilities: { add: ["NET_ADMIN", "NET_RAW"] } },
    volumeMounts: [FILES_MOUNT, { name: "run", mountPath: "/run/flannel" }],
  }],
  volumes: [
    { name: "files", configMap: { name: "flannel" } },
    { name: "cni", hostPath: { path: "/etc/cni/net.d" } },
    { name: "run", hostPath: { path: "/run/flannel" } },
  ],
};

const metadata = { name: "flannel", namespace: NAMESPACE };

/** The objects as one manifest. */
export const TALOS_FLANNEL = [
  { apiVersion: "v1", kind: "ServiceAccount", metadata },
  { apiVersion: "v1", kind: "ConfigMap", metadata, data: FILES },
  {
    apiVersion: `${RBAC}/v1`,
    kind: "ClusterRoleBinding",
    metadata: { name: "test-flannel" },
    roleRef: { apiGroup: RBAC, kind: "ClusterRole", name: "cluster-admin" },
    subjects: [{ kind: "ServiceAccount", ...metadata }],
  },
  {
    apiVersion: "apps/v1",
    kind: "DaemonSet",
    metadata,
    spec: {
      selector: { matchLabels: LABELS },
      template: { metadata: { labels: LABELS }, spec: POD },
    },
  },
].map((object) => JSON.stringify(object)).join("\n---\n");
