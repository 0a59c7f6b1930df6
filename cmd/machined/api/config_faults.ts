/** Reasons to refuse a configuration that depend on the etcd member and the addresses of this machine. */
import { isIP } from "node:net";
import { canonicalIp } from "$lib/codec/mod.ts";
import { isControlPlane, type MachineConfig } from "$lib/config/mod.ts";
import { sharedAddressesOf } from "../config/cluster_network.ts";
import { ETCD_DATA_DIR } from "../etcd/data.ts";
import { endpointHost } from "../identity/trust.ts";
import { localApiPort } from "../kubernetes/config.ts";
import type { Machine } from "../machine.ts";
import { hasEtcdMember } from "../sequences/leave_cluster.ts";

/** The port of a URL without one. */
const HTTPS_PORT = 443;

/** Returns why this machine could not use the data of its etcd member with `next`, or undefined. */
export async function memberFault(
  next: MachineConfig,
  machine: Pick<Machine, "config" | "etcd">,
): Promise<string | undefined> {
  const running = machine.config.running.value?.config;
  if (!running || !isControlPlane(next) || !await hasEtcdMember(machine)) return undefined;
  if (etcdMounts(running).join() !== etcdMounts(next).join()) {
    return `machine.disks: the machine would no longer find its data in ${ETCD_DATA_DIR}: run "talosctl etcd ` +
      'leave" first, or reset the machine';
  }
  const secret = running.cluster.aescbcEncryptionSecret;
  if (!secret || secret === next.cluster.aescbcEncryptionSecret) return undefined;
  return "cluster.aescbcEncryptionSecret: keep the value of the running configuration, because " +
    "Kubernetes could not read the Secrets in etcd with another one";
}

/** Returns the mount points of `machine.disks` that contain the data of etcd. */
function etcdMounts({ machine: { disks = [] } }: MachineConfig): string[] {
  return disks.flatMap(({ partitions = [] }) => partitions)
    .map(({ mountpoint = "" }) => mountpoint.replace(/\/+$/, ""))
    .filter((path) => path !== "" && `${ETCD_DATA_DIR}/`.startsWith(`${path}/`)).toSorted();
}

/**
 * Returns why `next`, the first configuration of a control plane, cannot start a cluster, or undefined: the endpoint is
 * this machine, but with a port where nothing listens. Without a port, a URL means 443.
 */
export function endpointPortFault(
  next: MachineConfig,
  running: MachineConfig | undefined,
  addresses: readonly string[],
): string | undefined {
  // Pods of a running cluster can listen on other ports.
  if (running || !isControlPlane(next)) return undefined;
  const [host = ""] = endpointHost(next);
  const own = [...addresses, ...sharedAddressesOf(next)].map(canonicalIp);
  const port = localApiPort(next);
  const url = URL.parse(next.cluster.controlPlane.endpoint);
  if (isIP(host) === 0 || !own.includes(canonicalIp(host))) return undefined;
  if (!url || Number(url.port || HTTPS_PORT) === port) return undefined;
  url.port = String(port);
  return `cluster.controlPlane.endpoint: ${host} is an address of this machine, whose API server listens on ` +
    `port ${port}; use ${url.origin}`;
}

/**
 * Returns why this machine cannot be the worker that `next` describes, or undefined. Control planes sign the
 * certificate of a worker's API. A worker that knows no control plane but itself would be unreachable.
 */
export async function workerFault(
  next: MachineConfig,
  machine: Pick<Machine, "config" | "etcd">,
  addresses: readonly string[],
): Promise<string | undefined> {
  const running = machine.config.running.value?.config;
  if (isControlPlane(next) || running && !isControlPlane(running)) return undefined;
  const [host = ""] = endpointHost(next);
  if (isIP(host) !== 0 && addresses.map(canonicalIp).includes(canonicalIp(host))) {
    return `Cannot make this machine a worker: ${host}, the endpoint of the control plane, is its ` +
      "own address; apply the configuration of a control plane";
  }
  if (!await hasEtcdMember(machine)) return undefined;
  return "Cannot make this control plane a worker: it is a member of etcd; run " +
    '"talosctl reset --reboot --system-labels-to-wipe STATE,EPHEMERAL", and apply the configuration ' +
    "again with --insecure";
}
