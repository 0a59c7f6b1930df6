/** A pod network and a proxy that a user installs, and that the nodes do not know. */
import { IMAGES } from "$lib/config/mod.ts";
import { TOOLS } from "../addons/images.ts";

const NAMESPACE = "fabric";

const CNI_CONFIG = {
  cniVersion: "1.0.0",
  name: "fabric",
  plugins: [{
    type: "ptp",
    ipam: { type: "host-local", subnet: "10.32.OWN.0/24", routes: [{ dst: "0.0.0.0/0" }] },
  }],
};

/**
 * The node 10.0.2.N has the pods 10.32.N.0/24, and plain routes to those of the others. Like
 * Cilium by default, it ignores cluster.network.podSubnets, so the firewall does not know its pods.
 */
const ROUTER = `own=\${HOST_IP##*.}
for n in 15 16 17; do [ $n = $own ] || ip route replace 10.32.$n.0/24 via 10.0.2.$n; done
echo '${JSON.stringify(CNI_CONFIG)}' | sed s/OWN/$own/ > /host/new
mv /host/new /host/10-fabric.conflist
exec sleep 86400`;

function daemonSet(name: string, container: object): object {
  const labels = { app: name };
  const env = [
    { name: "HOST_IP", valueFrom: { fieldRef: { fieldPath: "status.hostIP" } } },
    // KubePrism.
    { name: "KUBERNETES_SERVICE_HOST", value: "127.0.0.1" },
    { name: "KUBERNETES_SERVICE_PORT", value: "7445" },
  ];
  const spec = {
    hostNetwork: true,
    terminationGracePeriodSeconds: 1,
    tolerations: [{ operator: "Exists" }],
    containers: [{ name, env, securityContext: { privileged: true }, ...container }],
    volumes: [{ name: "cni", hostPath: { path: "/etc/cni/net.d", type: "DirectoryOrCreate" } }],
  };
  return {
    apiVersion: "apps/v1",
    kind: "DaemonSet",
    metadata: { name, namespace: NAMESPACE },
    spec: { selector: { matchLabels: labels }, template: { metadata: { labels }, spec } },
  };
}

const OBJECTS = [
  {
    apiVersion: "v1",
    kind: "Namespace",
    metadata: { name: NAMESPACE, labels: { "pod-security.kubernetes.io/enforce": "privileged" } },
  },
  {
    apiVersion: "rbac.authorization.k8s.io/v1",
    kind: "ClusterRoleBinding",
    metadata: { name: NAMESPACE },
    roleRef: {
      apiGroup: "rbac.authorization.k8s.io",
      kind: "ClusterRole",
      name: "system:node-proxier",
    },
    subjects: [{ kind: "ServiceAccount", name: "default", namespace: NAMESPACE }],
  },
  daemonSet("router", {
    image: TOOLS,
    command: ["sh", "-c", ROUTER],
    volumeMounts: [{ name: "cni", mountPath: "/host" }],
  }),
  daemonSet("balancer", {
    image: IMAGES.proxy,
    command: [
      "/usr/local/bin/kube-proxy",
      "--proxy-mode=nftables",
      "--conntrack-max-per-core=0",
      "--conntrack-tcp-timeout-established=0",
      "--conntrack-tcp-timeout-close-wait=0",
    ],
  }),
];

/** The files of a cluster folder that replace flannel and kube-proxy. */
export const OWN_NETWORK = {
  "all/own-network.yaml": { cluster: { network: { cni: { name: "none" } } } },
  "control-plane/own-network.yaml": {
    cluster: {
      proxy: { disabled: true },
      inlineManifests: [
        { name: NAMESPACE, contents: OBJECTS.map((one) => JSON.stringify(one)).join("\n---\n") },
      ],
    },
  },
};
