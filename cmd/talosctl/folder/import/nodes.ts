/** Checks that imported files belong to one cluster, and finds the machines that use each one. */

import { parse } from "node:path";
import { UsageError } from "$lib/cli/mod.ts";
import { isInNetwork, parseCidr, parseHostCidr } from "$lib/codec/mod.ts";
import { valueAt } from "$lib/config/edit/merge.ts";
import { addressed, type MachineConfig, parseConfig, staticAddresses } from "$lib/config/mod.ts";
import type { NodeEntry } from "../generate.ts";
import type { MachineFile } from "./machine_file.ts";

/** All files of a cluster that have one of these fields have the same value in it. */
const CLUSTER_FIELDS = [
  "machine.ca.crt",
  "machine.token",
  "cluster.ca.crt",
  "cluster.token",
  "cluster.id",
  "cluster.clusterName",
  "cluster.etcd.ca.crt",
  "cluster.aggregatorCA.crt",
  "cluster.serviceAccount.key",
  "cluster.aescbcEncryptionSecret",
  "cluster.secretboxEncryptionSecret",
];

/** @throws {Error} that names two files and the field in which they differ, but not its value */
export function refuseOtherClusters(files: readonly MachineFile[]): void {
  const documents = files.map(({ text }) => parseConfig(text).document);
  for (const field of CLUSTER_FIELDS) {
    const keys = field.split(".");
    const [first, ...others] = files
      .map(({ path, config }, i) => ({
        path,
        value: valueAt(config, keys) ?? documents[i]?.getIn(keys),
      }))
      .filter(({ value }) => value);
    const other = others.find(({ value }) => value !== first?.value);
    if (!first || !other) continue;
    throw new Error(
      `Cannot import "${first.path}" and "${other.path}" together: ${field} differs, so they are ` +
        "from different clusters or one is out of date; import the current files from a single " +
        "cluster",
    );
  }
}

/** A machine, and the file that has its configuration. */
export interface ImportedNode {
  readonly entry: NodeEntry;
  readonly file: MachineFile;
}

/**
 * Returns at least one node for each file, control planes first.
 *
 * @param given the machines in `--control-planes` and `--workers`. Each one either matches a file
 * by name or address, or uses the file of its role that has neither.
 */
export function importedNodes(
  files: readonly MachineFile[],
  given: readonly NodeEntry[],
): ImportedNode[] {
  const own = files.map((file) => ({ file, entry: entryOf(file, files) }));
  const matchOf = ({ host, ip, role }: NodeEntry) => {
    const candidates = own.filter(({ file }) => file.role === role);
    return candidates.find(({ entry }) => entry.host === host) ??
      candidates.find(({ file }) => ip && ownAddresses(file.config).includes(ip));
  };
  const matched = given.map(matchOf);
  const named = given.map((entry, i) => {
    const match = matched[i];
    if (!match) return { entry, file: sharedFile(entry, own, matched) };
    return { entry: { ...entry, ip: entry.ip ?? match.entry.ip }, file: match.file };
  });
  const nodes = own.flatMap((node) => {
    const users = named.filter(({ file }) => file === node.file);
    return users.length > 0 ? users : [node];
  });
  refuseDuplicates(nodes);
  return nodes.sort((a, b) => a.entry.role.localeCompare(b.entry.role));
}

/** Returns the file that several machines of a role can use, such as `worker.yaml`. */
function sharedFile(
  { host, role }: NodeEntry,
  own: readonly ImportedNode[],
  matched: readonly (ImportedNode | undefined)[],
): MachineFile {
  const ofRole = own.filter(({ entry }) => entry.role === role);
  const generic = ofRole
    .filter(({ entry, file }) => !entry.ip && !file.config.machine.network?.hostname);
  const [only, ...others] = generic.length > 1
    ? generic.filter((node) => !matched.includes(node))
    : generic;
  if (only && others.length === 0) return only.file;
  const remedy = ofRole.length > 0
    ? `use one of these hostnames: ${ofRole.map(({ entry }) => entry.host).join(", ")}`
    : "include a file for that role in the import";
  throw new UsageError(`Cannot tell which ${role} file ${host} uses: ${remedy}`);
}

function refuseDuplicates(nodes: readonly ImportedNode[]): void {
  for (const node of nodes) {
    for (const key of ["host", "ip"] as const) {
      const value = node.entry[key];
      const first = nodes.find(({ entry }) => entry[key] === value);
      if (value === undefined || !first || first === node) continue;
      throw new Error(
        `Cannot import "${first.file.path}" and "${node.file.path}": ` +
          `both describe the machine ${value}; import each machine only once`,
      );
    }
  }
}

/** Names the node after its host name, or else after its file. */
function entryOf(file: MachineFile, all: readonly MachineFile[]): NodeEntry {
  const { name } = parse(file.path);
  const namesakes = all.filter(({ path }) => parse(path).name === name);
  const unique = namesakes.length > 1 ? `${name}-${namesakes.indexOf(file) + 1}` : name;
  const host = file.config.machine.network?.hostname || fileName(unique);
  return { host, ip: mainAddress(file.config), role: file.role };
}

/** Replaces the characters that a directory's name should not have. */
export function fileName(text: string): string {
  return text.replace(/^\W|[^\w.-]/g, "_");
}

function ownAddresses({ machine }: MachineConfig): string[] {
  return addressesOf(addressed(machine.network?.interfaces ?? []));
}

function addressesOf(links: ReturnType<typeof addressed>): string[] {
  return links.flatMap(staticAddresses).map(([, cidr]) => parseCidr(cidr).address);
}

/**
 * Returns the static address at which talosctl most likely reaches the node. An address on another
 * link, such as a storage VLAN, doesn't count if the node also uses DHCP.
 */
function mainAddress(config: MachineConfig): string | undefined {
  const { network, kubelet } = config.machine;
  const subnets = (kubelet?.nodeIP?.validSubnets ?? []).filter((one) => !one.startsWith("!"));
  const chosen = ownAddresses(config).filter((address) =>
    subnets.some((subnet) => isInNetwork(address, parseHostCidr(subnet)))
  );
  const devices = network?.interfaces ?? [];
  const routed = addressed(devices).filter(({ routes = [] }) =>
    routes.some(({ network }) => !network || network.endsWith("/0"))
  );
  const usesDhcp = addressed(devices).some(({ dhcp }) => dhcp);
  const physical = devices.filter((one) => !one.wireguard && !one.dummy && one.interface !== "lo");
  const others = usesDhcp ? [] : addressed(physical);
  const candidates = [...chosen, ...addressesOf(routed), ...addressesOf(others)];
  return candidates[0];
}
