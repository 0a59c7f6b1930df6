/** Finds the bound volumes that only some nodes can mount, such as local ones. */
import { eachObject, type MaybeTruncated, type NodeSelector, TYPES } from "$lib/kube/mod.ts";
import type { Scan } from "./scan.ts";
import type { WorkloadObject } from "./workload.ts";

const MAX_MEMORY = 16 * 1024 * 1024;

const FIELDS = {
  metadata: { name: true },
  spec: { claimRef: { namespace: true, name: true }, nodeAffinity: true },
  status: { phase: true },
} as const;

interface PersistentVolume extends MaybeTruncated {
  readonly spec?: {
    readonly claimRef?: { readonly namespace: string; readonly name: string };
    readonly nodeAffinity?: { readonly required?: NodeSelector };
  };
  readonly status?: { readonly phase?: string };
}

interface PinnedVolume {
  /** Its claim, as `namespace/name`. */
  readonly claim: string;
  readonly affinity: NodeSelector;
}

/** The volumes by `claimStem()`, which is the same for all replicas of a StatefulSet. */
export type PinnedVolumes = ReadonlyMap<string, readonly PinnedVolume[]>;

const ORDINAL = /-(\d+)$/;

function claimStem(claim: string): string {
  return claim.replace(ORDINAL, "");
}

export async function readPinnedVolumes(scan: Scan): Promise<PinnedVolumes> {
  const pinned = scan.collector<PinnedVolume>("volumes", MAX_MEMORY);
  const call = { ...scan.call, fields: FIELDS };
  const volumes = eachObject<PersistentVolume>(scan.kube, TYPES.persistentVolumes, {}, call);
  for await (const { spec, status, isTruncated } of volumes) {
    const affinity = spec?.nodeAffinity?.required;
    if (!spec?.claimRef || !affinity || status?.phase !== "Bound") continue;
    const { namespace, name } = spec.claimRef;
    if (scan.excludes(namespace)) continue;
    const claim = `${namespace}/${name}`;
    if (isTruncated) scan.skipped.addTruncated(namespace, `the volume of the claim ${claim}`);
    else pinned.add(namespace, { claim, affinity });
  }
  return Map.groupBy(pinned.items(), ({ claim }) => claimStem(claim));
}

/** Returns the node affinities of the volumes that all pods of a workload mount. */
export function sharedAffinities(
  { metadata, spec }: WorkloadObject,
  volumes: PinnedVolumes,
): NodeSelector[] {
  const claims = (spec.template.spec?.volumes ?? [])
    .flatMap(({ persistentVolumeClaim }) => persistentVolumeClaim?.claimName ?? [])
    .map((name) => `${metadata.namespace}/${name}`);
  return claims
    .flatMap((claim) => volumes.get(claimStem(claim))?.find((one) => one.claim === claim) ?? [])
    .map(({ affinity }) => affinity);
}

/** Returns the node affinities of each StatefulSet replica that has pinned volumes of its own. */
export function replicaAffinities(
  { metadata, spec }: WorkloadObject,
  volumes: PinnedVolumes,
): NodeSelector[][] {
  const { replicas = 0, ordinals, volumeClaimTemplates = [] } = spec;
  const first = ordinals?.start ?? 0;
  const own = volumeClaimTemplates.flatMap((template) =>
    volumes.get(`${metadata.namespace}/${template.metadata.name}-${metadata.name}`) ?? []
  );
  // The claims of a StatefulSet that was scaled down still exist.
  return [...Map.groupBy(own, ({ claim }) => Number(ORDINAL.exec(claim)?.[1]))]
    .filter(([ordinal]) => ordinal >= first && ordinal < first + replicas)
    .map(([, ofReplica]) => ofReplica.map(({ affinity }) => affinity));
}
