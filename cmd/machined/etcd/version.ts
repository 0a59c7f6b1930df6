/**
 * Keeps etcd from starting with data or a cluster that is newer than its image. etcd would only
 * exit, and by then it would already be a member of the cluster.
 */
import { type EtcdRequirement, oldEtcdFault } from "$lib/config/mod.ts";
import { type EtcdClient, memberStatus } from "$lib/etcd/mod.ts";
import { ProblemError } from "$lib/problems/mod.ts";

/** @throws {ProblemError} if the etcd in `image` is older than required */
export function requireEtcd(image: string, requirement: EtcdRequirement): void {
  const detail = oldEtcdFault(image, requirement);
  if (detail) throw new ProblemError({ code: "etcd.versionTooOld", subject: "", detail });
}

/**
 * Returns what a new member has to satisfy. The storage version follows the oldest member, so a
 * cluster that is being upgraded still accepts the old version.
 */
export async function clusterRequirement(
  etcd: EtcdClient,
  signal: AbortSignal,
): Promise<EtcdRequirement> {
  const { storageVersion } = await memberStatus(etcd, { signal });
  return { what: "the cluster", version: storageVersion };
}
