/** What a change to a field puts at risk, beyond what the probes in probes.ts cover. */

/** Each entry covers a field and everything below it. */
export const FIELD_RISKS = {
  /** The node can lose contact with other hosts. */
  network: ["machine.network", "machine.sysctls.net"],
  /** The API server can start to refuse a workload's pods. */
  admission: ["cluster.apiServer", "cluster.extraManifests", "cluster.inlineManifests"],
  /** The API server runs with different settings. */
  apiServer: ["cluster.apiServer"],
  /** Pods may no longer be scheduled where they were. */
  placement: [
    "machine.nodeLabels",
    "machine.nodeTaints",
    "cluster.allowSchedulingOnControlPlanes",
    "cluster.allowSchedulingOnMasters",
  ],
  /** Running pods can be evicted. */
  eviction: ["machine.nodeTaints"],
} as const;

/** @param field a path such as `machine.sysctls.net.core.somaxconn`, whose keys may be quoted */
export function hasRisk(field: string, risk: keyof typeof FIELD_RISKS): boolean {
  // A sysctl's name can have slashes instead of dots.
  const path = `${field.replace(/[["\]/]+/g, ".")}.`;
  return FIELD_RISKS[risk].some((start) => path.startsWith(`${start}.`));
}
