/** Writes the certificates, keys and policies that the control plane reads. */
import { join } from "node:path/posix";
import { stringify } from "yaml";
import { encryptionKeys } from "$lib/config/mod.ts";
import {
  type Controller,
  type ControllerRuntime,
  exclusive,
  type Pass,
  weak,
} from "$lib/cosi/mod.ts";
import { type PemPair, publicParts, serverChain, splitCertificates } from "$lib/pki/mod.ts";
import {
  type ApiServerConfig,
  ETCD_SECRETS,
  EtcdSecrets,
  type EtcdSecretsSpec,
  K8S_CERTS,
  KubernetesControlPlaneConfig,
  KubernetesSecrets,
  type KubernetesSecretsSpec,
  ROOT_ETCD,
  ROOT_K8S,
  type RootEtcdSpec,
  type RootKubernetesSpec,
  RootSecrets,
  type SchedulerConfig,
  SecretStatus,
  STATIC_POD_SECRETS,
} from "$lib/resources/mod.ts";
import { replaceFiles } from "../../process/files.ts";
import { authenticationSettings } from "../control_plane/authentication.ts";
import type { Component } from "../control_plane/pods.ts";
import {
  admissionConfig,
  auditPolicy,
  authenticationConfig,
  schedulerConfig,
} from "../control_plane/policies.ts";
import { apiServerNames, encodeKubeconfig } from "./pki.ts";

/** Directory and owners of the files. */
export interface SecretPlace {
  readonly directory: string;
  /** The owner of each component's files. Default: the user of this process. */
  readonly uids?: Readonly<Record<Component, number>>;
}

/** Writes the secret files of the static pods, and updates the SecretStatus resource. */
export class RenderSecretsStaticPodController implements Controller {
  readonly name = "k8s.RenderSecretsStaticPodController";
  readonly inputs = [
    weak(KubernetesSecrets, K8S_CERTS),
    weak(EtcdSecrets, ETCD_SECRETS),
    weak(RootSecrets, ROOT_ETCD),
    weak(RootSecrets, ROOT_K8S),
    weak(KubernetesControlPlaneConfig),
  ];
  readonly outputs = [exclusive(SecretStatus)];
  /** Incremented when files change that a pod reads at its start. */
  #version = 0;
  /** A new value restarts the pod of that component. */
  readonly #changedIn: Record<string, string> = {};
  /** The result of `servingSettings` for the files that were written last. */
  #serving = "";

  constructor(readonly deps: { secrets: SecretPlace }) {}

  async run(rt: ControllerRuntime): Promise<void> {
    for await (const pass of rt.passes()) {
      const sources = await sourcesOf(pass);
      if (!sources) continue;
      const scheduler = await pass.find(KubernetesControlPlaneConfig, "kube-scheduler");
      const { config } = (scheduler ?? {}) as Partial<SchedulerConfig>;
      await this.#write({ ...sources, scheduler: config });
      await pass.put(SecretStatus, STATIC_POD_SECRETS, {
        ready: true,
        version: String(this.#version),
        changedIn: { ...this.#changedIn },
      });
    }
  }

  async #write(sources: SecretSources): Promise<void> {
    const { directory, uids } = this.deps.secrets;
    const next = this.#version + 1;
    const serving = servingSettings(sources.root);
    for (const [component, files] of Object.entries(secretFiles(sources))) {
      const replace = (owns: (name: string) => boolean) =>
        replaceFiles({
          directory: join(directory, component),
          fileMode: 0o400,
          owns,
          ...(uids ? { uid: uids[component as Component] } : {}),
        }, Object.fromEntries(Object.entries(files).filter(([name]) => owns(name))));
      await replace((name) => RELOADED.has(name));
      const hasNewFiles = await replace((name) => !RELOADED.has(name));
      const hasNewSettings = component === "kube-apiserver" && serving !== this.#serving;
      if (!hasNewFiles && !hasNewSettings) continue;
      this.#version = next;
      this.#changedIn[component] = String(next);
    }
    this.#serving = serving;
  }
}

/**
 * Returns what the configuration puts into the API server's certificate. A change restarts the
 * server, so that clients connect again and a trial notices those that refuse the new certificate.
 */
function servingSettings(root: RootKubernetesSpec): string {
  const names = [...new Set(apiServerNames(root))].sort();
  return JSON.stringify([names, serverChain(root.ca.crt)]);
}

/**
 * kube-apiserver reads these files again while it runs, so a change needs no restart. They
 * change with the addresses of the machine: a pod that moves an address between control planes,
 * such as kube-vip, would restart the API servers again and again.
 */
const RELOADED: ReadonlySet<string> = new Set([
  "apiserver.crt",
  "apiserver.key",
  "etcd-client.crt",
  "etcd-client.key",
]);

/** Returns the secrets of the control plane, or undefined if some do not exist yet. */
export async function sourcesOf(pass: Pass): Promise<SecretSources | undefined> {
  const rootEtcd = await pass.find(RootSecrets, ROOT_ETCD) as RootEtcdSpec | undefined;
  const root = await pass.find(RootSecrets, ROOT_K8S) as RootKubernetesSpec | undefined;
  const etcd = await pass.find(EtcdSecrets, ETCD_SECRETS);
  const certificates = await pass.find(KubernetesSecrets, K8S_CERTS);
  const config = await pass.find(KubernetesControlPlaneConfig, "kube-apiserver");
  if (!rootEtcd || !root || !etcd || !certificates || !config) return undefined;
  const apiServer = config as ApiServerConfig;
  return { rootEtcd, root, etcd, certificates, localPort: apiServer.localPort, apiServer };
}

export interface SecretSources {
  readonly rootEtcd: RootEtcdSpec;
  readonly root: RootKubernetesSpec;
  readonly etcd: EtcdSecretsSpec;
  readonly certificates: KubernetesSecretsSpec;
  /** Port of the local API server. */
  readonly localPort: number;
  readonly apiServer?: ApiServerConfig;
  readonly scheduler?: SchedulerConfig["config"];
}

/** The content of a component's files, by file name. */
export type SecretFiles = Readonly<Record<string, string>>;

/** Returns the secret files of the control plane, by component. */
export function secretFiles(sources: SecretSources): Readonly<Record<Component, SecretFiles>> {
  return {
    "kube-apiserver": apiServerFiles(sources),
    "kube-controller-manager": {
      "ca.crt": sources.root.acceptedCAs,
      // kube-controller-manager refuses to sign with a file that has several certificates.
      "signing-ca.crt": splitCertificates(sources.root.ca.crt)[0] ?? "",
      "signing-ca.key": sources.root.ca.key,
      "service-account.key": sources.root.serviceAccount.key,
      "kubeconfig": componentKubeconfig(sources, "kube-controller-manager"),
      ...serverFiles(sources.certificates.controllerManager),
    },
    "kube-scheduler": {
      "kubeconfig": componentKubeconfig(sources, "kube-scheduler"),
      ...sources.scheduler ? { "config.yaml": schedulerConfig(sources.scheduler) } : {},
      ...serverFiles(sources.certificates.scheduler),
    },
  };
}

/**
 * Returns the files with a serving certificate. Without them, the programs create RSA keys at each
 * start, which takes many seconds on a slow machine.
 */
function serverFiles({ crt, key }: PemPair): SecretFiles {
  return { "server.crt": crt, "server.key": key };
}

function apiServerFiles(sources: SecretSources): SecretFiles {
  const { rootEtcd, root, etcd, certificates } = sources;
  const { apiServer, apiServerKubeletClient, frontProxy } = certificates;
  const authentication = authenticationSettings(sources.apiServer);
  return {
    "etcd-client-ca.crt": rootEtcd.etcdCA.crt,
    "etcd-client.crt": etcd.etcdPeer.crt,
    "etcd-client.key": etcd.etcdPeer.key,
    "ca.crt": root.acceptedCAs,
    // The chain is for clients that trust only a company's root CA, or the CA before a rotation.
    "apiserver.crt": apiServer.crt + serverChain(root.ca.crt),
    "apiserver.key": apiServer.key,
    "apiserver-kubelet-client.crt": apiServerKubeletClient.crt,
    "apiserver-kubelet-client.key": apiServerKubeletClient.key,
    "service-account.pub": publicParts(root.serviceAccount.key).join(""),
    "service-account.key": root.serviceAccount.key,
    "aggregator-ca.crt": root.aggregatorCA.crt,
    "front-proxy-client.crt": frontProxy.crt,
    "front-proxy-client.key": frontProxy.key,
    "encryptionconfig.yaml": encryptionConfig(root),
    "auditpolicy.yaml": auditPolicy(sources.apiServer?.auditPolicy),
    "admission-control-config.yaml": admissionConfig(sources.apiServer?.admissionControl),
    ...authentication && { "authentication.yaml": authenticationConfig(authentication) },
  };
}

/** Returns the kubeconfig with which a component calls the API server. */
export function componentKubeconfig(
  { root, certificates, localPort }: Pick<SecretSources, "root" | "certificates" | "localPort">,
  component: "kube-controller-manager" | "kube-scheduler",
): string {
  const { controllerManager, scheduler } = certificates;
  return encodeKubeconfig({
    cluster: root.name,
    // The local API server, because a load balancer may depend on this machine.
    server: `https://127.0.0.1:${localPort}`,
    ca: root.acceptedCAs,
    client: component === "kube-scheduler" ? scheduler : controllerManager,
    user: `system:${component}`,
  });
}

/** Encrypts new Secrets in etcd with the first key. Unencrypted ones remain readable. */
export function encryptionConfig(
  root: Pick<
    RootKubernetesSpec,
    "aesCBCEncryptionSecret" | "secretboxEncryptionSecret" | "encryptionKeys"
  >,
): string {
  const providers = encryptionKeys({ ...root, aescbcEncryptionSecret: root.aesCBCEncryptionSecret })
    .map(({ provider, name, secret }) => ({ [provider]: { keys: [{ name, secret }] } }));
  return stringify({
    apiVersion: "apiserver.config.k8s.io/v1",
    kind: "EncryptionConfiguration",
    resources: [{
      resources: ["secrets"],
      providers: [...providers, { identity: {} }],
    }],
  });
}
