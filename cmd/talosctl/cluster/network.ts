/** Plans the addresses of a local cluster, on this host and in the network of its machines. */
import { HOST_ALIAS } from "$lib/cmdline/mod.ts";
import { formatIp, isInNetwork, networkOf, parseCidr, parseIp } from "$lib/codec/mod.ts";
import { APID_PORT } from "$lib/role/paths.ts";

export interface NetworkOptions {
  /** An IPv4 network in CIDR notation. */
  readonly cidr: string;
  readonly mtu: number;
  /** DNS servers of the machines. If empty, they use those of the host. */
  readonly nameservers: readonly string[];
  /** Whether the control planes share a virtual IP address as the Kubernetes endpoint. */
  readonly useVip: boolean;
}

export interface ClusterNetwork {
  readonly cidr: string;
  readonly prefix: number;
  /** Address of the host in this network. */
  readonly gateway: string;
  /** Address that forwards to the host's DNS resolvers. */
  readonly resolver: string;
  /** Address of the first machine. The other machines get the following addresses. */
  readonly firstMachine: string;
  readonly mtu: number;
  readonly nameservers: readonly string[];
  /** Virtual IP address of the control planes. */
  readonly vip?: string;
  /** Set if a single node, too, needs a static address. */
  readonly withoutDhcp?: boolean;
}

/** The default network of QEMU. The addresses of `mkimage registry` mirrors belong to it. */
export const DEFAULT_NETWORK: NetworkOptions = {
  cidr: "10.0.2.0/24",
  mtu: 1500,
  nameservers: [],
  useVip: false,
};

/** Offsets from the start of the network, the same as QEMU's defaults. */
const OFFSETS = { gateway: 2, resolver: 3, firstMachine: 15, vip: 50 } as const;
/** Allowed prefix lengths. A smaller network has no room for the addresses above. */
const PREFIX = { min: 8, max: 26 } as const;
/** The minimum of IPv4, and the usual maximum (jumbo frames). */
const MTU = { min: 576, max: 9000 } as const;
/** Networks of generated configurations. */
export const KUBERNETES_NETWORKS = { "pods": "10.244.0.0/16", "services": "10.96.0.0/12" } as const;

/** @throws {RangeError} that names the flag, its value and the allowed values */
export function planNetwork(options: NetworkOptions): ClusterNetwork {
  const { mtu, nameservers, useVip } = options;
  const { address, prefix } = readNetwork(options.cidr);
  if (!Number.isInteger(mtu) || mtu < MTU.min || mtu > MTU.max) {
    throw new RangeError(
      `Cannot use --mtu ${mtu}: it must be between ${MTU.min} and ${MTU.max}`,
    );
  }
  for (const server of nameservers) {
    if (isAddress(server)) continue;
    throw new RangeError(`Cannot use --nameservers "${server}": it must be an IP address`);
  }
  return {
    cidr: `${address}/${prefix}`,
    prefix,
    gateway: addressAfter(address, OFFSETS.gateway),
    resolver: addressAfter(address, OFFSETS.resolver),
    firstMachine: addressAfter(address, OFFSETS.firstMachine),
    mtu,
    nameservers,
    ...(useVip ? { vip: addressAfter(address, OFFSETS.vip) } : {}),
  };
}

function readNetwork(cidr: string): { readonly address: string; readonly prefix: number } {
  const refused = (why: string) => new RangeError(`Cannot use --cidr "${cidr}": ${why}`);
  let network;
  try {
    network = networkOf(parseCidr(cidr));
  } catch {
    throw refused(`it must be an IPv4 network such as ${DEFAULT_NETWORK.cidr}`);
  }
  const { address, prefix } = network;
  if (address.includes(":")) throw refused("local clusters only support IPv4");
  if (prefix < PREFIX.min || prefix > PREFIX.max) {
    throw refused(`the prefix length must be between ${PREFIX.min} and ${PREFIX.max}`);
  }
  const first = parseIp(address)[0] ?? 0;
  if (first === 0 || first === 127 || first >= 224) {
    throw refused("these addresses are reserved and cannot be assigned to nodes");
  }
  for (const [whose, inner] of Object.entries(KUBERNETES_NETWORKS)) {
    const other = parseCidr(inner);
    if (!isInNetwork(address, other) && !isInNetwork(other.address, network)) continue;
    throw refused(
      `it overlaps ${inner}, which Kubernetes uses for ${whose}; choose another subnet`,
    );
  }
  return network;
}

function isAddress(text: string): boolean {
  try {
    parseIp(text);
    return true;
  } catch {
    return false;
  }
}

/** Returns the IPv4 address that is `count` after another one. */
export function addressAfter(address: string, count: number): string {
  const bytes = parseIp(address);
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  view.setUint32(0, view.getUint32(0) + count);
  return formatIp(bytes);
}

export function maskOf(prefix: number): string {
  return networkOf({ address: "255.255.255.255", prefix }).address;
}

/** Returns QEMU's user-mode network with these addresses, as an argument of `-netdev`. */
export function userNetwork(
  id: string,
  network: ClusterNetwork,
  forwards: readonly string[],
): string {
  const { cidr, gateway, resolver, firstMachine } = network;
  const addresses = [
    `net=${cidr}`,
    `host=${gateway}`,
    `dns=${resolver}`,
    `dhcpstart=${firstMachine}`,
  ];
  return ["user", `id=${id}`, ...addresses, ...forwards].join(",");
}

/** The gateway and the resolver of QEMU's IPv6 network. */
const IPV6_ALIASES = ["fec0::2", "fec0::3"];

/**
 * Returns the arguments that tell a node which addresses to close to its pods. QEMU connects the
 * gateway to the host's loopback interface, and the resolver to a server that is often there too.
 */
export function hostAliasArguments({ gateway, resolver }: ClusterNetwork): string {
  return [gateway, resolver, ...IPV6_ALIASES].map((one) => `${HOST_ALIAS}=${one}`).join(" ");
}

/** Returns the options of a network card for this network; empty for the default MTU. */
export function cardOptions({ mtu }: ClusterNetwork): string {
  return mtu === DEFAULT_NETWORK.mtu ? "" : `,host_mtu=${mtu}`;
}

/**
 * Returns the MAC address of a machine's network card. By default, QEMU gives all machines the same
 * one.
 */
export function cardAddress({ ip }: { readonly ip: string }): string {
  const bytes = ip.split(".").map((byte) => Number(byte).toString(16).padStart(2, "0"));
  return ["52", "54", ...bytes].join(":");
}

export const API_SERVER_PORT = 6443;
/** Ports that must be free on a node's address: the Talos API and the Kubernetes API. */
export const NODE_PORTS = [APID_PORT, API_SERVER_PORT] as const;

/**
 * Tries to listen on the port: if this process can bind it, QEMU can, too.
 *
 * @throws {Error} if this host does not have the address
 */
export function canListen(hostname: string, port: number): boolean {
  try {
    Deno.listen({ hostname, port }).close();
    return true;
  } catch (error) {
    if (error instanceof Deno.errors.PermissionDenied) throw error;
    if (!(error instanceof Deno.errors.AddrNotAvailable)) return false;
    // Linux has all loopback addresses. macOS has only 127.0.0.1, and loses added ones when it
    // reboots.
    throw new Error(
      `Cannot use ${hostname}: the address is not assigned to this host; on macOS, ` +
        `add it with "sudo ifconfig lo0 alias ${hostname}"`,
      { cause: error },
    );
  }
}
