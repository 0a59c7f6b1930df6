/** Kinds for Kubernetes and etcd: manifests, static pods, certificates and keys. */
import type { PemPair } from "$lib/pki/mod.ts";
import { base64 } from "$lib/text/mod.ts";
import { define, type Definition } from "./definition.ts";

export type KubernetesObject = Readonly<Record<string, unknown>>;

export type ManifestSpec = readonly KubernetesObject[];

/** Namespace of the additional manifests from the configuration. */
export const EXTRAS = "extras";

/** Manifests to apply, in the order of their IDs. */
export const Manifest = define<ManifestSpec>({
  type: "Manifests.kubernetes.talos.dev",
  namespace: "controlplane",
  // One of them contains the bootstrap token.
  sensitive: true,
});

/** ID of the manifest that records the minor version of the API server. */
export const VERSION_MANIFEST = "12-kubernetes-version";

export interface ManifestStatusSpec {
  readonly manifestsApplied: readonly string[];
}

/** ID of the only resource of this kind. */
export const MANIFESTS_APPLIED = "manifests";

export const ManifestStatus = define<ManifestStatusSpec>({
  type: "ManifestStatuses.kubernetes.talos.dev",
  namespace: "controlplane",
});

/** A v1.Pod. */
export type StaticPodSpec = KubernetesObject;

/** The static pods for the kubelet by component. */
export const StaticPod = define<StaticPodSpec>({
  type: "StaticPods.kubernetes.talos.dev",
  namespace: "controlplane",
  // They contain the variables in `env`.
  sensitive: true,
});

/** A v1.PodStatus. */
export type StaticPodStatusSpec = KubernetesObject;

/** The status of static pods as reported by the kubelet, with IDs such as `kube-system/<pod>`. */
export const StaticPodStatus = define<StaticPodStatusSpec>({
  type: "StaticPodStatuses.kubernetes.talos.dev",
  namespace: "controlplane",
  aliases: ["podstatus"],
  printColumns: [{ name: "Ready", jsonPath: '{.conditions[?(@.type=="Ready")].status}' }],
});

/** Whether the secret files of the control plane are written, and their version. */
export interface SecretStatusSpec {
  readonly ready: boolean;
  readonly version: string;
  /** For each program, the version in which its own files last changed. Clients do not see it. */
  readonly changedIn: Readonly<Record<string, string>>;
}

/** ID of the only resource of this kind. */
export const STATIC_POD_SECRETS = "static-pods";

/** The state of the control plane's secret files. */
export const SecretStatus = define<SecretStatusSpec>({
  type: "SecretStatuses.kubernetes.talos.dev",
  namespace: "controlplane",
  printColumns: [
    { name: "Ready", jsonPath: "{.ready}" },
    { name: "Secrets Version", jsonPath: "{.version}" },
  ],
  view: ({ ready, version }) => ({ ready, version }),
});

export interface EndpointSpec {
  readonly addresses: readonly string[];
}

/** ID of the resource with the addresses that Kubernetes reports. */
export const KUBERNETES_ENDPOINT = "k8s";

/** Control plane node addresses. */
export const Endpoint = define<EndpointSpec>({
  type: "Endpoints.kubernetes.talos.dev",
  namespace: "controlplane",
  printColumns: [{ name: "Addresses", jsonPath: "{.addresses}" }],
});

/** The servers of KubePrism by `host:port`, with the result of their last check. */
export const KubePrismEndpoint = define<{ readonly health: string }>({
  type: "KubePrismEndpoints.kubernetes.talos.dev",
  namespace: "controlplane",
  initials: false,
  printColumns: [{ name: "Health", jsonPath: "{.health}" }],
});

export interface RootEtcdSpec {
  readonly etcdCA: PemPair;
}

/** The CAs, keys and tokens of Kubernetes. */
export interface RootKubernetesSpec {
  /** The name of the cluster. */
  readonly name: string;
  readonly endpoint: string;
  readonly certSANs: readonly string[];
  /** The addresses of the service `kubernetes`. */
  readonly apiServerIPs: readonly string[];
  readonly dnsDomain: string;
  readonly ca: PemPair;
  /** The CAs that Kubernetes accepts, PEM: `ca` first. */
  readonly acceptedCAs: string;
  readonly serviceAccount: PrivateKey;
  readonly aggregatorCA: PemPair;
  readonly aesCBCEncryptionSecret: string;
  readonly secretboxEncryptionSecret?: string;
  /** Only set if the configuration names or orders the keys. */
  readonly encryptionKeys?: readonly {
    readonly provider: string;
    readonly name: string;
    readonly secret?: string;
  }[];
  readonly bootstrapTokenID: string;
  readonly bootstrapTokenSecret: string;
}

/** ID of the resource with the CA of etcd. */
export const ROOT_ETCD = "etcd";
/** ID of the resource with the secrets of Kubernetes. */
export const ROOT_K8S = "k8s";

/** The secrets in the configuration. */
export const RootSecrets: Definition<RootEtcdSpec | RootKubernetesSpec> = define({
  type: "RootSecrets.secrets.talos.dev",
  namespace: "secrets",
  aliases: ["rootSecret", "rootSecrets"],
  sensitive: true,
  view: (spec: RootEtcdSpec | RootKubernetesSpec) =>
    "etcdCA" in spec ? { etcdCA: pairView(spec.etcdCA) } : kubernetesView(spec),
});

function kubernetesView(spec: RootKubernetesSpec): unknown {
  return {
    ...spec,
    ca: pairView(spec.ca),
    acceptedCAs: base64(spec.acceptedCAs),
    serviceAccount: keyView(spec.serviceAccount),
    aggregatorCA: pairView(spec.aggregatorCA),
  };
}

/** The certificates for this machine's control plane. */
export interface KubernetesSecretsSpec {
  readonly apiServer: PemPair;
  readonly apiServerKubeletClient: PemPair;
  readonly frontProxy: PemPair;
  /** Client certificates for the API server, each with the privileges of its component. */
  readonly controllerManager: PemPair;
  readonly scheduler: PemPair;
  /** Kubeconfig with an administrator's certificate, which machined uses to call the API server. */
  readonly adminKubeconfig: string;
}

/** ID of the only resource of this kind. */
export const K8S_CERTS = "k8s-certs";

/** The certificates for this machine's control plane. */
export const KubernetesSecrets = define<KubernetesSecretsSpec>({
  type: "KubernetesSecrets.secrets.talos.dev",
  namespace: "secrets",
  sensitive: true,
  view: ({ adminKubeconfig, ...pairs }) => ({
    apiServer: pairView(pairs.apiServer),
    apiServerKubeletClient: pairView(pairs.apiServerKubeletClient),
    frontProxy: pairView(pairs.frontProxy),
    controllerManager: pairView(pairs.controllerManager),
    scheduler: pairView(pairs.scheduler),
    adminKubeconfig,
  }),
});

/** Status of the CAs in the machine's configuration. */
export interface CaStatusSpec {
  /** The CA that signed the machine's certificate. Empty if there is none yet. */
  readonly signedBy: string;
  /**
   * The accepted CAs: first the one that signs new certificates. Each CA is the SHA-256 of its
   * public key in base64.
   */
  readonly accepted: readonly string[];
  /** Components that do not use these CAs yet. Empty if all do. */
  readonly waitingFor: string;
  /** For service accounts: the keys that signed the tokens of pods, each with the UID of one. */
  readonly podTokens?: Readonly<Record<string, string>>;
}

/** The ID of the status of each key. Workers have none for etcd and for the aggregator. */
export const CA_STATUS_IDS = {
  machine: "machine",
  cluster: "kubernetes",
  etcd: "etcd",
  aggregator: "aggregator",
  serviceAccount: "serviceaccount",
} as const;

/** What the status of etcd's CAs waits for while etcd runs with others. It reads them only once. */
export const ETCD_RESTART = "a restart of etcd";

/** Status of the CAs in the machine's configuration. `talosctl rotate-ca` waits for it. */
export const CaStatus = define<CaStatusSpec>({
  type: "CaStatuses.secrets.talos.dev",
  namespace: "secrets",
  initials: false,
  printColumns: [
    { name: "Signed By", jsonPath: "{.signedBy}" },
    { name: "Accepted", jsonPath: "{.accepted[*]}" },
    { name: "Waiting For", jsonPath: "{.waitingFor}" },
  ],
});

export interface EtcdSecretsSpec {
  /** For serving, and for connecting to other members. */
  readonly etcdPeer: PemPair;
}

/** ID of the only resource of this kind. */
export const ETCD_SECRETS = "etcd";

/** The certificates of etcd on this machine. */
export const EtcdSecrets = define<EtcdSecretsSpec>({
  type: "EtcdSecrets.secrets.talos.dev",
  namespace: "secrets",
  sensitive: true,
  view: ({ etcdPeer }) => ({ etcdPeer: pairView(etcdPeer) }),
});

export interface PrivateKey {
  readonly key: string;
}

/** Returns a certificate and key for YAML: base64, as in the machine configuration. */
function pairView({ crt, key }: PemPair): unknown {
  return { crt: base64(crt), key: base64(key) };
}

/** Returns a key for YAML. */
function keyView({ key }: PrivateKey): unknown {
  return { key: base64(key) };
}

export const KUBERNETES_DEFINITIONS: readonly Definition[] = [
  Manifest,
  ManifestStatus,
  StaticPod,
  StaticPodStatus,
  SecretStatus,
  Endpoint,
  KubePrismEndpoint,
  RootSecrets,
  KubernetesSecrets,
  CaStatus,
  EtcdSecrets,
];
