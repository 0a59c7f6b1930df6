/** Checks a change to the minor version of etcd against the data of this machine's member. */
import {
  configuredEtcd,
  etcdMinorVersion,
  oldEtcdFault,
  type PreflightResult,
  refusal,
} from "$lib/config/mod.ts";
import { compareVersions } from "$lib/version/kubernetes.ts";
import type { Machine } from "../machine.ts";
import type { Request } from "../trial/request.ts";

export async function checkEtcdVersion(
  { running, next }: Request,
  machine: Machine,
): Promise<PreflightResult[]> {
  if (!running) return [];
  const before = etcdMinorVersion(configuredEtcd(running.config));
  const image = configuredEtcd(next.config);
  if (before === etcdMinorVersion(image) || !await machine.etcd.data.holdsMember()) return [];
  return judgeEtcdChange(image, await machine.etcd.data.storageVersion() ?? before);
}

/**
 * etcd converts its data as soon as all members run a newer minor version, and the previous version
 * can't open the result. So a downgrade would stop the member, and so would an upgrade's rollback.
 *
 * @param stored the storage version of the member's data
 */
export function judgeEtcdChange(image: string, stored: string | undefined): PreflightResult[] {
  const fault = oldEtcdFault(image, { what: "this node's etcd data", version: stored });
  if (fault) return [refusal(`Cannot downgrade etcd: ${fault}`)];
  const wanted = etcdMinorVersion(image);
  if (!wanted || !stored || compareVersions(wanted, stored) <= 0) return [];
  const message = `cluster.etcd.image: an upgrade from etcd ${stored} to ${wanted} cannot be ` +
    'rolled back once all members run it; save a snapshot with "talosctl etcd snapshot FILE", ' +
    "and then add --skip-trial";
  return [refusal(message, "skipTrial")];
}
