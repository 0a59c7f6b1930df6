import { define, type Definition } from "./definition.ts";

/** The network status from networkd: specs by resource ID. */
export interface NetworkStatus {
  readonly links: Readonly<Record<string, LinkStatusSpec>>;
  readonly addresses: Readonly<Record<string, AddressStatusSpec>>;
  readonly routes: Readonly<Record<string, RouteStatusSpec>>;
  readonly resolvers: Readonly<Record<string, ResolverStatusSpec>>;
  readonly hostnames: Readonly<Record<string, HostnameStatusSpec>>;
  readonly nodeAddresses: Readonly<Record<string, NodeAddressSpec>>;
  /**
   * The line in /etc/hosts that the machine would give itself after a reboot, once DHCP has
   * responded. Empty while networkd waits for the configuration or for a name.
   */
  readonly hostEntry: string;
  /** The time servers that DHCP provides. */
  readonly timeServers?: readonly string[];
  /** The names of the network adapters, for the next boot. Absent without a configuration. */
  readonly linkNames?: string;
  /** The revision of the settings that networkd has carried out. */
  readonly revision?: number;
}

const PARTS = [
  "links",
  "addresses",
  "routes",
  "resolvers",
  "hostnames",
  "nodeAddresses",
] as const satisfies readonly (keyof NetworkStatus)[];

/**
 * Parses the JSON that networkd sends.
 * @throws {TypeError} naming the part with a wrong type
 */
export function readNetworkStatus(value: unknown): NetworkStatus {
  const status = (value ?? {}) as Record<string, unknown>;
  for (const part of PARTS) {
    const specs = status[part];
    if (!isRecord(specs) || !Object.values(specs).every(isRecord)) {
      throw new TypeError(`Cannot read network status: ${part} are not objects`);
    }
  }
  if (typeof status.hostEntry !== "string") {
    throw new TypeError("Cannot read network status: hostEntry is not a string");
  }
  return status as unknown as NetworkStatus;
}

function isRecord(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

export interface AddressStatusSpec {
  /** Includes the prefix length. */
  readonly address: string;
  readonly linkName: string;
  readonly family: "inet4" | "inet6";
  readonly scope: string;
}

/** The addresses of the node with IDs `<link>/<address>/<prefix>`. */
export const AddressStatus = define<AddressStatusSpec>({
  type: "AddressStatuses.net.talos.dev",
  namespace: "network",
  aliases: ["address", "addresses"],
  initials: false,
  printColumns: [
    { name: "Address", jsonPath: "{.address}" },
    { name: "Link", jsonPath: "{.linkName}" },
  ],
});

/** A physical or virtual network interface. */
export interface LinkStatusSpec {
  readonly index: number;
  /** `ether`, `loopback` or `none`. */
  readonly type: string;
  /** Type of a virtual interface, such as `bond`, `vlan` or `veth`. Empty for hardware. */
  readonly kind: string;
  readonly hardwareAddr: string;
  /** For hardware: the values that `deviceSelector` compares, as far as they are known. */
  readonly permanentAddr?: string;
  readonly driver?: string;
  readonly busPath?: string;
  readonly pciID?: string;
  /** Names such as `enp1s0`, which a configuration can use, too. */
  readonly altNames?: readonly string[];
  readonly mtu: number;
  /** State in the kernel: `up`, `down`, `lowerlayerdown`, `unknown` and others. */
  readonly operationalState: string;
  /** Whether it has a carrier. */
  readonly linkState: boolean;
  /** The bond or bridge that it belongs to, or empty. */
  readonly master: string;
}

/** The network interfaces of the node by name. */
export const LinkStatus = define<LinkStatusSpec>({
  type: "LinkStatuses.net.talos.dev",
  namespace: "network",
  aliases: ["link", "links"],
  initials: false,
  printColumns: [
    { name: "Type", jsonPath: "{.type}" },
    { name: "Kind", jsonPath: "{.kind}" },
    { name: "Hw Addr", jsonPath: "{.hardwareAddr}" },
    { name: "Operational State", jsonPath: "{.operationalState}" },
    { name: "Link State", jsonPath: "{.linkState}" },
  ],
});

/** The name servers in use. */
export interface ResolverStatusSpec {
  readonly dnsServers: readonly string[];
  readonly searchDomains: readonly string[];
}

/** ID of the only resource of this kind. */
export const RESOLVERS = "resolvers";

/** The contents of /etc/resolv.conf. */
export const ResolverStatus = define<ResolverStatusSpec>({
  type: "ResolverStatuses.net.talos.dev",
  namespace: "network",
  aliases: ["resolver", "resolvers"],
  initials: false,
  printColumns: [{ name: "Resolvers", jsonPath: "{.dnsServers}" }],
});

export interface HostnameStatusSpec {
  readonly hostname: string;
  /** Empty when unknown. */
  readonly domainname: string;
}

/** ID of the only resource of this kind. */
export const HOSTNAME = "hostname";

export const HostnameStatus = define<HostnameStatusSpec>({
  type: "HostnameStatuses.net.talos.dev",
  namespace: "network",
  aliases: ["hostname"],
  initials: false,
  printColumns: [
    { name: "Hostname", jsonPath: "{.hostname}" },
    { name: "Domainname", jsonPath: "{.domainname}" },
  ],
});

/** Addresses of the node with prefix lengths. */
export interface NodeAddressSpec {
  readonly addresses: readonly string[];
}

/** ID of the resource with all addresses except loopback and link-local ones. */
export const CURRENT_ADDRESSES = "current";
/** ID of the resource with the preferred address, which /etc/hosts maps to the host name. */
export const DEFAULT_ADDRESS = "default";

/** The addresses of the node, independent of interfaces. */
export const NodeAddress = define<NodeAddressSpec>({
  type: "NodeAddresses.net.talos.dev",
  namespace: "network",
  initials: false,
  printColumns: [{ name: "Addresses", jsonPath: "{.addresses}" }],
});

/** A route in the main routing table. */
export interface RouteStatusSpec {
  /** Includes the prefix length. */
  readonly destination: string;
  /** Empty for a directly connected network. */
  readonly gateway: string;
  readonly source: string;
  readonly outLinkName: string;
  readonly priority: number;
  readonly family: "inet4" | "inet6";
  /** The origin of the route, such as `kernel`, `static` or `dhcp`. */
  readonly protocol: string;
}

/** The routes of the node with IDs `<family>/<gateway>/<destination>/<prefix>/<metric>/<link>`. */
export const RouteStatus = define<RouteStatusSpec>({
  type: "RouteStatuses.net.talos.dev",
  namespace: "network",
  aliases: ["route", "routes"],
  initials: false,
  printColumns: [
    { name: "Destination", jsonPath: "{.destination}" },
    { name: "Gateway", jsonPath: "{.gateway}" },
    { name: "Link", jsonPath: "{.outLinkName}" },
    { name: "Metric", jsonPath: "{.priority}" },
  ],
});

export const NETWORK_DEFINITIONS: readonly Definition[] = [
  AddressStatus,
  LinkStatus,
  ResolverStatus,
  HostnameStatus,
  NodeAddress,
  RouteStatus,
];
