/** Derives the settings of the control plane from the machine configuration. */
import {
  configuredImages,
  hasFlannel,
  hasNetworkPolicies,
  IMAGES,
  isControlPlane,
  type MachineConfig,
  machineType,
} from "$lib/config/mod.ts";
import { type Controller, type ControllerRuntime, exclusive, weak } from "$lib/cosi/mod.ts";
import {
  ACTIVE_CONFIG,
  type ApiServerConfig,
  type ControllerManagerConfig,
  type ControlPlaneConfigs,
  type ExtraManifest,
  type ExtraManifestsConfig,
  type ExtraVolume,
  KubernetesControlPlaneConfig,
  MACHINE_TYPE,
  MachineType,
  NodeAddress,
  type SchedulerConfig,
  type SystemManifestsConfig,
} from "$lib/resources/mod.ts";
import { clusterNetwork, dnsServiceIps, localApiPort } from "../../config/cluster_network.ts";
import { MachineConfigResource } from "../../config/store.ts";
import { LOCAL_ETCD } from "../../etcd/data.ts";
import { hostNames } from "../../identity/names.ts";
import { nodeAddresses } from "../../identity/subnets.ts";
import { AUDIT_VOLUME } from "./audit_log.ts";

/** ID prefix that sorts the manifests of the pod network before those of the user. */
const CNI_PRIORITY = "05";
const CLOUD_PRIORITY = "30";
const EXTRA_PRIORITY = "99";

/** Returns the settings of the control plane components. Empty on a worker. */
export function controlPlaneConfigs(
  config: MachineConfig,
  addresses: readonly string[] = [],
): ControlPlaneConfigs | Record<never, never> {
  if (!isControlPlane(config)) return {};
  return {
    "kube-apiserver": apiServer(config, addresses),
    "kube-controller-manager": controllerManager(config),
    "kube-scheduler": scheduler(config),
    "system-manifests": systemManifests(config),
    "extra-manifests": extraManifests(config),
  };
}

/** Returns the fields among the given keys that are set. */
function given<T extends object, K extends keyof T>(section: T | undefined, ...keys: K[]) {
  const entries = keys.flatMap((key) => section?.[key] === undefined ? [] : [[key, section[key]]]);
  return Object.fromEntries(entries) as Partial<Pick<T, K>>;
}

function apiServer(config: MachineConfig, addresses: readonly string[]): ApiServerConfig {
  const { apiServer, controlPlane } = config.cluster;
  // With the flag, the pod restarts when another address is chosen.
  const [address] = nodeAddresses(config, addresses) ?? [];
  return {
    ...given(apiServer, "env", "resources", "admissionControl", "auditPolicy", "authentication"),
    image: configuredImages(config).apiServer,
    cloudProvider: "",
    controlPlaneEndpoint: controlPlane.endpoint,
    etcdServers: [LOCAL_ETCD],
    localPort: localApiPort(config),
    serviceCIDR: clusterNetwork(config).serviceSubnets.join(","),
    extraArgs: { ...address ? { "advertise-address": address } : {}, ...apiServer?.extraArgs },
    extraVolumes: volumes(apiServer),
  };
}

function controllerManager(config: MachineConfig): ControllerManagerConfig {
  const { controllerManager } = config.cluster;
  const { podSubnets, serviceSubnets } = clusterNetwork(config);
  return {
    ...given(controllerManager, "env", "resources"),
    image: configuredImages(config).controllerManager,
    cloudProvider: config.cluster.externalCloudProvider?.enabled ? "external" : "",
    podCIDR: podSubnets.join(","),
    serviceCIDR: serviceSubnets.join(","),
    extraArgs: controllerManager?.extraArgs ?? {},
    extraVolumes: volumes(controllerManager),
  };
}

function scheduler(config: MachineConfig): SchedulerConfig {
  const { scheduler } = config.cluster;
  return {
    ...given(scheduler, "env", "resources", "config"),
    image: configuredImages(config).scheduler,
    extraArgs: scheduler?.extraArgs ?? {},
    extraVolumes: volumes(scheduler),
  };
}

function systemManifests(config: MachineConfig): SystemManifestsConfig {
  const { controlPlane, proxy, coreDNS, network: { cni } = {} } = config.cluster;
  const network = clusterNetwork(config);
  const dnsIps = dnsServiceIps(network);
  // Third-party manifests expect a service named kube-dns. It gets this address.
  const dnsServiceIP = dnsIps.find((ip) => !ip.includes(":")) ?? dnsIps[0] ?? "";
  return {
    server: controlPlane.endpoint,
    clusterDomain: network.dnsDomain,
    podCIDRs: network.podSubnets.join(","),
    firstPodCIDR: network.podSubnets[0] ?? "",
    proxyEnabled: !(proxy?.disabled ?? false),
    proxyImage: configuredImages(config).proxy,
    proxyMode: proxy?.mode ?? "nftables",
    proxyExtraArgs: proxy?.extraArgs ?? {},
    ...coreDNS?.disabled ? { coreDNSDisabled: true } : {},
    coreDNSImage: coreDNS?.image ?? IMAGES.coreDns,
    dnsServiceIP,
    dnsServiceIPv6: dnsIps.find((ip) => ip !== dnsServiceIP && ip.includes(":")) ?? "",
    flannelEnabled: hasFlannel(config),
    ...cni?.flannel?.extraArgs ? { flannelExtraArgs: cni.flannel.extraArgs } : {},
    flannelImage: IMAGES.flannel,
    ...hasNetworkPolicies(config) ? { networkPoliciesImage: IMAGES.networkPolicies } : {},
  };
}

/**
 * Returns the add-ons that a configuration enables, by the name of their DaemonSet or Deployment.
 */
export function enabledAddons(config: MachineConfig): string[] {
  const { proxy, coreDNS } = config.cluster;
  return [
    ...hasFlannel(config) ? ["kube-flannel"] : [],
    ...hasNetworkPolicies(config) ? ["kube-network-policies"] : [],
    ...proxy?.disabled ? [] : ["kube-proxy"],
    ...coreDNS?.disabled ? [] : ["coredns"],
  ];
}

function extraManifests({ cluster }: MachineConfig): ExtraManifestsConfig {
  const { network: { cni } = {}, extraManifests = [], extraManifestHeaders = {} } = cluster;
  const { inlineManifests = [], externalCloudProvider: cloud } = cluster;
  const cniUrls = cni?.name === "custom" ? cni.urls ?? [] : [];
  return {
    extraManifests: [
      ...cniUrls.map((url): ExtraManifest => ({ url, priority: CNI_PRIORITY, extraHeaders: {} })),
      ...(cloud?.enabled ? cloud.manifests ?? [] : [])
        .map((url): ExtraManifest => ({ url, priority: CLOUD_PRIORITY, extraHeaders: {} })),
      ...extraManifests.map((url): ExtraManifest => ({
        url,
        priority: EXTRA_PRIORITY,
        extraHeaders: extraManifestHeaders,
      })),
      ...inlineManifests.map(({ name, contents }): ExtraManifest => ({
        url: name,
        text: contents,
        priority: EXTRA_PRIORITY,
        extraHeaders: {},
      })),
    ],
  };
}

interface Volume {
  readonly hostPath: string;
  readonly mountPath: string;
  readonly readonly?: boolean;
}

function volumes(component: { readonly extraVolumes?: readonly Volume[] } | undefined) {
  const names = new Set(["secrets", AUDIT_VOLUME.name]);
  return (component?.extraVolumes ?? []).map(
    ({ hostPath, mountPath, readonly }, i): ExtraVolume => {
      let name = volumeName(mountPath);
      // Different paths can lead to the same name: /a/b and /a-b.
      if (name === "" || names.has(name)) name = `extra-${i}`;
      names.add(name);
      return { name, hostPath, mountPath, readonly: readonly ?? false };
    },
  );
}

const MAX_VOLUME_NAME = 63;

/** Converts a mount path to a volume name: `/etc/my_dir/policy.yaml` → `etc-my-dir-policy-yaml`. */
export function volumeName(mountPath: string): string {
  const words = mountPath.toLowerCase().split(/[^a-z0-9]+/).filter((word) => word !== "");
  return words.join("-").slice(-MAX_VOLUME_NAME).replace(/^-/, "");
}

/** Updates the KubernetesControlPlaneConfig resources on control planes. */
export class K8sControlPlaneController implements Controller {
  readonly name = "config.K8sControlPlaneController";
  readonly inputs = [weak(MachineConfigResource, ACTIVE_CONFIG), weak(NodeAddress)];
  readonly outputs = [exclusive(KubernetesControlPlaneConfig)];

  async run(rt: ControllerRuntime): Promise<void> {
    for await (const pass of rt.passes()) {
      const config = (await pass.find(MachineConfigResource, ACTIVE_CONFIG))?.config;
      const specs = config ? controlPlaneConfigs(config, hostNames(config).addresses) : {};
      for (const [id, spec] of Object.entries(specs)) {
        await pass.put(KubernetesControlPlaneConfig, id, spec);
      }
    }
  }
}

export class MachineTypeController implements Controller {
  readonly name = "config.MachineTypeController";
  readonly inputs = [weak(MachineConfigResource, ACTIVE_CONFIG)];
  readonly outputs = [exclusive(MachineType)];

  async run(rt: ControllerRuntime): Promise<void> {
    for await (const pass of rt.passes()) {
      const config = (await pass.find(MachineConfigResource, ACTIVE_CONFIG))?.config;
      await pass.put(MachineType, MACHINE_TYPE, config ? machineType(config) : "unknown");
    }
  }
}
