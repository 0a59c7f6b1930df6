/**
 * Applies patches that were written for the documents of Talos 1.14, into which topf merges them.
 * We generate only one main document, so a patch of another document has to replace or remove the
 * corresponding settings in the main one.
 */
import { documentId, isDocument } from "$lib/config/documents/patch.ts";
import { isDeletion, merged, valueAt } from "$lib/config/edit/merge.ts";
import type { MachineConfig } from "$lib/config/mod.ts";

const DELETE = { $patch: "delete" };

/** Maps each generated setting to the document kind and key that replace it. */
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

/** The patch of the main document that has the same effect as deleting a document of each kind. */
const DELETED: Readonly<Record<string, object>> = {
  KubeFlannelCNIConfig: { cluster: { network: { cni: { name: "none" } } } },
  KubePrismConfig: { machine: { features: { kubePrism: { enabled: false } } } },
  KubeNodeConfig: { cluster: { allowSchedulingOnControlPlanes: true } },
};

const POD_SECURITY = "KubeAdmissionControlConfig PodSecurity";

/** A warning about the document of a kind. */
interface DocumentNote {
  readonly kind: string;
  readonly message: string;
}

/**
 * Merges the patches of further documents into whole documents. The result also has `main`: patches
 * that remove from the main document the settings which these documents replace.
 */
export function foldDocuments(
  generated: MachineConfig,
  patches: readonly unknown[],
): { documents: unknown[]; main: unknown[]; notes: DocumentNote[] } {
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
    // The endpoint is replaced instead of deleted, because KubePrism would be off if the main
    // document had none.
    if (value) change(setting, setting.endsWith("endpoint") ? value : DELETE);
  }
  if (POD_SECURITY in folded) change("cluster.apiServer.admissionControl");
  if (folded.KubeServiceAccountConfig) change("cluster.serviceAccount");
  if (sets("machine.install.diskSelector")) change("machine.install.disk");
  const notes = ["KubeProxyConfig", "KubeCoreDNSConfig"].filter((id) => id in folded && !folded[id])
    .map((kind) => ({
      kind,
      message: `deleting ${kind} only restores its defaults; set enabled: false to disable it`,
    }));
  return { documents: Object.values(folded).filter(Boolean), main, notes };
}
