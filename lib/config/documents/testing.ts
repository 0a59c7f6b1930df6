/** Files with further documents, for tests. */
import { stringify } from "yaml";
import { type GenerateInput, POD_SECURITY } from "../generate/configs.ts";
import { KUBERNETES_VERSION, kubernetesImages } from "../generate/images.ts";

/** Documents as their kinds, without `Config` at the end, and their other keys. */
export type Documents = readonly (readonly [kind: string, fields: object])[];

export function fileWith(main: object, documents: Documents): string {
  return [
    { version: "v1alpha1", ...main },
    ...documents.map(([kind, rest]) => ({
      apiVersion: "v1alpha1",
      kind: `${kind}Config`,
      ...rest,
    })),
  ].map((one) => stringify(one, { indent: 4, lineWidth: 0 })).join("---\n");
}

export const ROLE = "node-role.kubernetes.io/control-plane";

/** Returns the fields of a `KubeEtcdEncryptionConfig`. */
export function encryptedBy(...providers: object[]): object {
  return { config: { resources: [{ providers, resources: ["secrets"] }] } };
}

/** Returns a file with the documents and fields that `gen config` of Talos 1.14 writes. */
export function fileOf114(type: "controlplane" | "worker", input: GenerateInput): string {
  const { secrets, clusterName, endpoint, additionalSans: certSANs = [] } = input;
  const { ca, etcdCa, kubernetesCa, machineToken, bootstrapToken: token } = secrets;
  const isWorker = type === "worker";
  const machine = {
    type,
    token: machineToken,
    ca: { crt: btoa(ca.crt), key: isWorker ? "" : btoa(ca.key) },
    certSANs,
    features: { diskQuotaSupport: true },
  };
  const etcd = { ca: { crt: btoa(etcdCa.crt), key: btoa(etcdCa.key) } };
  const { kubelet: image } = kubernetesImages(input.kubernetesVersion ?? KUBERNETES_VERSION);
  const provisioning = { diskSelector: { match: 'disk.dev_path == "/dev/sda"' }, wipe: false };
  const subnets = { podSubnets: ["10.244.0.0/16"], serviceSubnets: ["10.96.0.0/12"] };
  return fileWith({ persist: true, machine, cluster: isWorker ? { token } : { token, etcd } }, [
    ["DiscoveryService", { name: "default", endpoint: "https://discovery.invalid/" }],
    ["DiscoveryIdentity", { clusterID: "a", clusterSecret: "b" }],
    ["UnattendedInstall", { installer: {}, provisioning }],
    ["Resolver", { hostDNS: { enabled: true, forwardKubeDNSToHost: true } }],
    ["Volume", { name: "EPHEMERAL", mount: { secure: true } }],
    ["FilesystemTrim", { interval: "168h0m0s" }],
    ["SecurityProfile", { workloadIsolation: true }],
    ["Hostname", { auto: "stable" }],
    ["KubeCluster", { clusterName, endpoint }],
    ["Kubelet", { image, config: {}, defaultRuntimeSeccompProfileEnabled: true }],
    ["KubeNetwork", { dnsDomain: "cluster.local", ...subnets }],
    ["KubePrism", { port: 7445 }],
    ...isWorker
      ? [["KubeNode", { nodeIP: {} }], ["KubeAPIServerCA", {
        acceptedCAs: [kubernetesCa.crt],
      }]] as const
      : controlPlaneDocuments(input),
  ]);
}

function controlPlaneDocuments(input: GenerateInput): Documents {
  const { kubernetesCa, aggregatorCa, serviceAccountKey, secretboxEncryptionSecret } =
    input.secrets;
  const images = kubernetesImages(input.kubernetesVersion ?? KUBERNETES_VERSION);
  const labels = { [ROLE]: "", "node.kubernetes.io/exclude-from-external-load-balancers": "" };
  const conditions = ["/livez", "/readyz", "/healthz"].map((path) => ({ path }));
  const keys = [{ name: "key2", secret: secretboxEncryptionSecret }];
  const policy = { apiVersion: "audit.k8s.io/v1", kind: "Policy", rules: [{ level: "Metadata" }] };
  return [
    ["KubeNode", { nodeIP: {}, labels, taints: { [ROLE]: "NoSchedule" } }],
    ["KubeAPIServerCA", { issuingCA: { cert: kubernetesCa.crt, key: kubernetesCa.key } }],
    ["KubeAggregatorCA", { issuingCA: { cert: aggregatorCa!.crt, key: aggregatorCa!.key } }],
    ["KubeAdmissionControl", { name: "PodSecurity", configuration: POD_SECURITY }],
    ["KubeAuditPolicy", { configuration: policy }],
    ["KubeAuthentication", {
      configuration: { anonymous: { conditions, enabled: true }, jwt: [] },
    }],
    ["KubeAuthorizer", { name: "node", type: "Node" }],
    ["KubeAuthorizer", { name: "rbac", type: "RBAC" }],
    ["KubeEtcdEncryption", encryptedBy({ secretbox: { keys } }, { identity: {} })],
    ["KubeServiceAccount", {
      issuer: { privateKey: serviceAccountKey, issuerURL: input.endpoint },
    }],
    ["KubeAPIServer", { image: images.apiServer, certExtraSANs: input.additionalSans }],
    ["KubeControllerManager", { image: images.controllerManager }],
    ["KubeScheduler", { image: images.scheduler, config: {} }],
    ["KubeProxy", { image: images.proxy, config: {} }],
    ["KubeCoreDNS", { enabled: true }],
    ["KubeFlannelCNI", { backendType: "vxlan", backendPort: 4789 }],
  ];
}
