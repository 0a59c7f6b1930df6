/** The controllers that write the static pods of the control plane. */
import { isDeepStrictEqual } from "node:util";
import { filesystemSpace } from "$ffi/mount.ts";
import { writeFileDurable } from "$ffi/sync.ts";
import { systemClock } from "$lib/clock/mod.ts";
import { pullProblem } from "$lib/containerd/mod.ts";
import {
  type Controller,
  type ControllerRuntime,
  exclusive,
  type Pass,
  shared,
  weak,
} from "$lib/cosi/mod.ts";
import { type EtcdCall, EtcdClient, readKey, untilChanged, writeKey } from "$lib/etcd/mod.ts";
import type { SecureTarget } from "$lib/http/mod.ts";
import { KubeClient, KubeConnection } from "$lib/kube/mod.ts";
import {
  type ApiServerConfig,
  type ControllerManagerConfig,
  type ControlPlaneConfigs,
  K8S_CERTS,
  KubernetesControlPlaneConfig,
  type KubernetesObject,
  KubernetesSecrets,
  ProblemResource,
  putProblems,
  ROOT_K8S,
  type RootKubernetesSpec,
  RootSecrets,
  type SchedulerConfig,
  SecretStatus,
  type SecretStatusSpec,
  Service,
  STATIC_POD_SECRETS,
  StaticPod,
} from "$lib/resources/mod.ts";
import { STATIC_PODS_DIR } from "$lib/role/paths.ts";
import type { Latest } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { type Environment, outsideClient } from "../../settings/environment.ts";
import { apiServersOf, kubeletTarget, kubeTarget, localApiUrl } from "../../etcd/access.ts";
import { BootstrapStatusController, type EtcdKeys } from "../../etcd/bootstrap_status.ts";
import {
  KubeletApprovalController,
  type KubeletApprovalDeps,
} from "../approval/kubelet_approval.ts";
import { EndpointController, type EndpointDeps } from "../endpoint/endpoint.ts";
import { previousInUse } from "../kubelet/image.ts";
import {
  AdvertisedAddress,
  advertisedAddress,
  kubeletPods,
  type KubeletPodsDeps,
  KubeletStaticPodController,
} from "../kubelet/pods.ts";
import {
  applyToCluster,
  type CheckReady,
  ExtraManifestController,
  type FetchText,
  fetchText,
  ManifestApplyController,
  type ManifestApplyDeps,
  ManifestController,
} from "../manifests/apply.ts";
import { removeNetworkPolicies } from "../manifests/network_policies.ts";
import { finishRestore } from "../restore/cleanup.ts";
import { CaStatusController, type CaStatusDeps } from "../secrets/ca_status.ts";
import { podTokens } from "../secrets/pod_tokens.ts";
import { RenderSecretsStaticPodController, type SecretPlace } from "../secrets/secret_files.ts";
import { withAuditLimits } from "./audit_log.ts";
import {
  apiServerPod,
  type Component,
  COMPONENT_UIDS,
  controllerManagerPod,
  type PodVersions,
  schedulerPod,
  secretPath,
  SECRETS_DIR,
  withSecrets,
} from "./pods.ts";
import type { PodImages } from "./pull_ahead.ts";

/** Returns the controllers in the order of their dependencies. */
export function kubernetesControllers(deps: KubernetesDeps): Controller[] {
  return [
    new BootstrapStatusController(deps),
    new RenderSecretsStaticPodController(deps),
    new ControlPlaneStaticPodController(deps),
    new KubeletStaticPodController(deps.kubelet),
    new EndpointController(deps.controlPlanes),
    new KubeletApprovalController(deps.approval),
    new CaStatusController(deps.cas),
    new ManifestController(),
    new ExtraManifestController(deps),
    new ManifestApplyController(deps),
  ];
}

/** How often to check whether the API server is ready. */
const POLL_MS = 2_000;
/** How long to wait before another attempt to pull an image. */
const PULL_RETRY_MS = 30_000;

/**
 * Updates the StaticPod resources of the control plane. Creates the API server when etcd is
 * healthy, and the other pods when the API server is ready. Does not remove pods if etcd or the API
 * server fails later.
 */
export class ControlPlaneStaticPodController implements Controller {
  readonly name = "k8s.ControlPlaneStaticPodController";
  readonly inputs = [
    weak(KubernetesControlPlaneConfig),
    weak(SecretStatus, STATIC_POD_SECRETS),
    weak(Service, "etcd"),
    weak(RootSecrets, ROOT_K8S),
    weak(KubernetesSecrets, K8S_CERTS),
  ];
  readonly outputs = [exclusive(StaticPod), shared(ProblemResource)];
  /** The state of each new image that is being pulled or was pulled. */
  readonly #images = new Map<string, "pulling" | "pulled">();
  /** The error of the last attempt to pull each new image. */
  readonly #pullErrors = new Map<string, unknown>();
  /** The last image of each component, even if its record could not be written. */
  readonly #recorded = new Map<Component, string>();
  /** Fixed until the next boot, because changing the flag would restart the API server. */
  #verifiesKubelets: boolean | undefined;
  /** Fixed for the same reason: the size of some filesystems, such as ZFS, varies. */
  #varBytes: number | undefined;

  constructor(
    readonly deps: Pick<
      KubernetesDeps,
      | "checkReady"
      | "images"
      | "decideKubeletVerification"
      | "isOff"
      | "isPaused"
      | "stepAside"
      | "varBytes"
    >,
  ) {}

  async run(rt: ControllerRuntime): Promise<void> {
    const { isOff, isPaused } = this.deps;
    if (isOff) rt.wakeOn(isOff);
    if (isPaused) rt.wakeOn(isPaused);
    for await (const pass of rt.passes()) {
      if (isOff?.value) {
        // The next cluster can have decided otherwise.
        this.#verifiesKubelets = undefined;
        continue;
      }
      const secrets = await pass.find(SecretStatus, STATIC_POD_SECRETS);
      if (!secrets?.ready) continue;
      const existing = new Set((await pass.list(StaticPod)).map(({ metadata }) => metadata.id));
      const etcd = await pass.find(Service, "etcd");
      const awaitsEtcd = !existing.has("kube-apiserver") && !etcd?.healthy;
      if (awaitsEtcd || isPaused?.value) {
        pass.keepOutputs();
        if (existing.has("kube-apiserver")) await pass.drop(StaticPod, "kube-apiserver");
        continue;
      }
      this.#verifiesKubelets ??= await this.deps.decideKubeletVerification(rt.signal);
      const apiServer = await this.#put(rt, pass, "kube-apiserver", secrets);
      if (!apiServer) continue;
      const canStartOthers = existing.has("kube-scheduler") ||
        await this.#isReady(pass, apiServer as ApiServerConfig, rt.signal);
      if (!canStartOthers) {
        pass.requeueAfter(POLL_MS);
        continue;
      }
      await this.#put(rt, pass, "kube-controller-manager", secrets);
      await this.#put(rt, pass, "kube-scheduler", secrets);
    }
  }

  /**
   * Updates the pod of a component, and returns its settings, if there are any. The pod keeps its
   * old image until the new one is pulled, also across a reboot: the kubelet would stop the pod
   * first and then pull. Meanwhile, new secrets restart a running pod, but new flags do not,
   * because they may need the new image.
   */
  async #put(rt: ControllerRuntime, pass: Pass, component: Component, files: SecretStatusSpec) {
    const config = await pass.resource(KubernetesControlPlaneConfig, component);
    if (config?.metadata.phase !== "running") return undefined;
    const secrets = files.changedIn[component] ?? "0";
    const versions = { config: String(config.metadata.version), secrets };
    const settings = component === "kube-apiserver"
      ? this.#withNodeFlags(config.spec as ApiServerConfig)
      : config.spec;
    let pod = podOf(component, settings, versions);
    const present = await pass.find(StaticPod, component);
    const image = imageOf(pod);
    const last = present ? imageOf(present) : await this.#lastImage(component);
    const has = async (name: string) =>
      this.#images.get(name) === "pulled" || await this.deps.images.has(name);
    const isUpdate = last !== "" && last !== image;
    if (isUpdate && !await has(image) && (present || await has(last))) {
      this.#pull(image, rt);
      pass.requeueAfter(PULL_RETRY_MS);
      if (this.#pullErrors.has(image)) {
        const cause = pullProblem(image, `Cannot pull ${image}`, this.#pullErrors.get(image));
        await putProblems(pass, [previousInUse(component, cause)]);
      }
      pod = present
        ? withSecrets(present, secrets)
        : podOf(component, { ...settings, image: last }, versions);
    } else {
      await this.#record(component, image, rt);
    }
    const restartsApiServer = component === "kube-apiserver" && present !== undefined &&
      !isDeepStrictEqual(present, pod);
    using _absence = restartsApiServer ? await this.deps.stepAside?.() : undefined;
    await pass.put(StaticPod, component, pod);
    return config.spec;
  }

  /** Adds the flags that depend on the state of this machine and its cluster. */
  #withNodeFlags(config: ApiServerConfig): ApiServerConfig {
    this.#varBytes ??= this.deps.varBytes?.() ?? Infinity;
    const limited = withAuditLimits(config, this.#varBytes);
    return this.#verifiesKubelets ? verifyingKubelets(limited) : limited;
  }

  /** Pulls an image, and then requests another pass. */
  #pull(image: string, rt: ControllerRuntime): void {
    if (this.#images.has(image)) return;
    this.#images.set(image, "pulling");
    this.deps.images.pull(image, rt.signal).then(() => {
      this.#images.set(image, "pulled");
      rt.wake();
    }, (error: unknown) => {
      this.#images.delete(image);
      this.#pullErrors.set(image, error);
      rt.log(`Cannot pull ${image}, so the pod keeps its previous image: ${messageOf(error)}`);
    });
  }

  /** Returns the image that a component had before the reboot, or an empty string. */
  async #lastImage(component: Component): Promise<string> {
    return await Deno.readTextFile(this.#recordOf(component)).catch(() => "");
  }

  async #record(component: Component, image: string, rt: ControllerRuntime): Promise<void> {
    if (this.#recorded.get(component) === image) return;
    this.#recorded.set(component, image);
    try {
      await writeFileDurable(this.#recordOf(component), image);
    } catch (error) {
      // The pod also starts when the disk is full.
      rt.log(`Cannot record the image of ${component}: ${messageOf(error)}`);
    }
  }

  #recordOf(component: Component): string {
    return `${this.deps.images.records}/last-image-${component}`;
  }

  async #isReady(pass: Pass, config: ApiServerConfig, signal: AbortSignal): Promise<boolean> {
    const root = await pass.find(RootSecrets, ROOT_K8S) as RootKubernetesSpec | undefined;
    const certificates = await pass.find(KubernetesSecrets, K8S_CERTS);
    if (!root || !certificates) return false;
    const target = kubeTarget(localApiUrl(config), root, certificates);
    return await this.deps.checkReady(target, signal).then(() => true, () => false);
  }
}

/** Adds the flag with which the API server verifies kubelets, unless the user has set it. */
function verifyingKubelets(config: ApiServerConfig): ApiServerConfig {
  const ca = secretPath("kube-apiserver", "ca.crt");
  return { ...config, extraArgs: { "kubelet-certificate-authority": ca, ...config.extraArgs } };
}

/** The etcd key of clusters whose API servers verify kubelets. */
const VERIFIED_KUBELETS_KEY = "talos:v1:verifiedKubelets";
/** Exists as soon as an API server has run in the cluster. */
const DEFAULT_NAMESPACE_KEY = "/registry/namespaces/default";

/**
 * Returns whether the API server has to verify the certificates of kubelets. It does in all
 * clusters that our nodes have created. Clusters from Talos can have kubelets with self-signed
 * certificates. The first call in a new cluster stores the decision in etcd.
 */
export async function decideKubeletVerification(
  etcd: EtcdClient,
  call: EtcdCall,
): Promise<boolean> {
  if ((await readKey(etcd, VERIFIED_KUBELETS_KEY, call)).value !== undefined) return true;
  if ((await readKey(etcd, DEFAULT_NAMESPACE_KEY, call)).value !== undefined) return false;
  await writeKey(etcd, VERIFIED_KUBELETS_KEY, "true", call);
  return true;
}

export function imageOf({ spec }: KubernetesObject): string {
  const { containers } = spec as { readonly containers: readonly { readonly image: string }[] };
  return containers[0]?.image ?? "";
}

export function podOf(
  component: Component,
  config: ControlPlaneConfigs[keyof ControlPlaneConfigs],
  versions: PodVersions,
): ReturnType<typeof schedulerPod> {
  switch (component) {
    case "kube-apiserver":
      return apiServerPod(config as ApiServerConfig, versions);
    case "kube-controller-manager":
      return controllerManagerPod(config as ControllerManagerConfig, versions);
    case "kube-scheduler":
      return schedulerPod(config as SchedulerConfig, versions);
  }
}

/** Side effects of the controllers: files, kubelet, etcd, API server, network. */
export interface KubernetesDeps {
  readonly secrets: SecretPlace;
  readonly kubelet: KubeletPodsDeps;
  readonly keys: EtcdKeys;
  readonly checkReady: CheckReady;
  readonly decideKubeletVerification: (signal: AbortSignal) => Promise<boolean>;
  readonly images: PodImages;
  readonly controlPlanes: EndpointDeps;
  readonly approval: KubeletApprovalDeps;
  readonly cas: CaStatusDeps;
  readonly fetchText: FetchText;
  readonly apply: ManifestApplyDeps["apply"];
  readonly removePolicies?: NonNullable<ManifestApplyDeps["removePolicies"]>;
  readonly finishRestore?: NonNullable<ManifestApplyDeps["finishRestore"]>;
  /** Returns the size of /var. Default: unlimited. */
  readonly varBytes?: () => number;
  /** While this is true, the control plane has no pods. Default: never. */
  readonly isOff?: Latest<boolean>;
  /** While this is true, it has no API server. Default: never. */
  readonly isPaused?: Latest<boolean>;
  /** Hands over the virtual IPs before the API server restarts. */
  readonly stepAside?: () => Promise<Disposable>;
}

/** Returns the side effects for a real node. */
export function hostKubernetes(
  host: {
    /** Whether the configuration of the network has changed since the boot. */
    readonly isReconfigured: () => boolean;
    readonly nodename: () => string;
    readonly environment: () => Environment;
    readonly apiSettings: CaStatusDeps["apiSettings"];
    readonly controlPlaneNames: KubeletApprovalDeps["controlPlanes"];
    readonly knownNodes: KubeletApprovalDeps["knownNodes"];
    readonly apiServers: NonNullable<EndpointDeps["apiServers"]>;
    readonly balancerUrl: () => string | undefined;
    readonly images: PodImages;
    readonly localEtcd: () => Promise<EtcdClient>;
    readonly isOff: Latest<boolean>;
    readonly isPaused: Latest<boolean>;
    readonly stepAside: () => Promise<Disposable>;
    readonly log: (line: string) => void;
  },
): KubernetesDeps {
  const { nodename, environment, apiSettings, controlPlaneNames, images } = host;
  const { apiServers, balancerUrl, localEtcd, isReconfigured, log } = host;
  const open = (target: SecureTarget) => new KubeClient(target);
  const readiness = (): CheckReady => {
    const connection = new KubeConnection(open);
    return async (target, signal) => await connection.to(target).ready({ signal });
  };
  const endpoints = new KubeConnection(open);
  return {
    secrets: { directory: SECRETS_DIR, uids: COMPONENT_UIDS },
    kubelet: {
      manifests: STATIC_PODS_DIR,
      listPods: kubeletPods(nodename),
      address: new AdvertisedAddress({
        advertised: advertisedAddress(),
        isReconfigured,
        own: () => Deno.networkInterfaces().map(({ address }) => address),
        clock: systemClock,
      }),
    },
    keys: {
      async read(target, key, signal) {
        using etcd = new EtcdClient(target);
        return await readKey(etcd, key, { signal });
      },
      async untilChanged(target, key, since) {
        using etcd = new EtcdClient(target);
        await untilChanged(etcd, key, since);
      },
    },
    images,
    async decideKubeletVerification(signal) {
      using etcd = await localEtcd();
      return await decideKubeletVerification(etcd, { signal });
    },
    checkReady: readiness(),
    controlPlanes: {
      apiServers,
      balancerUrl,
      asKubelet: () => kubeletTarget(),
      list: async (target, signal) => await apiServersOf(endpoints.to(target), { signal }),
      save: (addresses) => controlPlaneNames.save(addresses),
    },
    approval: {
      open,
      controlPlanes: controlPlaneNames,
      knownNodes: host.knownNodes,
      clock: systemClock,
      log,
    },
    cas: {
      apiSettings,
      checkReady: readiness(),
      read: (path) => Deno.readTextFile(path),
      podTokens,
      modifiedMs: async (path) => (await Deno.stat(path)).mtime?.getTime() ?? 0,
    },
    fetchText: async (url, options) => {
      using client = await outsideClient(url, environment());
      return await fetchText(url, { ...options, client });
    },
    apply: applyToCluster,
    async removePolicies({ api }, signal) {
      using kube = open(api);
      await removeNetworkPolicies(kube, signal);
    },
    async finishRestore(present, target, { log, signal }) {
      using etcd = new EtcdClient(target.etcd);
      using kube = new KubeClient(target.api);
      return await finishRestore({ etcd, kube, log }, present, signal);
    },
    isOff: host.isOff,
    isPaused: host.isPaused,
    stepAside: host.stepAside,
    varBytes: () => filesystemSpace("/var").sizeBytes,
  };
}
