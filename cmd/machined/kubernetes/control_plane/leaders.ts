/**
 * The scheduler and the controller manager each elect a leader. The other instances are standbys,
 * which start normally but don't use their settings until they take over the lease.
 */
import { createHash } from "node:crypto";
import type { MachineConfig, PlannedChange } from "$lib/config/mod.ts";
import { type KubeClient, type Lease, TYPES } from "$lib/kube/mod.ts";

/** The section of the configuration for each component that elects a leader. */
export const ELECTED_COMPONENTS = {
  "kube-controller-manager": "cluster.controllerManager",
  "kube-scheduler": "cluster.scheduler",
} as const;

export type ElectedComponent = keyof typeof ELECTED_COMPONENTS;

const READ_MS = 5_000;

/** Returns a component's lease. There is none if leader election has always been off. */
export function readLeaderLease(
  kube: Pick<KubeClient, "find">,
  component: ElectedComponent,
  signal: AbortSignal,
): Promise<Lease | undefined> {
  const place = { namespace: "kube-system", name: component };
  return kube.find<Lease>(TYPES.leases, place, { signal, timeoutMs: READ_MS });
}

/** Returns the host name of a lease's holder, or undefined if the lease is free or has expired. */
export function leaderHost(lease: Lease | undefined, nowMs: number): string | undefined {
  const { holderIdentity = "", renewTime = "", leaseDurationSeconds = 0 } = lease?.spec ?? {};
  const hasExpired = nowMs - Date.parse(renewTime) > leaseDurationSeconds * 1_000;
  // The identity is the host name, an underscore and a random ID.
  return hasExpired ? undefined : /^([\w.-]+)_[^_]+$/.exec(holderIdentity)?.[1];
}

/** Returns the components whose settings a change replaces. */
export function changedComponents(plan: readonly PlannedChange[]): ElectedComponent[] {
  const sections = plan.map(({ path }) => path.slice(0, 2).join("."));
  const components = Object.keys(ELECTED_COMPONENTS) as ElectedComponent[];
  return components.filter((name) => sections.includes(ELECTED_COMPONENTS[name]));
}

/** Returns a warning for each of these changed components that is a standby on this host. */
export async function standbyWarnings(
  changed: readonly string[],
  hostname: string,
  readLease: (component: ElectedComponent) => Promise<Lease | undefined>,
): Promise<string[]> {
  const warnings: string[] = [];
  for (const component of changed) {
    const untested = `the new ${component} settings are untested`;
    try {
      const lease = await readLease(component as ElectedComponent);
      const leader = leaderHost(lease, Date.now());
      if (leader === undefined || leader === hostname) continue;
      warnings.push(`${untested} until this node takes over the leader lease from ${leader}`);
    } catch {
      warnings.push(`${untested} unless this node holds the leader lease, which could not be read`);
    }
  }
  return warnings;
}

/**
 * Returns a hash of each component's settings by its section, so that talosctl can compare nodes.
 * The cluster's secret token salts it, because readers may not see the settings themselves.
 */
export function settingsHashes({ machine, cluster }: MachineConfig): Record<string, string> {
  const hash = (settings: object = {}) =>
    createHash("sha256").update(JSON.stringify([machine.token, settings])).digest("hex");
  return {
    "cluster.controllerManager": hash(cluster.controllerManager),
    "cluster.scheduler": hash(cluster.scheduler),
  };
}
