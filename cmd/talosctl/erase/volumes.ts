/** Finds the bound PersistentVolumes whose data is on a node's own disks. */
import { posix } from "node:path";
import {
  eachObject,
  type KubeCall,
  type KubeClient,
  type NodeSelector,
  TYPES,
} from "$lib/kube/mod.ts";
import { isSelected } from "$lib/workloads/mod.ts";

export const HOSTNAME_LABEL = "kubernetes.io/hostname";

export interface BoundVolume {
  /** As `namespace/name`. */
  readonly claim: string;
  /** A directory or a device. Undefined for a CSI volume, whose driver chooses the disk. */
  readonly path?: string | undefined;
  readonly driver?: string | undefined;
  readonly affinity?: NodeSelector | undefined;
}

export interface LabeledNode {
  readonly name: string;
  readonly labels: Readonly<Record<string, string>>;
}

interface PersistentVolume {
  readonly spec: {
    readonly claimRef?: { readonly namespace: string; readonly name: string };
    readonly local?: { readonly path: string };
    readonly hostPath?: { readonly path: string };
    readonly csi?: { readonly driver: string };
    readonly nodeAffinity?: { readonly required?: NodeSelector };
  };
  readonly status?: { readonly phase?: string };
}

/** Returns the cluster's bound volumes, except those that are certainly network storage. */
export async function readBoundVolumes(kube: KubeClient, call: KubeCall): Promise<BoundVolume[]> {
  const volumes: BoundVolume[] = [];
  const all = eachObject<PersistentVolume>(kube, TYPES.persistentVolumes, {}, call);
  for await (const { spec: { claimRef, local, hostPath, csi, nodeAffinity }, status } of all) {
    if (!claimRef || status?.phase !== "Bound") continue;
    const claim = `${claimRef.namespace}/${claimRef.name}`;
    const affinity = nodeAffinity?.required;
    const source = local ?? hostPath;
    if (source) volumes.push({ claim, path: posix.resolve("/", source.path), affinity });
    else if (csi && affinity) volumes.push({ claim, driver: csi.driver, affinity });
  }
  return volumes;
}

/** Whether a volume's node affinity allows its data to be on this node's disks. */
export function mayBeOnNode({ path, affinity }: BoundVolume, node: LabeledNode): boolean {
  if (!affinity) return true;
  if (!isSelected(node, affinity)) return false;
  // A cloud's disks have an affinity too, but for a zone.
  return path !== undefined || namesNode(affinity, node);
}

function namesNode({ nodeSelectorTerms }: NodeSelector, { name, labels }: LabeledNode): boolean {
  return nodeSelectorTerms
    .flatMap(({ matchExpressions = [], matchFields = [] }) => [...matchExpressions, ...matchFields])
    .flatMap(({ values = [] }) => values)
    .some((value) => value === name || value === labels[HOSTNAME_LABEL]);
}

export function describeVolume({ claim, path, driver }: BoundVolume): string {
  return `${claim} (${path ?? `on an unknown disk, managed by ${driver}`})`;
}
