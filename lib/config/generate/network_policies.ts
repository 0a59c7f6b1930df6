/**
 * The default of new clusters to enforce NetworkPolicies. It is written into their configurations,
 * because a missing setting means that they are not enforced.
 */
import { patchSettings } from "../edit/settings.ts";
import { parseConfig } from "../parse.ts";
import { isControlPlane, type MachineConfig } from "../schema/document.ts";
import { contractOf, createSecrets, type SecretsBundle, secretsOf } from "./secrets.ts";

const CNI = "/cluster/network/cni";

/** Whether the control plane deploys flannel. Only a control plane's configuration can tell. */
export function hasFlannel({ cluster }: MachineConfig): boolean {
  return !["custom", "none"].includes(cluster.network?.cni?.name ?? "flannel");
}

/** Whether the control plane deploys kube-network-policies. */
export function hasNetworkPolicies(config: MachineConfig): boolean {
  return hasFlannel(config) && policySetting(config) === true;
}

function policySetting({ cluster }: MachineConfig): boolean | undefined {
  return cluster.network?.cni?.flannel?.kubeNetworkPoliciesEnabled;
}

/**
 * Enables enforcement in a control plane's configuration, unless it selects another CNI or has the
 * setting already. Call it after the user's patches, so that they never conflict with the default.
 */
export function withNetworkPolicies(text: string): string {
  const { config } = parseConfig(text);
  if (!config || !isControlPlane(config) || !hasFlannel(config)) return text;
  if (policySetting(config) !== undefined) return text;
  const name = { op: "add", path: `${CNI}/name`, value: "flannel" } as const;
  return patchSettings(text, [
    ...config.cluster.network?.cni ? [] : [name],
    { op: "add", path: `${CNI}/flannel/kubeNetworkPoliciesEnabled`, value: true },
  ]);
}

/** Like `createSecrets()`, for a secrets file. It records the defaults of a new cluster. */
export async function newClusterSecrets(
  request: Parameters<typeof createSecrets>[0],
): Promise<SecretsBundle> {
  const { networkPolicies } = contractOf(request.talosVersion);
  return { ...await createSecrets(request), ...networkPolicies && { networkPolicies } };
}

/** Like `secretsOf()`, for a secrets file. It records whether the cluster enforces policies. */
export function existingClusterSecrets(config: MachineConfig): SecretsBundle {
  return { ...secretsOf(config), ...hasNetworkPolicies(config) && { networkPolicies: true } };
}
