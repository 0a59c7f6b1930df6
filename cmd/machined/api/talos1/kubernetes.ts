/** The types of Talos 1.x for the kubelet and the control plane. */
import { parse } from "yaml";
import { configuredImages, isControlPlane } from "$lib/config/mod.ts";
import { find } from "$lib/cosi/mod.ts";
import {
  type ControlPlaneConfigs,
  Endpoint,
  KubeletSpec,
  KubePrismEndpoint,
  KUBERNETES_ENDPOINT,
  KubernetesControlPlaneConfig,
  Manifest,
  ManifestStatus,
  Nodename,
  SecretStatus,
  StaticPod,
  StaticPodStatus,
  type SystemManifestsConfig,
} from "$lib/resources/mod.ts";
import { fullHostname, ownNodeName, servesPods } from "../../identity/names.ts";
import { admissionConfig } from "../../kubernetes/control_plane/policies.ts";
import { KUBELET_CONFIG } from "../../kubernetes/kubelet/plan.ts";
import { currentPlan } from "../../kubernetes/kubelet/service.ts";
import { proxyCommand } from "../../kubernetes/manifests/kube_proxy.ts";
import { wantedTaints } from "../../kubernetes/node/metadata.ts";
import { type Fields, IP, mapping, message, numbered, STRUCT, wrapped } from "./fields.ts";
import {
  activeConfig,
  type Specs,
  stored,
  type Talos1Type,
  type TypeSources,
  type View,
  view,
} from "./type.ts";

const MOUNT = message(numbered(1, "destination type source options"));

/**
 * Returns the field `extraArgs`. Talos 1.13 reads the flags from a second protobuf field, in which
 * each flag has a list of values.
 */
function extraArgs(number: number, numberIn113: number): Fields {
  return { extraArgs: [[number, mapping()], [numberIn113, mapping(wrapped())]] };
}

function podFields(volumes: number, resources: number): Fields {
  return {
    extraVolumes: [volumes, message(numbered(1, "name hostPath mountPath readonly"))],
    environmentVariables: [volumes + 1, mapping()],
    resources: [resources, message({ requests: [1, mapping()], limits: [2, mapping()] })],
  };
}

const POD_SECRETS = ["extraArgs", "environmentVariables", "config"];

/**
 * Returns the resource type with the settings of a control plane component. `upgrade-k8s` waits for
 * a pod that has the version of this resource as an annotation.
 */
function component<Id extends keyof ControlPlaneConfigs & `kube-${string}`>(
  id: Id,
  more: (spec: ControlPlaneConfigs[Id]) => object,
  shownId: string = id,
): View {
  return view(KubernetesControlPlaneConfig, (stored) => {
    const spec = stored as ControlPlaneConfigs[Id];
    return { ...spec, enabled: true, environmentVariables: spec.env ?? {}, ...more(spec) };
  }, [id, shownId]);
}

/** A spec that is nothing but objects of Kubernetes. */
function objects(kind: View["kind"], format = STRUCT): Talos1Type {
  const fields = { all: [1, format] } as const;
  const yaml = ({ all }: { all: unknown }) => all;
  return { type: kind.type, fields, yaml, view: view(kind, (all) => ({ all })) };
}

/** Returns the keys of both `KubeletSpecs` and `KubeletConfigs`. */
async function kubelet(node: TypeSources): Promise<Specs> {
  const active = await activeConfig(node);
  if (!active) return {};
  const providerId = () => node.daemonInputs.facts.value?.providerId;
  const plan = currentPlan({ ...node.host, hostname: fullHostname, providerId }, active);
  const config = parse(plan.files.find(({ path }) => path === KUBELET_CONFIG)!.text);
  const isTainted = wantedTaints(active).some(({ key }) => key.endsWith("/control-plane"));
  return {
    kubelet: {
      ...active.machine.kubelet,
      image: configuredImages(active).kubelet,
      args: plan.spec.args?.slice(1),
      expectedNodename: ownNodeName(active),
      config,
      clusterDNS: config.clusterDNS,
      clusterDomain: config.clusterDomain,
      cloudProviderExternal: active.cluster.externalCloudProvider?.enabled ?? false,
      defaultRuntimeSeccompEnabled: config.seccompDefault,
      allowSchedulingOnControlPlane: isControlPlane(active) && !isTainted,
    },
  };
}

async function manifestsConfig(node: TypeSources): Promise<Specs> {
  const config = await activeConfig(node);
  const found = await find(node.state, KubernetesControlPlaneConfig, "system-manifests");
  if (!config || !found) return {};
  const spec = found as SystemManifestsConfig;
  return {
    manifests: {
      ...spec,
      string: spec.server,
      podCIDRs: spec.podCIDRs.split(","),
      proxyArgs: proxyCommand(spec).slice(1),
      coreDNSEnabled: !spec.coreDNSDisabled,
      talosAPIServiceEnabled: servesPods(config),
      cniName: config.cluster.network?.cni?.name || "flannel",
    },
  };
}

export const KUBERNETES_TYPES: readonly Talos1Type[] = [
  { type: Nodename.type, fields: { nodename: 1 } },
  { type: ManifestStatus.type, fields: { manifestsApplied: 1 } },
  { type: SecretStatus.type, fields: { ready: 1, version: 2 } },
  objects(Manifest, wrapped(STRUCT)),
  { ...objects(StaticPod), namespace: "k8s" },
  { ...objects(StaticPodStatus), namespace: "k8s" },
  {
    type: Endpoint.type,
    fields: { addresses: [1, IP] },
    view: view(Endpoint, (spec) => spec, [KUBERNETES_ENDPOINT, "kube-apiserver"]),
  },
  {
    type: KubePrismEndpoint.type,
    namespace: "k8s",
    columns: { Hosts: "endpoints[*].host", Ports: "endpoints[*].port" },
    fields: { endpoints: [1, message({ host: 1, port: 2 })] },
    async specs(node) {
      const endpoints = (await stored(node, KubePrismEndpoint)).map(([id]) => (
        { host: id.replace(/^\[|\]?:\d+$/g, ""), port: Number(id.split(":").at(-1)) }
      ));
      return endpoints.length > 0 ? { "k8s-cluster": { endpoints } } : {};
    },
  },
  {
    type: KubeletSpec.type,
    secretKeys: ["args", "extraMounts", "config"],
    fields: {
      image: 1,
      args: 2,
      extraMounts: [3, MOUNT],
      expectedNodename: 4,
      config: [5, STRUCT],
    },
    specs: kubelet,
  },
  {
    type: "KubeletConfigs.kubernetes.talos.dev",
    namespace: "k8s",
    sensitive: true,
    fields: {
      ...numbered(1, "image clusterDNS clusterDomain"),
      ...extraArgs(4, 15),
      extraMounts: [5, MOUNT],
      extraConfig: [6, STRUCT],
      ...numbered(7, "cloudProviderExternal defaultRuntimeSeccompEnabled"),
      allowSchedulingOnControlPlane: 14,
    },
    specs: kubelet,
  },
  {
    type: "APIServerConfigs.kubernetes.talos.dev",
    namespace: "controlplane",
    secretKeys: POD_SECRETS,
    fields: {
      ...numbered(1, "image cloudProvider controlPlaneEndpoint etcdServers localPort serviceCIDR"),
      ...extraArgs(7, 13),
      ...podFields(8, 12),
    },
    view: component("kube-apiserver", (spec) => ({ serviceCIDR: spec.serviceCIDR.split(",") })),
  },
  {
    type: "ControllerManagerConfigs.kubernetes.talos.dev",
    namespace: "controlplane",
    secretKeys: POD_SECRETS,
    fields: {
      ...numbered(1, "enabled image cloudProvider podCIDRs serviceCIDRs"),
      ...extraArgs(6, 10),
      ...podFields(7, 9),
    },
    view: component("kube-controller-manager", ({ podCIDR, serviceCIDR }) => (
      { podCIDRs: podCIDR.split(","), serviceCIDRs: serviceCIDR.split(",") }
    )),
  },
  {
    type: "SchedulerConfigs.kubernetes.talos.dev",
    namespace: "controlplane",
    secretKeys: POD_SECRETS,
    fields: { enabled: 1, image: 2, ...extraArgs(3, 8), ...podFields(4, 6), config: [7, STRUCT] },
    view: component("kube-scheduler", () => ({})),
  },
  {
    type: "AdmissionControlConfigs.kubernetes.talos.dev",
    namespace: "controlplane",
    sensitive: true,
    fields: { config: [1, message({ name: 1, configuration: [2, STRUCT] })] },
    view: component("kube-apiserver", ({ admissionControl }) => (
      { config: parse(admissionConfig(admissionControl)).plugins }
    ), "admission-control"),
  },
  {
    type: "BootstrapManifestsConfigs.kubernetes.talos.dev",
    namespace: "controlplane",
    secretKeys: ["proxyArgs", "flannelExtraArgs"],
    fields: {
      ...numbered(1, "string clusterDomain podCIDRs proxyEnabled proxyImage proxyArgs"),
      ...numbered(7, "coreDNSEnabled coreDNSImage dnsServiceIP dnsServiceIPv6"),
      ...numbered(11, "flannelEnabled flannelImage"),
      ...numbered(15, "talosAPIServiceEnabled flannelExtraArgs"),
      // The health checks of Talos 1.13 need it.
      cniName: 21,
    },
    specs: manifestsConfig,
  },
];
