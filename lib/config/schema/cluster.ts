import {
  always,
  bool,
  duration,
  EXAMPLE_PEM,
  int,
  list,
  map,
  now,
  object,
  optional,
  pemCertificate,
  pemKey,
  pemPair,
  REBOOT,
  scalar,
  text,
  word,
} from "./builder.ts";
import { backup } from "./backup.ts";
import { IMAGES, IMPLICIT_ETCD_IMAGE, IMPLICIT_IMAGE } from "../generate/images.ts";
import { admissionPlugin, cloudProvider, freeForm, POD_FIELDS, subnets } from "./kubernetes.ts";

const OBJECTS_STAY = "Removing a manifest does not delete its objects from Kubernetes.";

const API_SERVER = "kube-apiserver";
/** The static pods of a control plane. */
export const CONTROL_PLANE = [API_SERVER, "kube-controller-manager", "kube-scheduler"];

const controlPlane = object("ControlPlaneConfig", "How to reach the control plane.", {
  endpoint: always(scalar(text), {
    doc: "The URL of the Kubernetes API, with an IP address or DNS name and an optional port.",
    examples: [{ value: "https://1.2.3.4:6443" }, { value: "https://cluster1.internal:6443" }],
    effect: now("kubelet", API_SERVER, "kube-proxy", "flannel"),
  }),
  localAPIServerPort: optional(scalar(int), {
    doc: "The API server's listening port.\nBehind a load balancer, it can differ from the " +
      "endpoint's port.",
    default: "6443",
  }),
});

const flannel = object("FlannelCNIConfig", "Settings for flannel.", {
  extraArgs: optional(list(scalar(text)), {
    doc: "Additional arguments, such as `--iface-can-reach=10.0.0.1` to choose the network.",
  }),
  kubeNetworkPoliciesEnabled: optional(scalar(bool), {
    doc: "Enforces NetworkPolicy objects by running kube-network-policies on each node.\n" +
      "The configurations of new clusters set it to true.",
    default: "false",
    effect: now(),
  }),
});

const cni = object("CNIConfig", "The pod network.", {
  name: always(scalar(word), {
    doc: "The CNI to deploy. With `none`, install your own after bootstrapping.\nTo replace " +
      "flannel in a running cluster, also run `kubectl -n kube-system delete daemonset " +
      "kube-flannel`, and reboot each node.",
    values: ["flannel", "custom", "none"],
    default: "flannel",
  }),
  urls: optional(list(scalar(text)), {
    doc: "The manifest URLs for a `custom` CNI.",
  }),
  flannel: optional(flannel, { doc: "Settings for flannel.", effect: now("flannel") }),
});

const clusterNetwork = object(
  "ClusterNetworkConfig",
  "The cluster's subnets, CNI and DNS domain.",
  {
    cni: optional(cni, {
      doc: "The pod network.",
      default: "flannel",
      examples: [{
        value: { name: "custom", urls: ["https://cni.example.org/install.yaml"] },
      }],
    }),
    dnsDomain: always(scalar(text), {
      doc: "The cluster's DNS domain.",
      default: "cluster.local",
      examples: [{ value: "cluster.local" }],
      effect: now("kubelet", API_SERVER),
    }),
    podSubnets: always(list(scalar(text)), {
      doc: "The subnets for pods.",
      default: "10.244.0.0/16",
      examples: [{ value: ["10.244.0.0/16"] }],
      effect: now("kube-controller-manager", "kube-proxy"),
    }),
    serviceSubnets: always(list(scalar(text)), {
      doc:
        "The subnets for services.\nIn each subnet, the first address is used for the Kubernetes " +
        "API and the tenth for cluster DNS.",
      default: "10.96.0.0/12",
      examples: [{ value: ["10.96.0.0/12"] }],
      effect: now("kubelet", API_SERVER, "kube-controller-manager"),
    }),
  },
);

const volumeMount = object("VolumeMount", "A host directory mounted into a static pod.", {
  hostPath: always(scalar(text), { doc: "The directory on the machine." }),
  mountPath: always(scalar(text), { doc: "The directory in the pod." }),
  readonly: optional(scalar(bool), { doc: "Mounts the directory read-only.", default: "false" }),
});

const VOLUMES = [{ hostPath: "/var/lib/auth", mountPath: "/etc/kubernetes/auth", readonly: true }];

function extraArgs(component: string, example: Readonly<Record<string, string>>) {
  return optional(map("flag", scalar(text)), {
    doc: `Additional command line flags for ${component}, without leading dashes.`,
    examples: [{ value: example }],
  });
}

function image(component: string, name: string, fallback = name) {
  return optional(scalar(text), {
    doc: `The container image for ${component}.`,
    default: fallback,
    examples: [{ value: name }],
  });
}

function extraVolumes(component: string) {
  return optional(list(volumeMount), {
    doc: `Additional host directories to mount for ${component}.`,
    examples: [{ value: VOLUMES }],
  });
}

const apiServer = object("APIServerConfig", "The Kubernetes API server.", {
  image: image("the API server", IMAGES.apiServer, IMPLICIT_IMAGE),
  extraArgs: extraArgs("the API server", { "event-ttl": "2h" }),
  extraVolumes: extraVolumes("the API server"),
  ...POD_FIELDS,
  admissionControl: optional(list(admissionPlugin), {
    doc: "Admission plugin configuration.\nWithout a `PodSecurity` entry, all pods are admitted. " +
      "If that entry's configuration has no `kind`, it is merged with the one that generated " +
      "files use.",
    default: "none; generated files enforce `baseline`, except in `kube-system`",
    effect: now(API_SERVER),
  }),
  auditPolicy: freeForm({
    doc: "The audit policy. Audit events are written to the pod's log.",
    default: "log the metadata of all requests",
    effect: now(API_SERVER),
  }),
  authentication: freeForm({
    doc: "Fields of the `AuthenticationConfiguration`, as in a `KubeAuthenticationConfig`.",
    effect: now(API_SERVER),
  }),
  certSANs: optional(list(scalar(text)), {
    doc: "Additional names and addresses in the API server's certificate.",
    examples: [{ value: ["1.2.3.4", "4.5.6.7"] }],
    effect: now(API_SERVER),
  }),
});

const controllerManager = object("ControllerManagerConfig", "The controller manager.", {
  image: image("the controller manager", IMAGES.controllerManager, IMPLICIT_IMAGE),
  extraArgs: extraArgs("the controller manager", { "terminated-pod-gc-threshold": "1000" }),
  extraVolumes: extraVolumes("the controller manager"),
  ...POD_FIELDS,
});

const scheduler = object("SchedulerConfig", "The scheduler.", {
  image: image("the scheduler", IMAGES.scheduler, IMPLICIT_IMAGE),
  extraArgs: extraArgs("the scheduler", { v: "4" }),
  extraVolumes: extraVolumes("the scheduler"),
  ...POD_FIELDS,
  config: freeForm({
    doc: "Fields of the `KubeSchedulerConfiguration`.",
    effect: now("kube-scheduler"),
  }),
});

const proxy = object("ProxyConfig", "Settings for kube-proxy.", {
  disabled: optional(scalar(bool), {
    doc: "Disables kube-proxy.\n" +
      "In a running cluster, also run `kubectl -n kube-system delete daemonset kube-proxy`.",
    default: "false",
  }),
  image: image("kube-proxy", IMAGES.proxy, IMPLICIT_IMAGE),
  mode: optional(scalar(word), {
    doc: "The mode that kube-proxy runs in.",
    values: ["iptables", "ipvs", "nftables"],
    default: "nftables",
  }),
  extraArgs: extraArgs("kube-proxy", { "metrics-bind-address": "0.0.0.0:10249" }),
});

const etcd = object("EtcdConfig", "Settings for etcd.", {
  image: image("etcd", IMAGES.etcd, IMPLICIT_ETCD_IMAGE),
  ca: always(pemPair, {
    doc: "The CA for etcd's members and clients.\nAny additional certificates in `crt` are also " +
      "trusted.\netcd accepts a new CA after `talosctl service etcd restart`, which " +
      "`rotate-ca` runs.",
    examples: [{ value: EXAMPLE_PEM }],
    effect: now(API_SERVER),
  }),
  extraArgs: optional(map("flag", scalar(text)), {
    doc: "Additional command line flags for etcd, without leading dashes.\nIf another API " +
      "server is ready, this node's API server stops while etcd restarts.",
    examples: [{ value: { "election-timeout": "5000" } }],
    effect: now("etcd"),
  }),
  advertisedSubnets: subnets("The subnets that etcd members use to reach each other.", {
    default: "`listenSubnets`, or the first address",
    effect: now("etcd"),
  }),
  listenSubnets: subnets(
    "The subnets that etcd listens on, in addition to its advertised address.",
    {
      default: "`advertisedSubnets`, or all",
      effect: now("etcd"),
    },
  ),
});

const podCheckpointer = object(
  "PodCheckpointer",
  "The pod checkpointer. Not used since Talos 0.9.",
  {
    image: optional(scalar(text), { doc: "The pod checkpointer's image. Has no effect." }),
  },
);

const coreDns = object("CoreDNS", "The cluster's DNS service.", {
  disabled: optional(scalar(bool), {
    doc: "Disables CoreDNS.\nIn a running cluster, also run " +
      "`kubectl -n kube-system delete deployment/coredns service/kube-dns`.",
    default: "false",
  }),
  image: image("CoreDNS", IMAGES.coreDns),
});

const adminKubeconfig = object("AdminKubeconfigConfig", "The administrator's kubeconfig.", {
  certLifetime: optional(scalar(duration), {
    doc: "How long the kubeconfig's client certificate is valid, as a Go duration such as `1h` " +
      "or `8760h`.",
    default: "8760h, one year",
  }),
});

const inlineManifest = object("InlineManifest", "A manifest embedded in the configuration.", {
  name: always(scalar(text), { doc: "A unique name for the manifest." }),
  contents: always(scalar(text), {
    doc: "Kubernetes objects in YAML. Separate multiple objects with `---`.",
    secret: true,
    restorable: true,
  }),
});

const EXAMPLE_SECRET = "z01mye6j16bspJYtTB/5SFX8j7Ph4JXxM2Xuu4vsBPM=";

const secretsKey = object("SecretsKey", "A key for Secrets in etcd.", {
  provider: always(scalar(text), { doc: "The cipher that uses the key." }),
  name: always(scalar(text), { doc: "The name of the key." }),
  secret: optional(scalar(text), {
    doc: "The key itself.",
    default: "secretboxEncryptionSecret or aescbcEncryptionSecret, depending on the provider",
    secret: true,
  }),
});

export const cluster = object("ClusterSection", "Settings for the whole cluster.", {
  controlPlane: always(controlPlane, {
    doc: "How to reach the control plane.",
    examples: [{ value: { endpoint: "https://1.2.3.4:6443", localAPIServerPort: 6443 } }],
    effect: now(...CONTROL_PLANE),
  }),
  clusterName: optional(scalar(text), {
    doc: "The cluster name. The kubeconfig context is named `admin@<name>`.",
    effect: now("kube-controller-manager", "kube-scheduler"),
  }),
  network: optional(clusterNetwork, {
    doc: "The cluster's subnets, CNI and DNS domain.",
    examples: [{
      value: {
        cni: { name: "flannel" },
        dnsDomain: "cluster.local",
        podSubnets: ["10.244.0.0/16"],
        serviceSubnets: ["10.96.0.0/12"],
      },
    }],
    effect: now(),
  }),
  token: optional(scalar(text), {
    doc: "The bootstrap token that kubelets use to join the cluster: `[a-z0-9]{6}.[a-z0-9]{16}`.",
    examples: [{ value: "wlzjyw.bei2zfylhs2by0wd" }],
    secret: true,
    effect: now("kubelet"),
  }),
  aescbcEncryptionSecret: always(scalar(text), {
    doc: "The key that encrypts Secrets in etcd with aescbc: 32 bytes in base64.\n" +
      "It is empty in new clusters, which use secretbox. An existing cluster must keep its keys.",
    examples: [{ value: EXAMPLE_SECRET }],
    secret: true,
    effect: now(API_SERVER),
  }),
  secretboxEncryptionSecret: optional(scalar(text), {
    doc: "The key that encrypts Secrets in etcd with secretbox: 32 bytes in base64.\nIf both " +
      "keys are set, this one encrypts, unless `encryptionKeys` has another order.",
    secret: true,
    effect: now(API_SERVER),
  }),
  encryptionKeys: optional(list(secretsKey), {
    doc: "The names and order of the keys for Secrets in etcd.\nThe first key encrypts, and all " +
      "of them decrypt. etcd stores the key's name with each Secret, so an existing cluster " +
      "must keep its names.",
    default: "the secretbox key as key2, then the aescbc key as key1",
    examples: [{ value: [{ provider: "secretbox", name: "key1", secret: EXAMPLE_SECRET }] }],
    effect: now(API_SERVER),
  }),
  ca: optional(pemPair, {
    doc: "The Kubernetes CA.",
    examples: [{ value: EXAMPLE_PEM }],
    effect: now("kubelet", ...CONTROL_PLANE),
  }),
  acceptedCAs: optional(list(pemCertificate), {
    doc:
      "Additional CAs that Kubernetes trusts.\n`talosctl rotate-ca` sets them while it rotates " +
      "`ca`.",
    examples: [{ value: [{ crt: EXAMPLE_PEM.crt }] }],
    effect: now("kubelet", ...CONTROL_PLANE),
  }),
  aggregatorCA: optional(pemPair, {
    doc: "The front proxy CA, used for API server extensions.\nAny additional certificates in " +
      "`crt` are also trusted.",
    examples: [{ value: EXAMPLE_PEM }],
    effect: now(API_SERVER),
  }),
  serviceAccount: optional(pemKey, {
    doc: "The key that signs service account tokens.\nAny public keys that follow it in `key` " +
      "are also used to verify tokens.",
    examples: [{ value: { key: EXAMPLE_PEM.key } }],
    effect: now(API_SERVER, "kube-controller-manager"),
  }),
  apiServer: optional(apiServer, {
    doc: "Settings for the Kubernetes API server.",
    examples: [{ value: { image: IMAGES.apiServer, certSANs: ["1.2.3.4", "4.5.6.7"] } }],
    effect: now(API_SERVER),
  }),
  controllerManager: optional(controllerManager, {
    doc: "Settings for the controller manager.",
    examples: [{ value: { image: IMAGES.controllerManager } }],
    effect: now("kube-controller-manager"),
  }),
  proxy: optional(proxy, {
    doc: "Settings for kube-proxy.",
    examples: [{ value: { image: IMAGES.proxy, mode: "ipvs" } }],
    effect: now("kube-proxy"),
  }),
  scheduler: optional(scheduler, {
    doc: "Settings for the scheduler.",
    examples: [{ value: { image: IMAGES.scheduler } }],
    effect: now("kube-scheduler"),
  }),
  etcd: optional(etcd, {
    doc: "Settings for etcd.",
    examples: [{
      value: { image: IMAGES.etcd, ca: EXAMPLE_PEM, extraArgs: { "election-timeout": "5000" } },
    }],
    effect: REBOOT,
  }),
  backup: optional(backup, {
    doc: "Backs up etcd and the cluster's secrets to an S3 bucket on a schedule.",
    effect: now(),
  }),
  podCheckpointer: optional(podCheckpointer, {
    doc: "Settings for the pod checkpointer. Has no effect, and is only accepted so that old " +
      "files still load.",
    effect: now(),
  }),
  coreDNS: optional(coreDns, {
    doc: "Settings for CoreDNS.",
    examples: [{ value: { image: IMAGES.coreDns } }],
    effect: now("coredns"),
  }),
  externalCloudProvider: optional(cloudProvider, {
    doc: "Settings for an external cloud controller manager.",
  }),
  extraManifests: optional(list(scalar(text)), {
    doc: "URLs of additional manifests.\nThey are applied at each boot and after each change. " +
      OBJECTS_STAY,
    examples: [{
      value: ["https://www.example.com/manifest1.yaml", "https://www.example.com/manifest2.yaml"],
    }],
    effect: now(),
  }),
  extraManifestHeaders: optional(map("header", scalar(text)), {
    doc: "HTTP headers for downloading `extraManifests`.",
    examples: [{ value: { "Authorization": "Bearer example-token" } }],
    secret: true,
    restorable: true,
    effect: now(),
  }),
  inlineManifests: optional(list(inlineManifest), {
    doc: "Additional manifests.\nThey are applied at each boot and after each change. " +
      OBJECTS_STAY,
    examples: [{
      value: [{
        name: "namespace-ci",
        contents: "apiVersion: v1\nkind: Namespace\nmetadata:\n  name: ci\n",
      }],
    }],
    effect: now(),
  }),
  adminKubeconfig: optional(adminKubeconfig, {
    doc: "Settings for the administrator's kubeconfig.",
    examples: [{ value: { certLifetime: 3_600_000 } }],
    effect: now(),
  }),
  allowSchedulingOnControlPlanes: optional(scalar(bool), {
    doc: "Allows workloads on control plane nodes.",
    default: "false",
    effect: now("kubelet"),
  }),
  allowSchedulingOnMasters: optional(scalar(bool), {
    doc: "The former name of `allowSchedulingOnControlPlanes`, which takes precedence over it.",
    effect: now("kubelet"),
  }),
});
