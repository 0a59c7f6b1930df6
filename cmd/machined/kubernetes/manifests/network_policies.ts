/** kube-network-policies, which enforces NetworkPolicies, since flannel ignores them. */
import { type KubeClient, TYPES } from "$lib/kube/mod.ts";
import type { ManifestSpec } from "$lib/resources/mod.ts";
import { accountBinding, clusterRole, serviceAccount } from "./rbac.ts";

/** The name of its objects, and of its table in nftables. */
export const POLICIES_NAME = "kube-network-policies";
export const POLICIES_MANIFEST = `06-${POLICIES_NAME}`;
/**
 * The queue in which the kernel holds the first packet of a connection for its verdict. The unusual
 * number tells our installation from one of the user.
 */
export const POLICIES_QUEUE = 7401;

const QUEUE_FLAG = `--nfqueue-id=${POLICIES_QUEUE}`;
const PLACE = { namespace: "kube-system", name: POLICIES_NAME };
/** A selector cannot change, so it is that of the project's own manifest. */
const SELECTOR = { app: POLICIES_NAME };
const LABELS = { ...SELECTOR, "k8s-app": POLICIES_NAME, tier: "node" };

export function networkPolicies(image: string): ManifestSpec {
  const verbs = ["list", "watch"];
  return [
    clusterRole(POLICIES_NAME, [
      { apiGroups: [""], resources: ["pods", "namespaces"], verbs },
      { apiGroups: ["networking.k8s.io"], resources: ["networkpolicies"], verbs },
    ]),
    accountBinding({ name: POLICIES_NAME, role: POLICIES_NAME, account: POLICIES_NAME }),
    serviceAccount(POLICIES_NAME),
    {
      apiVersion: "apps/v1",
      kind: "DaemonSet",
      metadata: { ...PLACE, labels: LABELS },
      spec: {
        selector: { matchLabels: SELECTOR },
        // It has no probe. Without this, a pod that exits at once would reach all nodes.
        minReadySeconds: 5,
        template: { metadata: { labels: LABELS }, spec: podSpec(image) },
      },
    },
  ];
}

function podSpec(image: string) {
  return {
    hostNetwork: true,
    // The program does not handle SIGTERM. As PID 1 it would then exit with the code of a crash.
    shareProcessNamespace: true,
    priorityClassName: "system-node-critical",
    serviceAccountName: POLICIES_NAME,
    tolerations: [{ operator: "Exists" }],
    containers: [{
      name: POLICIES_NAME,
      image,
      command: ["/bin/netpol"],
      args: [
        "--hostname-override=$(NODE_NAME)",
        QUEUE_FLAG,
        // Only on loopback, because it is unencrypted HTTP.
        "--metrics-bind-address=127.0.0.1:9080",
      ],
      env: [{ name: "NODE_NAME", valueFrom: { fieldRef: { fieldPath: "spec.nodeName" } } }],
      resources: { requests: { cpu: "50m", memory: "50Mi" } },
      securityContext: {
        allowPrivilegeEscalation: false,
        capabilities: { drop: ["ALL"], add: ["NET_ADMIN"] },
        readOnlyRootFilesystem: true,
      },
      terminationMessagePolicy: "FallbackToLogsOnError",
    }],
  };
}

interface DaemonSet {
  readonly spec: { readonly template: { readonly spec: { containers: { args?: string[] }[] } } };
}

/**
 * Deletes the DaemonSet. It keeps one that the user has installed under the same name: our manifest
 * never replaces the arguments of that one.
 */
export async function removeNetworkPolicies(
  kube: Pick<KubeClient, "find" | "delete">,
  signal: AbortSignal,
): Promise<void> {
  const found = await kube.find<DaemonSet>(TYPES.daemonSets, PLACE, { signal, isWhole: true });
  const containers = found?.spec.template.spec.containers ?? [];
  if (!containers.some(({ args }) => args?.includes(QUEUE_FLAG))) return;
  await kube.delete(TYPES.daemonSets, PLACE, { signal });
}
