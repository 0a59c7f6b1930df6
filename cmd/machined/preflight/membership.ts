/**
 * Reasons to refuse a configuration that depend on the etcd member and the addresses of this
 * machine.
 */
import { isIP } from "node:net";
import { isDeepStrictEqual } from "node:util";
import { canonicalIp } from "$lib/codec/mod.ts";
import {
  acceptedKeys,
  encryptionKeys,
  type EncryptionSettings,
  isControlPlane,
  type MachineConfig,
} from "$lib/config/mod.ts";
import { listMembers } from "$lib/etcd/mod.ts";
import { hoursMs, issueServerLeaf, publicParts, sans } from "$lib/pki/mod.ts";
import { COPY_VAR, messageOf } from "$lib/text/mod.ts";
import { localApiPort, sharedAddressesOf } from "../config/cluster_network.ts";
import { ETCD_DATA_DIR, hasStartedWith } from "../etcd/data.ts";
import { endpointHost } from "../identity/trust.ts";
import type { Machine } from "../machine.ts";
import { hasEtcdMember } from "../sequences/leave_cluster.ts";

/** The port of a URL that does not name one. */
const HTTPS_PORT = 443;

/** Returns why this machine could not use the data of its etcd member with `next`, or undefined. */
export async function memberFault(
  next: MachineConfig,
  machine: Pick<Machine, "config" | "etcd">,
): Promise<string | undefined> {
  const running = machine.config.running.value?.config;
  if (!running || !isControlPlane(next) || !await hasEtcdMember(machine)) return undefined;
  if (etcdMounts(running).join() !== etcdMounts(next).join()) {
    return `machine.disks: etcd would no longer find its data in ${ETCD_DATA_DIR}; first ` +
      `${COPY_VAR}, and then run "talosctl etcd leave" or reset the machine`;
  }
  const fault = await etcdCaFault(running, next, machine.etcd.data);
  if (fault !== undefined) return `cluster.etcd.ca: ${fault}`;
  const keyFault = secretKeyFault(running.cluster, next.cluster);
  if (keyFault !== undefined) return keyFault;
  const newKey = newKeyFault(running.cluster, next.cluster);
  return newKey !== undefined && !await isOnlyMember(machine) ? newKey : undefined;
}

/** The timeout for listing etcd's members. */
const LIST_MS = 5_000;

/** Returns false if the members can't be listed. */
async function isOnlyMember({ etcd: { access } }: Pick<Machine, "etcd">): Promise<boolean> {
  try {
    using etcd = await access.local();
    const members = await listMembers(etcd, { linearizable: false, timeoutMs: LIST_MS });
    return members.length === 1;
  } catch {
    return false;
  }
}

/** Returns why an API server of the cluster could not read all Secrets with the keys in `next`. */
export function secretKeyFault(
  running: EncryptionSettings,
  next: EncryptionSettings,
): string | undefined {
  const kept = running.secretboxEncryptionSecret
    ? ["aescbcEncryptionSecret", "secretboxEncryptionSecret"] as const
    : running.aescbcEncryptionSecret
    ? ["aescbcEncryptionSecret"] as const
    : [];
  const changed = kept.find((name) => running[name] !== next[name]);
  if (changed) {
    return `cluster.${changed}: keep the value from the running configuration, because ` +
      "Kubernetes would not be able to decrypt the Secrets in etcd with a different key";
  }
  const remaining = encryptionKeys(next);
  const lost = encryptionKeys(running)
    .find((key) => !remaining.some((one) => isDeepStrictEqual(one, key)));
  return lost && `cluster.encryptionKeys: keep the ${lost.provider} key "${lost.name}" and its ` +
      "name, because Kubernetes needs both to decrypt the Secrets in etcd";
}

/** Returns why the other control planes couldn't read the Secrets that this one would write. */
function newKeyFault(
  running: EncryptionSettings,
  next: EncryptionSettings,
): string | undefined {
  const known = encryptionKeys(running);
  const [current] = known;
  const [first] = encryptionKeys(next);
  if (!current || !first || known.some((key) => isDeepStrictEqual(key, first))) return undefined;
  return `cluster.encryptionKeys: list the ${current.provider} key "${current.name}" first until ` +
    `all control plane nodes have the ${first.provider} key "${first.name}", because they could ` +
    "not decrypt new Secrets without it";
}

/** Returns why the member could not start with the CA in `next`, or would lose its peers. */
async function etcdCaFault(
  running: MachineConfig,
  next: MachineConfig,
  data: Machine["etcd"]["data"],
): Promise<string | undefined> {
  const before = running.cluster.etcd?.ca;
  const after = next.cluster.etcd?.ca;
  // Another check refuses a configuration without the CA.
  if (!after?.crt || !after.key || after.crt === before?.crt) return undefined;
  try {
    const names = sans(["localhost"]);
    await issueServerLeaf({ ca: after, sans: names, now: new Date(), lifetimeMs: hoursMs(1) });
  } catch (error) {
    return `this CA cannot sign etcd's certificate: ${messageOf(error)}`;
  }
  const [signing] = acceptedKeys(running, "etcd");
  const [nextSigning, ...accepted] = acceptedKeys(next, "etcd");
  if (signing === nextSigning) return undefined;
  if (!await hasStartedWith(data, publicParts(after.crt)[0] ?? "")) {
    return "etcd has never run with this CA, and would reject its own data or its peers; if this " +
      "file predates the last 'talosctl rotate-ca', copy the CA from the running " +
      "configuration; to rotate the CA, use that command";
  }
  // A member that cannot start with the running CA has no peers to lose.
  if (!before || !signing || accepted.includes(signing)) return undefined;
  if (!await hasStartedWith(data, before.crt)) return undefined;
  return "other etcd members may still use certificates from the current CA; keep the current " +
    "CA's certificate after the new one in crt, or copy the CA from the running configuration if " +
    "this file predates the last 'talosctl rotate-ca'";
}

/** Returns the mount points of `machine.disks` that contain the data of etcd. */
function etcdMounts({ machine: { disks = [] } }: MachineConfig): string[] {
  return disks.flatMap(({ partitions = [] }) => partitions)
    .map(({ mountpoint = "" }) => mountpoint.replace(/\/+$/, ""))
    .filter((path) => path !== "" && `${ETCD_DATA_DIR}/`.startsWith(`${path}/`)).toSorted();
}

/**
 * Returns why `next`, the first configuration of a control plane, cannot start a cluster, or
 * undefined: the endpoint is this machine, but with a port where nothing listens. Without a port, a
 * URL means 443.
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
  return `cluster.controlPlane.endpoint: ${host} is this machine's own address, and its ` +
    `API server listens on port ${port}; use ${url.origin}`;
}

/**
 * Returns why this machine cannot be the worker that `next` describes, or undefined. Control planes
 * sign the certificate of a worker's API. A worker that knows no control plane but itself would be
 * unreachable.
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
    return `Cannot make this machine a worker: the control plane endpoint ${host} is the ` +
      "machine's own address; apply a control plane configuration instead";
  }
  if (!await hasEtcdMember(machine)) return undefined;
  return "Cannot make this control plane node a worker: it is an etcd member; " +
    `${COPY_VAR}, then run ` +
    '"talosctl reset --reboot --system-labels-to-wipe STATE,EPHEMERAL", and apply the ' +
    "configuration again with --insecure";
}
