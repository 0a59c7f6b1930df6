/**
 * Decides which objects we leave to Talos. Merging our manifest into Talos' object would produce a
 * mixture that nobody has tested, so each object and each add-on has one owner.
 */
import {
  belongsToTalos,
  fieldAt,
  type KubeCall,
  type KubeClient,
  type KubeObject,
  ownEntry,
  type ResourceType,
  TYPES,
} from "$lib/kube/mod.ts";

const NAMESPACE = "kube-system";

interface SharedAddon {
  /** The name of its DaemonSet or Deployment, which is the same in both systems. */
  readonly name: string;
  readonly type: ResourceType;
  /** The names of its other objects. */
  readonly parts: readonly string[];
}

/** The add-ons that Talos deploys too. */
const SHARED_ADDONS: readonly SharedAddon[] = [
  { name: "kube-flannel", type: TYPES.daemonSets, parts: ["flannel", "kube-flannel-cfg"] },
  { name: "kube-proxy", type: TYPES.daemonSets, parts: ["kubeconfig-in-cluster"] },
  {
    name: "coredns",
    type: TYPES.deployments,
    parts: ["system:coredns", "kube-dns", "kube-dns-v6"],
  },
];

/**
 * A user's object of another kind, such as a PodDisruptionBudget, can have an add-on's name. Talos
 * has no admission policy for flannel, so ours isn't shared and applies before the takeover.
 */
const ADDON_KINDS = /^(DaemonSet|Deployment|Service(Account)?|ConfigMap|ClusterRole(Binding)?)$/;

/** The Services in which Talos 1.x and 0.9 have the IPv6 address of a dual-stack cluster's DNS. */
const TALOS_DNS_SERVICES = ["kube-dns", "kube-dnsv6"];

type Api = Pick<KubeClient, "find">;

/** Returns the add-on that an object is part of, if Talos has that add-on too. */
export function sharedAddonOf({ kind, metadata }: KubeObject): SharedAddon | undefined {
  if (!ADDON_KINDS.test(kind) || (metadata.namespace ?? NAMESPACE) !== NAMESPACE) return undefined;
  return SHARED_ADDONS.find(({ name, parts }) => [name, ...parts].includes(metadata.name));
}

/**
 * Whether a node must neither create nor change an object of its manifests.
 *
 * @param live the object in the cluster, or undefined if it doesn't exist
 */
export async function isLeftToTalos(
  api: Api,
  wanted: KubeObject,
  live: KubeObject | undefined,
  call: KubeCall,
): Promise<boolean> {
  if (live && belongsToTalos(live)) return !isIncompleteToken(wanted, live);
  const addon = sharedAddonOf(wanted);
  if (!addon || live && ownEntry(live)) return false;
  const workload = await api.find(addon.type, { namespace: NAMESPACE, name: addon.name }, call);
  return belongsToTalos(workload) || !live && await isDnsAddressServed(api, wanted, call);
}

/** Talos 0.9 creates the bootstrap token without the group that our approval requires. */
function isIncompleteToken(wanted: KubeObject, live: KubeObject): boolean {
  if (wanted["type"] !== "bootstrap.kubernetes.io/token") return false;
  const path = ".data.auth-extra-groups";
  return fieldAt(wanted, path) !== undefined && fieldAt(live, path) === undefined;
}

async function isDnsAddressServed(api: Api, wanted: KubeObject, call: KubeCall): Promise<boolean> {
  const address = fieldAt(wanted, ".spec.clusterIP");
  if (typeof address !== "string" || !address.includes(":")) return false;
  for (const name of TALOS_DNS_SERVICES) {
    const service = await api.find(TYPES.services, { namespace: NAMESPACE, name }, call);
    const addresses = fieldAt(service, ".spec.clusterIPs") as string[] | undefined;
    if (addresses?.includes(address)) return true;
  }
  return false;
}
