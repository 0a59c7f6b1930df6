import { formatIp, networkOf, parseCidr, parseIp } from "$lib/codec/mod.ts";
import { isControlPlane, type MachineConfig, virtualIps } from "$lib/config/mod.ts";
import type { LinkStatusSpec, NetworkStatus } from "$lib/resources/mod.ts";

export { localApiPort } from "$lib/config/mod.ts";

/** The pod and service networks of the cluster, with defaults. */
export interface ClusterNetwork {
  readonly dnsDomain: string;
  readonly podSubnets: readonly string[];
  readonly serviceSubnets: readonly string[];
}

export function clusterNetwork({ cluster }: MachineConfig): ClusterNetwork {
  const { dnsDomain = "", podSubnets = [], serviceSubnets = [] } = cluster.network ?? {};
  return {
    dnsDomain: dnsDomain.replace(/\.$/, "") || "cluster.local",
    podSubnets: podSubnets.length > 0 ? podSubnets : ["10.244.0.0/16"],
    serviceSubnets: serviceSubnets.length > 0 ? serviceSubnets : ["10.96.0.0/12"],
  };
}

/** Returns the first address of each service subnet, which belongs to the API server. */
export function apiServerIps({ serviceSubnets }: ClusterNetwork): string[] {
  return serviceSubnets.map((subnet) => nthAddress(subnet, 1));
}

/** Returns the tenth address of each service subnet, which belongs to CoreDNS. */
export function dnsServiceIps({ serviceSubnets }: ClusterNetwork): string[] {
  return serviceSubnets.map((subnet) => nthAddress(subnet, 10));
}

/**
 * Returns the network address of a subnet plus `n`.
 *
 * @throws {RangeError} if the subnet is too small
 */
export function nthAddress(subnet: string, n: number): string {
  const { address, prefix } = networkOf(parseCidr(subnet));
  const bytes = parseIp(address);
  const free = bytes.length * 8 - prefix;
  if (free < 31 && n >= 2 ** free) {
    throw new RangeError(
      `Cannot use the address at offset ${n} in "${subnet}": the subnet is too small (size ${
        2 ** free
      })`,
    );
  }
  let carry = n;
  for (let at = bytes.length - 1; carry > 0 && at >= 0; at--) {
    const sum = (bytes[at] ?? 0) + carry;
    bytes[at] = sum & 255;
    carry = sum >> 8;
  }
  return formatIp(bytes);
}

/** Returns the virtual IPs that the control planes share. Empty on workers. */
export function sharedAddressesOf(config: MachineConfig | undefined): string[] {
  if (!config || !isControlPlane(config)) return [];
  const interfaces = config.machine.network?.interfaces ?? [];
  return virtualIps(interfaces.filter(({ ignore }) => !ignore));
}

/** Returns the links that networkd reports, for `selectDevices()` and `kernelName()`. */
export function namedLinks(
  network: NetworkStatus | undefined,
): (LinkStatusSpec & { readonly name: string })[] {
  return Object.entries(network?.links ?? {}).map(([name, link]) => (
    { ...link, name, hardwareAddr: link.master && link.permanentAddr || link.hardwareAddr }
  ));
}
