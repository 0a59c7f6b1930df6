import { stringify } from "yaml";
import type { KubeObject, Pod } from "$lib/kube/mod.ts";
import type { ManifestSpec, SystemManifestsConfig } from "$lib/resources/mod.ts";
import { commandLine, mergeFlags } from "../control_plane/pods.ts";
import { accountBinding, serviceAccount } from "./rbac.ts";

const LABELS = { tier: "node", "k8s-app": "kube-proxy" };
const KUBECONFIG_DIRECTORY = "/etc/kubernetes";

/** A kubeconfig for KubePrism on this node. It is in memory, so a rollback does not find it. */
export const NODE_KUBECONFIG = "/run/kubeprism-kubeconfig";

/**
 * Returns the parts of a pod that needs the API before the service `kubernetes` works. It uses
 * KubePrism on the nodes that have it. On the others the kubeconfig is empty, and client-go then
 * uses the endpoint in the environment. So one DaemonSet fits all releases and ports.
 */
export function apiAccess({ server }: SystemManifestsConfig): {
  readonly env: readonly object[];
  readonly mount: { name: string; mountPath: string; readOnly: boolean };
  readonly volume: object;
} {
  const { hostname, port } = new URL(server);
  const name = "kubeprism";
  return {
    env: [
      { name: "KUBERNETES_SERVICE_HOST", value: hostname.replace(/^\[|\]$/g, "") },
      { name: "KUBERNETES_SERVICE_PORT", value: port === "" ? "443" : port },
    ],
    mount: { name, mountPath: "/etc/kubeprism/kubeconfig", readOnly: true },
    volume: { name, hostPath: { path: NODE_KUBECONFIG, type: "FileOrCreate" } },
  };
}

/** Returns whether a pod is of our flannel or kube-proxy. Only those mount `NODE_KUBECONFIG`. */
export function isAddonPod({ spec }: KubeObject | Pod): boolean {
  const { volumes = [] } = spec as { volumes?: { hostPath?: { path: string } }[] };
  return volumes.some(({ hostPath }) => hostPath?.path === NODE_KUBECONFIG);
}

/** Returns the manifest of kube-proxy, which runs on each node. */
export function kubeProxy(config: SystemManifestsConfig): ManifestSpec {
  const access = apiAccess(config);
  return [
    {
      apiVersion: "apps/v1",
      kind: "DaemonSet",
      metadata: { name: "kube-proxy", namespace: "kube-system", labels: LABELS },
      spec: {
        selector: { matchLabels: LABELS },
        updateStrategy: { type: "RollingUpdate", rollingUpdate: { maxUnavailable: 1 } },
        // kube-proxy has no probe. Without this, a pod that exits at once would reach all nodes.
        minReadySeconds: 5,
        template: {
          metadata: { labels: LABELS },
          spec: {
            hostNetwork: true,
            priorityClassName: "system-cluster-critical",
            serviceAccountName: "kube-proxy",
            tolerations: [{ operator: "Exists" }],
            containers: [{
              name: "kube-proxy",
              image: config.proxyImage,
              command: proxyCommand(config),
              env: [{
                name: "NODE_NAME",
                valueFrom: { fieldRef: { fieldPath: "spec.nodeName" } },
              }, ...access.env],
              securityContext: { privileged: true },
              terminationMessagePolicy: "FallbackToLogsOnError",
              volumeMounts: [
                { name: "lib-modules", mountPath: "/lib/modules", readOnly: true },
                { name: "kubeconfig", mountPath: KUBECONFIG_DIRECTORY, readOnly: true },
                access.mount,
              ],
            }],
            volumes: [
              { name: "lib-modules", hostPath: { path: "/lib/modules" } },
              { name: "kubeconfig", configMap: { name: "kubeconfig-in-cluster" } },
              access.volume,
            ],
          },
        },
      },
    },
    serviceAccount("kube-proxy"),
    accountBinding({
      name: "kube-proxy",
      role: "system:node-proxier",
      account: "kube-proxy",
    }),
  ];
}

/** Returns a kubeconfig for pods that need the API server before kube-proxy is running. */
export function kubeconfigInCluster({ server }: SystemManifestsConfig): ManifestSpec {
  return [{
    apiVersion: "v1",
    kind: "ConfigMap",
    metadata: { name: "kubeconfig-in-cluster", namespace: "kube-system" },
    data: { kubeconfig: podKubeconfig(server) },
  }];
}

/** Returns a kubeconfig with the service account of the pod that reads it. */
export function podKubeconfig(server: string): string {
  const account = "/var/run/secrets/kubernetes.io/serviceaccount";
  return stringify({
    apiVersion: "v1",
    kind: "Config",
    clusters: [{
      name: "local",
      cluster: { server, "certificate-authority": `${account}/ca.crt` },
    }],
    users: [{ name: "service-account", user: { tokenFile: `${account}/token` } }],
    contexts: [{ name: "local", context: { cluster: "local", user: "service-account" } }],
    "current-context": "local",
  });
}

/** Returns the program kube-proxy and its arguments. */
export function proxyCommand(config: SystemManifestsConfig): string[] {
  const flags = mergeFlags({
    "cluster-cidr": config.podCIDRs,
    // 0 keeps the limits of the kernel, which a pod should not change.
    "conntrack-max-per-core": "0",
    "hostname-override": "$(NODE_NAME)",
    "kubeconfig": apiAccess(config).mount.mountPath,
    "proxy-mode": config.proxyMode,
  }, config.proxyExtraArgs);
  return commandLine("/usr/local/bin/kube-proxy", flags);
}
