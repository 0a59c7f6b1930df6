/** Checks that every control plane node's etcd will be able to run a restored cluster. */
import { etcdMinorVersion, type EtcdRequirement, oldEtcdFault } from "$lib/config/mod.ts";
import { compareVersions } from "$lib/version/kubernetes.ts";

/** The etcd image in each control plane node's configuration, by the node's address. */
export type EtcdImages = ReadonlyMap<string, string>;

/**
 * Returns the nodes that can start the restored cluster. The first member sets the cluster's
 * version, so it must not be newer than those that join it.
 */
export function oldestNodes(images: EtcdImages): string[] {
  const versions = [...images.values()].flatMap((image) => etcdMinorVersion(image) ?? []);
  const [oldest] = versions.toSorted(compareVersions);
  return [...images].filter(([, image]) => etcdMinorVersion(image) === oldest)
    .map(([node]) => node);
}

/** @throws {Error} naming each node whose etcd is older than required */
export function refuseOldEtcd(images: EtcdImages, requirement: EtcdRequirement): void {
  const faults = [...images].flatMap(([node, image]) => {
    const fault = oldEtcdFault(image, requirement);
    return fault ? [`  ${node}: ${fault}`] : [];
  });
  if (faults.length === 0) return;
  const head = "Cannot restore: etcd is too old on these nodes; nothing was erased";
  throw new Error([head, ...faults].join("\n"));
}
