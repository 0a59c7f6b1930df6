/** The manifests of each cluster: bootstrap roles, CoreDNS, flannel and kube-proxy. */
import type { KubeObject } from "$lib/kube/mod.ts";
import type {
  ManifestSpec,
  RootKubernetesSpec,
  SystemManifestsConfig,
} from "$lib/resources/mod.ts";
import { base64 } from "$lib/text/mod.ts";
import { coreDns, coreDnsService } from "./core_dns.ts";
import { flannel } from "./flannel.ts";
import { kubeconfigInCluster, kubeProxy } from "./kube_proxy.ts";
import { networkPolicies, POLICIES_MANIFEST } from "./network_policies.ts";
import { clusterRole } from "./rbac.ts";

/** Returns the system manifests by id. They are applied in the order of their ids. */
export function systemManifests(
  config: SystemManifestsConfig,
  root: RootKubernetesSpec,
): Readonly<Record<string, ManifestSpec>> {
  return {
    "00-kubelet-bootstrapping-token": bootstrapToken(root),
    "01-csr-node-bootstrap": nodeBootstrap(),
    "01-csr-renewal-role-binding": renewal(),
    "01-node-deletion": nodeDeletion(),
    "01-node-probes": nodeProbes(),
    ...addonManifests(config),
  };
}

/** Returns the objects that depend on the add-ons' settings. */
export function addonObjects(config: SystemManifestsConfig): KubeObject[] {
  return Object.values(addonManifests(config)).flat() as KubeObject[];
}

function addonManifests(config: SystemManifestsConfig): Record<string, ManifestSpec> {
  const policiesImage = config.networkPoliciesImage;
  return {
    ...(config.flannelEnabled ? { "05-flannel": flannel(config) } : {}),
    ...(policiesImage ? { [POLICIES_MANIFEST]: networkPolicies(policiesImage) } : {}),
    ...(config.proxyEnabled ? { "10-kube-proxy": kubeProxy(config) } : {}),
    ...(config.coreDNSDisabled ? {} : dnsManifests(config)),
    "11-kube-config-in-cluster": kubeconfigInCluster(config),
  };
}

export const CORE_DNS_MANIFEST = "11-core-dns";

function dnsManifests(config: SystemManifestsConfig): Record<string, ManifestSpec> {
  const { dnsServiceIP, dnsServiceIPv6 } = config;
  return {
    [CORE_DNS_MANIFEST]: coreDns(config),
    ...(dnsServiceIP
      ? { "11-core-dns-svc": coreDnsService({ name: "kube-dns", ip: dnsServiceIP }) }
      : {}),
    ...(dnsServiceIPv6
      ? { "11-core-dns-v6-svc": coreDnsService({ name: "kube-dns-v6", ip: dnsServiceIPv6 }) }
      : {}),
  };
}

/**
 * Sorts objects for applying them: namespaces, CustomResourceDefinitions, then all others in their
 * original order.
 */
export function applyOrder(objects: readonly KubeObject[]): KubeObject[] {
  const rank = ({ kind }: KubeObject) =>
    kind === "Namespace" ? 0 : kind === "CustomResourceDefinition" ? 1 : 2;
  return objects.toSorted((a, b) => rank(a) - rank(b));
}

/**
 * Current versions of kinds that Kubernetes 1.20 also had in a beta version with the same fields.
 * Manifests with such a beta version are applied in the current one.
 */
const CURRENT_VERSIONS: Readonly<Record<string, string>> = {
  APIService: "apiregistration.k8s.io/v1",
  ClusterRole: "rbac.authorization.k8s.io/v1",
  ClusterRoleBinding: "rbac.authorization.k8s.io/v1",
  CronJob: "batch/v1",
  CSIDriver: "storage.k8s.io/v1",
  IngressClass: "networking.k8s.io/v1",
  PodDisruptionBudget: "policy/v1",
  PriorityClass: "scheduling.k8s.io/v1",
  Role: "rbac.authorization.k8s.io/v1",
  RoleBinding: "rbac.authorization.k8s.io/v1",
  RuntimeClass: "node.k8s.io/v1",
  StorageClass: "storage.k8s.io/v1",
};

/**
 * Beta versions of Kubernetes 1.20 that were removed, and have no current version with the same
 * fields.
 */
const REMOVED =
  /^((policy|extensions)\/v1beta1 PodSecurityPolicy|(networking\.k8s\.io|extensions)\/v1beta1 Ingress|apiextensions\.k8s\.io\/v1beta1 CustomResourceDefinition|admissionregistration\.k8s\.io\/v1beta1 (Mutating|Validating)WebhookConfiguration)$/;

/** Returns an object in the version that Kubernetes has today, or undefined if there is none. */
export function currentObject(object: KubeObject): KubeObject | undefined {
  const { apiVersion, kind } = object;
  if (REMOVED.test(`${apiVersion} ${kind}`)) return undefined;
  const current = Object.hasOwn(CURRENT_VERSIONS, kind) ? CURRENT_VERSIONS[kind] : undefined;
  const isFormer = current !== undefined && apiVersion.replace(/beta\d+$/, "") === current;
  return isFormer ? { ...object, apiVersion: current } : object;
}

/** The group of kubelets that log in with the bootstrap token. */
export const BOOTSTRAPPERS = "system:bootstrappers:nodes";

/**
 * The token with which kubelets request their first certificate. KubeletApprovalController approves
 * it.
 */
export function bootstrapToken(
  { bootstrapTokenID, bootstrapTokenSecret }: RootKubernetesSpec,
): ManifestSpec {
  return [{
    apiVersion: "v1",
    kind: "Secret",
    metadata: { name: `bootstrap-token-${bootstrapTokenID}`, namespace: "kube-system" },
    type: "bootstrap.kubernetes.io/token",
    data: {
      "token-id": base64(bootstrapTokenID),
      "token-secret": base64(bootstrapTokenSecret),
      "usage-bootstrap-authentication": base64("true"),
      "auth-extra-groups": base64(BOOTSTRAPPERS),
    },
  }];
}

/** Allows kubelets with the bootstrap token to request a certificate. */
function nodeBootstrap(): ManifestSpec {
  return [groupBinding({
    name: "system-bootstrap-node-bootstrapper",
    group: BOOTSTRAPPERS,
    role: "system:node-bootstrapper",
  })];
}

/** Allows nodes to renew their own certificates. */
export function renewal(): ManifestSpec {
  return [groupBinding({
    name: "system-bootstrap-node-renewal",
    group: "system:nodes",
    role: "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient",
  })];
}

/** Allows a node to delete its Node in a reset. NodeRestriction protects those of other nodes. */
function nodeDeletion(): ManifestSpec {
  const name = "system-node-deletion";
  return [
    clusterRole(name, [{ apiGroups: [""], resources: ["nodes"], verbs: ["delete"] }]),
    groupBinding({ name, group: "system:nodes", role: name }),
  ];
}

/**
 * Lets the probes of a worker tell a NetworkPolicy from a broken pod network, and lets its trials
 * see which namespaces are exempt. Talos workers watch an EndpointSlice to find the API servers.
 */
function nodeProbes(): ManifestSpec {
  const name = "system-node-probes";
  const rules = [
    { apiGroups: ["networking.k8s.io"], resources: ["networkpolicies"], verbs: ["list"] },
    { apiGroups: [""], resources: ["namespaces"], verbs: ["list"] },
    {
      apiGroups: ["discovery.k8s.io"],
      resources: ["endpointslices"],
      verbs: ["get", "list", "watch"],
    },
  ];
  return [clusterRole(name, rules), groupBinding({ name, group: "system:nodes", role: name })];
}

function groupBinding({ name, group, role }: { name: string; group: string; role: string }) {
  return {
    apiVersion: "rbac.authorization.k8s.io/v1",
    kind: "ClusterRoleBinding",
    metadata: { name },
    subjects: [{ apiGroup: "rbac.authorization.k8s.io", kind: "Group", name: group }],
    roleRef: { apiGroup: "rbac.authorization.k8s.io", kind: "ClusterRole", name: role },
  };
}
