/**
 * topf merges patches into the documents that Talos 1.14 generates. We generate one main document,
 * so a patch of another one has to replace or remove settings there.
 */
import { documentId, isDocument } from "$lib/config/documents/patch.ts";
import { isDeletion, merged, valueAt } from "$lib/config/edit/merge.ts";
import type { MachineConfig } from "$lib/config/mod.ts";

const DELETE = { $patch: "delete" };

/** A generated setting, and the kind and the key that replace it. */
const REPLACED: Readonly<Record<string, string>> = {
  "machine.install.disk": "UnattendedInstallConfig.provisioning.diskSelector.match",
  "machine.install.image": "UnattendedInstallConfig.installer.image",
  "machine.kubelet.image": "KubeletConfig.image",
  "cluster.clusterName": "KubeClusterConfig.clusterName",
  "cluster.controlPlane.endpoint": "KubeClusterConfig.endpoint",
  "cluster.network.dnsDomain": "KubeNetworkConfig.dnsDomain",
  "cluster.network.podSubnets": "KubeNetworkConfig.podSubnets",
  "cluster.network.serviceSubnets": "KubeNetworkConfig.serviceSubnets",
  "cluster.apiServer.certSANs": "KubeAPIServerConfig.certExtraSANs",
  "cluster.apiServer.image": "KubeAPIServerConfig.image",
  "cluster.controllerManager.image": "KubeControllerManagerConfig.image",
  "cluster.scheduler.image": "KubeSchedulerConfig.image",
  "cluster.proxy.image": "KubeProxyConfig.image",
};

/** What the deletion of a generated document means. */
const DELETED: Readonly<Record<string, object>> = {
  KubeFlannelCNIConfig: { cluster: { network: { cni: { name: "none" } } } },
  KubePrismConfig: { machine: { features: { kubePrism: { enabled: false } } } },
  KubeNodeConfig: { cluster: { allowSchedulingOnControlPlanes: true } },
};

const POD_SECURITY = "KubeAdmissionControlConfig PodSecurity";

/** Merges the documents among `patches`. `main` has the patches that make room for them. */
export function foldDocuments(
  generated: MachineConfig,
  patches: readonly unknown[],
): { documents: unknown[]; main: unknown[]; notes: string[] } {
  const { apiServer, serviceAccount } = generated.cluster;
  const sets = (key: string) => patches.some((patch) => valueAt(patch, key.split(".")));
  const isTainted = apiServer && !sets("cluster.allowSchedulingOnControlPlanes") &&
    !sets("cluster.allowSchedulingOnMasters");
  const initial: Record<string, unknown> = {
    [POD_SECURITY]: apiServer?.admissionControl?.[0],
    KubeNodeConfig: isTainted &&
      { taints: { "node-role.kubernetes.io/control-plane": "NoSchedule" } },
    KubeServiceAccountConfig: { issuer: { privateKey: serviceAccount?.key } },
  };
  const folded: Record<string, unknown> = {};
  for (const patch of patches.filter(isDocument)) {
    const id = documentId(patch).trim();
    const { apiVersion, kind } = patch;
    const before = id in folded ? folded[id] : { apiVersion, kind, ...initial[id] as object };
    folded[id] = isDeletion(patch) ? undefined : merged(before, patch, String(kind));
  }
  const main: unknown[] = Object.keys(folded).flatMap((id) => folded[id] ? [] : DELETED[id] ?? []);
  const change = (setting: string, value: unknown = DELETE) => {
    const path = setting.split(".");
    if (valueAt(generated, path)) main.push(path.reduceRight((v, key) => ({ [key]: v }), value));
  };
  for (const [setting, source] of Object.entries(REPLACED)) {
    const value = valueAt(folded, source.split("."));
    // Without an endpoint in the main document, KubePrism would be off.
    if (value) change(setting, setting.endsWith("endpoint") ? value : DELETE);
  }
  if (POD_SECURITY in folded) change("cluster.apiServer.admissionControl");
  if (folded.KubeServiceAccountConfig) change("cluster.serviceAccount");
  if (sets("machine.install.diskSelector")) change("machine.install.disk");
  const notes = ["KubeProxyConfig", "KubeCoreDNSConfig"].filter((id) => id in folded && !folded[id])
    .map((id) => `deleting ${id} leaves the defaults; set enabled: false to turn it off`);
  return { documents: Object.values(folded).filter(Boolean), main, notes };
}
