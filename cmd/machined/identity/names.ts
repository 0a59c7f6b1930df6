/** The names and addresses of this machine. */
import { isInNetwork, parseCidr } from "$lib/codec/mod.ts";
import {
  addressed,
  isControlPlane,
  type MachineConfig,
  nodeName,
  staticAddresses,
} from "$lib/config/mod.ts";
import { sortCas } from "$lib/pki/mod.ts";
import { clusterNetwork, sharedAddressesOf } from "../config/cluster_network.ts";
import type { IdentityInputs, Signer } from "./certificate.ts";

/** The host name or domain name that the kernel reports if none is set. */
export const UNNAMED = "(none)";

/** The message of services that need the host name. */
export const WAITING_FOR_NAME =
  'Waiting for a hostname from machine.network.hostname or from DHCP: see "talosctl logs networkd"';

/** The current names and addresses of the machine. */
export interface HostNames {
  readonly hostname: string;
  readonly addresses: readonly string[];
  /** The public addresses and names in a cloud, for certificates. */
  readonly external?: readonly string[] | undefined;
}

/** Loopback and link-local networks. */
const NEVER_REACHABLE = ["127.0.0.0/8", "::1/128", "169.254.0.0/16", "fe80::/10"];

/**
 * Returns the addresses that other machines can reach. Omits those in `excluded` networks, such as
 * the pod network: otherwise the first pod would change the addresses, which would renew all
 * certificates and restart the control plane.
 */
export function reachable(addresses: readonly string[], excluded: readonly string[]): string[] {
  const networks = [...NEVER_REACHABLE, ...excluded].map(parseCidr);
  const plain = addresses.map((address) => address.split("%")[0] ?? address);
  return plain.filter((address) => !networks.some((network) => isInNetwork(address, network)));
}

/** Returns the content of the API certificate. Undefined without a configuration. */
export function identityInputs(
  config: MachineConfig | undefined,
  host: HostNames,
): IdentityInputs | undefined {
  if (!config) return undefined;
  const { ca, token } = config.machine;
  const signer: Signer = ca?.crt && ca.key
    ? { kind: "self", key: ca.key }
    : { kind: "trustd", token: token ?? "" };
  const hosts = ownNames({ ...config, machine: { ...config.machine, certSANs: [] } }, host);
  return { ca: acceptedCas(config.machine), signer, names: ownNames(config, host), hosts };
}

/**
 * Returns the CAs that the machine API (`machine` of the configuration) or Kubernetes (`cluster`)
 * accepts, in PEM. The one that signs new certificates is first. Empty if that one is not set.
 */
export function acceptedCas(
  { ca, acceptedCAs = [] }: Pick<MachineConfig["cluster"], "ca" | "acceptedCAs">,
): string {
  if (!ca?.crt) return "";
  return sortCas([ca, ...acceptedCAs].map(({ crt }) => crt).join("\n")).cas;
}

/** The name at which pods call the machine API. */
export const API_SERVICE_HOST = "talos.default";

/** Returns whether this node is one of those behind `API_SERVICE_HOST`. */
export function servesPods(config: MachineConfig): boolean {
  return isControlPlane(config) && !!config.machine.features?.kubernetesTalosAPIAccess?.enabled;
}

/** Returns the names and addresses of the node, including `machine.certSANs`. */
export function ownNames(config: MachineConfig, host: HostNames): string[] {
  const names = [
    "127.0.0.1",
    "::1",
    "localhost",
    host.hostname,
    ...host.addresses,
    ...host.external ?? [],
    ...sharedAddressesOf(config),
    ...servesPods(config) ? [API_SERVICE_HOST] : [],
    ...config.machine.certSANs ?? [],
  ];
  return names.filter((name) => name !== "" && name !== UNNAMED);
}

const DOMAIN_NAME = "/proc/sys/kernel/domainname";

/**
 * Returns the host name of the kernel with its domain, if set. The name in Kubernetes is derived
 * from it.
 */
export function fullHostname(): string {
  const domain = Deno.readTextFileSync(DOMAIN_NAME).trim();
  return domain === "" || domain === UNNAMED ? Deno.hostname() : `${Deno.hostname()}.${domain}`;
}

/**
 * The result of the last search for addresses. Several controllers and services ask for them every
 * few seconds, and the search took a tenth of the CPU time of an idle machined.
 */
let lastSearch: {
  readonly config: MachineConfig | undefined;
  readonly interfaces: string;
  readonly addresses: readonly string[];
} | undefined;

/**
 * Returns the host name of the kernel, and the reachable addresses outside the pod and service
 * networks.
 */
export function hostNames(config: MachineConfig | undefined): HostNames {
  // Each pod adds a link-local address, which would repeat the search.
  const present = Deno.networkInterfaces().filter(({ address }) => !address.startsWith("fe80:"));
  const interfaces = present.map(({ name, address }) => `${name} ${address}`).join();
  if (lastSearch?.config !== config || lastSearch?.interfaces !== interfaces) {
    lastSearch = { config, interfaces, addresses: ownAddresses(present, config) };
  }
  return { hostname: Deno.hostname(), addresses: lastSearch.addresses };
}

type Interface = Pick<Deno.NetworkInterfaceInfo, "name" | "address"> & { readonly cidr?: string };

/** With IPVS, kube-proxy adds the addresses of all services to this interface, on each node. */
const SERVICES_INTERFACE = "kube-ipvs0";

/** Returns the addresses at which other machines reach this one, the main one first. */
export function ownAddresses(
  interfaces: readonly Interface[],
  config: MachineConfig | undefined,
): string[] {
  const own = interfaces.filter(({ name }) => name !== SERVICES_INTERFACE);
  const devices = config?.machine.network?.interfaces ?? [];
  const entries = addressed(devices);
  const has = (name: string, kind: "dummy" | "wireguard") =>
    devices.some((device) => device.interface === name && device[kind]);
  // The etcd member uses the first address. A tunnel needs another interface, and several machines
  // may have the same address on a dummy interface, for anycast, so these come last.
  const distance = (name: string) =>
    /^(lo|dummy\d+)$/.test(name) || has(name, "dummy") ? 2 : has(name, "wireguard") ? 1 : 0;
  const isCard = (name: string) =>
    /^(eth|en|bond|ib)/.test(name) ||
    distance(name) === 0 && entries.some((entry) => entry.name === name);
  const written = entries.flatMap(staticAddresses).map(([, text]) => parseCidr(text).address);
  // The kernel lists interfaces by index, so a CNI's can precede a newer bond or card.
  const ordered = [...Map.groupBy(own, ({ name }) => name)]
    .toSorted(([a], [b]) => distance(a) - distance(b) || Number(isCard(b)) - Number(isCard(a)))
    .flatMap(([, some]) => inFixedOrder(some, written));
  const { podSubnets, serviceSubnets } = config
    ? clusterNetwork(config)
    : { podSubnets: [], serviceSubnets: [] };
  // A virtual IP moves between nodes, which would renew all certificates.
  const virtualIps = sharedAddressesOf(config).map((ip) => `${ip}/${ip.includes(":") ? 128 : 32}`);
  const clusterNetworks = [...podSubnets, ...serviceSubnets, ...virtualIps];
  // The default service network is large: a network card of the machine may have an address in it.
  const found = ordered.flatMap(({ name, address }) =>
    reachable([address], isCard(name) ? virtualIps : clusterNetworks)
  );
  return [...new Set(found)];
}

/**
 * The kernel lists the addresses of an interface by their arrival, which differs after a reboot.
 * Returns those of the configuration first, then IPv4, then DHCPv6, then SLAAC with unique local
 * addresses first, which no provider changes.
 */
function inFixedOrder(some: readonly Interface[], written: readonly string[]): Interface[] {
  const [ipv4, ipv6] = [false, true].map((isIpv6) =>
    some.filter(({ address }) => address.includes(":") === isIpv6)
  ) as [Interface[], Interface[]];
  ipv6.sort((a, b) => a.address < b.address ? 1 : -1);
  // A lease of DHCPv6 is a single address. SLAAC always has a network.
  const leased = ipv6.filter(({ cidr }) => cidr?.endsWith("/128"));
  return [
    ...new Set([
      ...written.flatMap((text) => some.filter(({ address }) => address === text)),
      ...ipv4,
      ...leased,
      ...ipv6,
    ]),
  ];
}

/** Returns the name of this machine in Kubernetes. */
export function ownNodeName(config: MachineConfig): string {
  return nodeName(config, fullHostname());
}
