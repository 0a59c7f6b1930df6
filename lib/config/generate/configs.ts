import type { PemPair } from "$lib/pki/mod.ts";
import { encodeConfig } from "../encode.ts";
import type { ClusterSection, MachineConfig, MachineSection } from "../schema/document.ts";
import { contractOf, secretboxOf, type SecretsBundle } from "./secrets.ts";
import { checkEndpoint, splitUrl } from "../endpoint.ts";
import { IMAGES, KUBERNETES_VERSION, kubernetesImages } from "./images.ts";

type Network = NonNullable<ClusterSection["network"]>;
type Registries = NonNullable<MachineSection["registries"]>;

export interface GenerateInput {
  readonly clusterName: string;
  /** `https://<host>[:<port>]` */
  readonly endpoint: string;
  readonly secrets: SecretsBundle;
  readonly additionalSans?: readonly string[];
  readonly dnsDomain?: string;
  readonly podSubnets?: readonly string[];
  readonly serviceSubnets?: readonly string[];
  readonly cni?: NonNullable<Network["cni"]>;
  readonly installDisk?: string;
  readonly installImage?: string;
  readonly installExtraKernelArgs?: readonly string[];
  /** Default: the newest supported version. */
  readonly kubernetesVersion?: string;
  /** Default: the newest etcd. If it is empty, the configuration names no image. */
  readonly etcdImage?: string;
  readonly persist?: boolean;
  readonly debug?: boolean;
  readonly registryMirrors?: NonNullable<Registries["mirrors"]>;
  readonly registryConfig?: NonNullable<Registries["config"]>;
  readonly network?: NonNullable<MachineSection["network"]>;
  readonly disks?: NonNullable<MachineSection["disks"]>;
  readonly systemDiskEncryption?: NonNullable<MachineSection["systemDiskEncryption"]>;
  readonly allowSchedulingOnMasters?: boolean;
  /** The release to generate for, such as `v0.8`. */
  readonly talosVersion?: string;
}

/** Enforces `baseline`. Violations of `restricted` only cause warnings and audit entries. */
export const POD_SECURITY = {
  apiVersion: "pod-security.admission.config.k8s.io/v1",
  kind: "PodSecurityConfiguration",
  defaults: {
    "enforce": "baseline",
    "enforce-version": "latest",
    "audit": "restricted",
    "audit-version": "latest",
    "warn": "restricted",
    "warn-version": "latest",
  },
  // With the empty lists, JSON patches for Talos 1.x can add to them.
  exemptions: { namespaces: ["kube-system"], runtimeClasses: [], usernames: [] },
};

export type ConfigKind = "init" | "controlplane" | "join";

/** Returns the configurations of a new cluster as YAML with comments and examples. */
export function generateConfigs(input: GenerateInput): Readonly<Record<ConfigKind, string>> {
  const options = { comments: true, examples: true };
  return {
    init: encodeConfig(generateConfig("init", input), options),
    controlplane: encodeConfig(generateConfig("controlplane", input), options),
    join: encodeConfig(generateConfig("join", input), options),
  };
}

/**
 * Returns one configuration of a new cluster.
 * @throws {TypeError} when the endpoint is invalid
 */
export function generateConfig(kind: ConfigKind, input: GenerateInput): MachineConfig {
  // `gen config` refuses http. The API of 0.9 accepts it.
  checkEndpoint(input.endpoint, ["https", "http"]);
  contractOf(input.talosVersion);
  const worker = kind === "join";
  return {
    version: "v1alpha1",
    debug: input.debug ?? false,
    persist: input.persist ?? true,
    machine: {
      // Like 0.9, which writes `worker` into these files though it uses `join` everywhere else.
      type: worker ? "worker" : kind,
      ...machineSection(input, worker),
    },
    cluster: worker ? workerCluster(input) : controlPlaneCluster(input),
  };
}

function machineSection(input: GenerateInput, worker: boolean): Omit<MachineSection, "type"> {
  const { kubernetesVersion: version = KUBERNETES_VERSION, registryMirrors, registryConfig } =
    input;
  return {
    token: input.secrets.machineToken,
    // A worker verifies the control plane with the certificate and must not have the key.
    ca: worker ? withoutKey(input.secrets.ca) : input.secrets.ca,
    certSANs: input.additionalSans ?? [],
    kubelet: { image: kubernetesImages(version).kubelet },
    network: input.network ?? {},
    ...(input.disks ? { disks: input.disks } : {}),
    install: {
      disk: input.installDisk ?? "/dev/sda",
      ...(input.installExtraKernelArgs ? { extraKernelArgs: input.installExtraKernelArgs } : {}),
      image: input.installImage ?? IMAGES.installer,
      bootloader: true,
      wipe: false,
    },
    registries: {
      ...(registryMirrors ? { mirrors: registryMirrors } : {}),
      ...(registryConfig ? { config: registryConfig } : {}),
    },
    ...(input.systemDiskEncryption ? { systemDiskEncryption: input.systemDiskEncryption } : {}),
  };
}

function controlPlaneCluster(input: GenerateInput): ClusterSection {
  const { secrets, kubernetesVersion: version = KUBERNETES_VERSION } = input;
  const { etcdImage = IMAGES.etcd } = input;
  const images = kubernetesImages(version);
  const host = splitUrl(input.endpoint).host;
  return {
    controlPlane: { endpoint: input.endpoint },
    clusterName: input.clusterName,
    network: clusterNetwork(input),
    token: secrets.bootstrapToken,
    aescbcEncryptionSecret: secrets.aescbcEncryptionSecret,
    ...secretboxOf(secrets),
    ca: secrets.kubernetesCa,
    ...(secrets.aggregatorCa ? { aggregatorCA: secrets.aggregatorCa } : {}),
    ...(secrets.serviceAccountKey ? { serviceAccount: { key: secrets.serviceAccountKey } } : {}),
    apiServer: {
      image: images.apiServer,
      certSANs: [...new Set([host, ...(input.additionalSans ?? [])])],
      admissionControl: [{ name: "PodSecurity", configuration: POD_SECURITY }],
    },
    controllerManager: { image: images.controllerManager },
    proxy: { image: images.proxy },
    scheduler: { image: images.scheduler },
    etcd: { ...(etcdImage ? { image: etcdImage } : {}), ca: secrets.etcdCa },
    ...(input.allowSchedulingOnMasters ? { allowSchedulingOnMasters: true } : {}),
  };
}

function workerCluster(input: GenerateInput): ClusterSection {
  return {
    controlPlane: { endpoint: input.endpoint },
    network: clusterNetwork(input),
    token: input.secrets.bootstrapToken,
    aescbcEncryptionSecret: "",
    ca: withoutKey(input.secrets.kubernetesCa),
  };
}

function clusterNetwork(input: GenerateInput): Network {
  return {
    ...(input.cni ? { cni: input.cni } : {}),
    dnsDomain: input.dnsDomain ?? "cluster.local",
    podSubnets: input.podSubnets ?? ["10.244.0.0/16"],
    serviceSubnets: input.serviceSubnets ?? ["10.96.0.0/12"],
  };
}

function withoutKey(pair: PemPair): PemPair {
  return { crt: pair.crt, key: "" };
}
