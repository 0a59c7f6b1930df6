/**
 * Defines the configuration of an interface, merges several entries for one interface, and reads
 * interfaces from the kernel arguments.
 */
import { isDeepStrictEqual } from "node:util";
import { type IpArgument, ipArguments, type KernelCmdline } from "$lib/cmdline/mod.ts";
import {
  ARPHRD,
  BOND_OPTIONS,
  BOND_VALUES,
  type BondOption,
  type BondOptions,
  type BridgeOptions,
  type IpPrefix,
  type Link,
} from "$lib/codec/mod.ts";
import { isPhysical } from "$lib/config/device_selector.ts";

export interface StaticAddress extends IpPrefix {
  /** The metric of the route to its network. */
  readonly metric?: number;
}

export interface InterfaceConfig {
  readonly interface: string;
  readonly addresses: readonly StaticAddress[];
  /** Whether to use DHCP. If it is absent, a default applies, which can be `true`. */
  readonly dhcp?: boolean;
  /** If false, DHCP is off unless `dhcp` turns it on, in this entry or in a lower layer. */
  readonly dhcpByDefault?: boolean;
  readonly ignore: boolean;
  readonly mtu?: number;
  readonly routes: readonly RouteConfig[];
  /** Set if the entry has a list of routes, even an empty one. */
  readonly namesRoutes?: true;
  readonly dhcpMetric?: number;
  /** Which DHCP versions to use if DHCP is on. */
  readonly dhcp4?: boolean;
  readonly dhcp6?: boolean;
  readonly ignoresHostname?: boolean;
  /** The hardware address of a virtual interface. */
  readonly mac?: string;
  /** Set for virtual interfaces only. */
  readonly virtual?: VirtualConfig;
  /** Virtual IPs, used while this node holds them. */
  readonly sharedAddresses: readonly string[];
  /** Whether it is the parent of VLANs. It then needs no addresses of its own. */
  readonly carriesVlans: boolean;
}

/** A static route. Without a gateway, the network is on the link. */
export interface RouteConfig {
  readonly network: string;
  readonly gateway: string;
  readonly metric?: number;
  readonly source?: string;
  readonly mtu?: number;
}

/** Type and options of a virtual interface. */
export type VirtualConfig =
  | { readonly kind: "dummy" }
  | { readonly kind: "vlan"; readonly parent: string; readonly id: number }
  | {
    readonly kind: "bridge";
    readonly members: readonly string[];
    readonly options: BridgeOptions;
  }
  | BondConfig
  | WireguardConfig;

/** Returns the members of a bond, or the ports of a bridge. */
export function membersOf(virtual: VirtualConfig | undefined): readonly string[] {
  return virtual && "members" in virtual ? virtual.members : [];
}

/** A bond. `primary` is the name of one of its members. */
export interface BondConfig {
  readonly kind: "bond";
  readonly members: readonly string[];
  readonly primary?: string;
  readonly options: Omit<BondOptions, "primary">;
}

export interface WireguardConfig {
  readonly kind: "wireguard";
  readonly privateKey?: string;
  readonly listenPort?: number;
  readonly firewallMark: number;
  readonly peers: readonly WireguardPeerConfig[];
}

/** A WireGuard peer. `endpoint` is `<host>:<port>`. */
export interface WireguardPeerConfig {
  readonly publicKey: string;
  readonly endpoint?: string;
  readonly keepaliveSeconds: number;
  readonly allowedIps: readonly string[];
}

/**
 * Merges the entries of each interface, in the order of their first entry. In 0.9 an entry has only
 * one address, so users add a second entry for a second address.
 */
export function mergeInterfaces(
  entries: readonly InterfaceConfig[],
  faults: string[],
): InterfaceConfig[] {
  const merged = new Map<string, InterfaceConfig>();
  for (const entry of entries) {
    const former = merged.get(entry.interface);
    merged.set(entry.interface, former ? merge(former, entry, faults) : entry);
  }
  return [...merged.values()];
}

/** Concatenates lists. For other fields, the last entry wins, and a conflict is reported. */
function merge(
  former: InterfaceConfig,
  entry: InterfaceConfig,
  faults: string[],
): InterfaceConfig {
  const name = entry.interface;
  for (const field of ["mtu", "dhcp", "dhcpMetric", "dhcp4", "dhcp6"] as const) {
    warn(name, field, former[field], entry[field], faults);
  }
  const virtual = mergeVirtual(name, former.virtual, entry.virtual, faults);
  return {
    ...former,
    ...entry,
    addresses: joined(former.addresses, entry.addresses),
    ignore: former.ignore || entry.ignore,
    routes: joined(former.routes, entry.routes),
    ...(virtual ? { virtual } : {}),
    sharedAddresses: joined(former.sharedAddresses, entry.sharedAddresses),
    carriesVlans: former.carriesVlans || entry.carriesVlans,
  };
}

function mergeVirtual(
  name: string,
  former: VirtualConfig | undefined,
  entry: VirtualConfig | undefined,
  faults: string[],
): VirtualConfig | undefined {
  if (!former || !entry) return former ?? entry;
  if (former.kind === "bond" && entry.kind === "bond") {
    for (const option of Object.keys(entry.options) as (keyof typeof entry.options)[]) {
      warn(name, `bond.${option}`, former.options[option], entry.options[option], faults);
    }
    return {
      ...former,
      ...entry,
      members: joined(former.members, entry.members),
      options: { ...former.options, ...entry.options },
    };
  }
  if (former.kind === "bridge" && entry.kind === "bridge") {
    return { ...entry, members: joined(former.members, entry.members) };
  }
  if (former.kind === "wireguard" && entry.kind === "wireguard") {
    return {
      ...former,
      ...entry,
      firewallMark: entry.firewallMark || former.firewallMark,
      peers: joined(former.peers, entry.peers),
    };
  }
  if (former.kind !== entry.kind) {
    faults.push(
      `${name}: configured as both ${former.kind} and ${entry.kind}, using ${former.kind}`,
    );
  }
  return former;
}

function warn(
  name: string,
  field: string,
  former: unknown,
  value: unknown,
  faults: string[],
): void {
  if (former === undefined || value === undefined || former === value) return;
  faults.push(
    `${name}: ${field} is ${former} in one entry and ${value} in another, using ${value}`,
  );
}

function joined<T>(former: readonly T[], items: readonly T[]): T[] {
  return [
    ...former,
    ...items.filter((item) => !former.some((known) => isDeepStrictEqual(known, item))),
  ];
}

/** Returns whether a link is Ethernet hardware. */
export function isAdapter(link: Link): boolean {
  return link.type === ARPHRD.ETHER && isPhysical(link);
}

/** The placeholder name for the first network adapter, while the machine has none. */
export const FIRST_ADAPTER = "";

/**
 * Returns the interfaces of the kernel arguments `bond=` and `vlan=` (in the format of dracut) and
 * `ip=`. They give a machine without a configuration a network.
 *
 * @param adapter the name of the first network adapter, for `ip=` without a device
 */
export function bootInterfaces(
  cmdline: KernelCmdline,
  adapter: string,
  faults: string[],
): InterfaceConfig[] {
  const bonds = cmdline.all("bond").map((text) => bondArgument(text, faults));
  const vlans = cmdline.all("vlan").flatMap((text) => vlanArgument(text, faults));
  const parents = vlans.flatMap(({ virtual }) => virtual?.kind === "vlan" ? [virtual.parent] : []);
  const first = (vlans[0] ?? bonds[0])?.interface ?? adapter;
  const { valid, faults: invalid } = ipArguments(cmdline);
  faults.push(...invalid);
  const entries = [
    ...bonds,
    ...parents.map((parent) => ({ ...interfaceConfig(parent), carriesVlans: true })),
    ...vlans,
    ...valid.flatMap((argument) => addressing(argument, first)),
  ];
  // A VLAN without `ip=` needs an address, too.
  return mergeInterfaces(entries, faults).map((entry) =>
    entry.virtual?.kind === "vlan" && entry.addresses.length === 0 && !entry.carriesVlans
      ? { ...entry, dhcp: entry.dhcp ?? true }
      : entry
  );
}

/** Returns the addressing of an `ip=` argument. Without an address, DHCP stays the default. */
function addressing(argument: IpArgument, first: string): InterfaceConfig[] {
  const { client, prefix = 32, gateway, device, autoconf, mtu } = argument;
  const entry = { ...interfaceConfig(device ?? first), ...(mtu === undefined ? {} : { mtu }) };
  if (client !== undefined) {
    const network = client.includes(":") ? "::/0" : "0.0.0.0/0";
    return [{
      ...entry,
      addresses: [{ address: client, prefix }],
      routes: gateway === undefined ? [] : [{ network, gateway }],
    }];
  }
  if (device === undefined || autoconf === undefined || /^(off|none)$/.test(autoconf)) return [];
  return [{ ...entry, dhcp: true, ...(autoconf === "dhcp6" ? { dhcp4: false, dhcp6: true } : {}) }];
}

/** Returns a note for each field of an `ip=` argument that networkd does not use. */
export function unusedFields({ client, gateway, autoconf = "" }: IpArgument): string[] {
  const isOff = /^(off|none)$/.test(autoconf);
  if (client !== undefined) {
    return autoconf === "" || isOff ? [] : [
      `"${autoconf}" in ip= is ignored: the argument sets a static address`,
    ];
  }
  return [
    ...gateway
      ? [`gateway ${gateway} in ip= is ignored: the argument does not set an address`]
      : [],
    ...isOff
      ? [`"${autoconf}" in ip= is ignored: to disable DHCP, use talos.network.interface.ignore`]
      : [],
  ];
}

/** Names of bond options that differ between the kernel and the configuration. */
const OPTION_NAMES: Readonly<Record<string, BondOption>> = {
  arp_ip_target: "arpIPTarget",
  num_grat_arp: "numPeerNotif",
  num_unsol_na: "numPeerNotif",
};

/** Parses `<name>[:<members>[:<options>[:<mtu>]]]`. */
function bondArgument(text: string, faults: string[]): InterfaceConfig {
  const [name = "", members = "", words = "", mtu = ""] = text.split(":");
  const options: { [option in BondOption]?: string | number } = { mode: "balance-rr" };
  let primary: string | undefined;
  for (const word of words.split(",").filter((word) => word !== "")) {
    const [key = "", value = ""] = word.split("=", 2);
    const option = OPTION_NAMES[key] ??
      key.replaceAll(/_([a-z])/g, (_, letter: string) => letter.toUpperCase()) as BondOption;
    if (value === "" || !BOND_OPTIONS.includes(option)) {
      faults.push(
        `Cannot use ${JSON.stringify(word)} in the bond= kernel argument: unknown option`,
      );
    } else if (option === "primary") primary = value;
    // Commas separate options, so semicolons separate addresses.
    else if (option === "arpIPTarget") options.arpIPTarget = value.replaceAll(";", ",");
    else {
      // Many options have named values, which may also be given by number.
      const names = BOND_VALUES[option];
      const name = names?.[Number(value)] ?? value.toLowerCase();
      if (names && !names.includes(name)) {
        const expected = names.join(", ");
        faults.push(
          `Cannot use ${JSON.stringify(word)} in the bond= kernel argument: ` +
            `expected one of ${expected}`,
        );
      } else options[option] = names || !/^\d+$/.test(value) ? name : Number(value);
    }
  }
  const virtual: BondConfig = {
    kind: "bond",
    members: (members || "eth0,eth1").split(",").filter((member) => member !== ""),
    ...(primary === undefined ? {} : { primary }),
    options,
  };
  const own = /^[1-9]\d{1,5}$/.test(mtu) ? { mtu: Number(mtu) } : {};
  return { ...interfaceConfig(name || "bond0"), ...own, virtual };
}

/** Parses `<name>:<parent>`. The name ends in the ID, as in `eth0.5`, `eth0.0005` and `vlan5`. */
function vlanArgument(text: string, faults: string[]): InterfaceConfig[] {
  const [name = "", parent = ""] = text.split(":");
  const [digits] = /\d{1,4}$/.exec(name) ?? [];
  if (digits === undefined || parent === "") {
    faults.push(
      `Cannot use kernel argument vlan=${text}: expected <name>:<parent>, such as eth0.5:eth0`,
    );
    return [];
  }
  return [{ ...interfaceConfig(name), virtual: { kind: "vlan", parent, id: Number(digits) } }];
}

function interfaceConfig(name: string): InterfaceConfig {
  return {
    interface: name,
    addresses: [],
    ignore: false,
    routes: [],
    sharedAddresses: [],
    carriesVlans: false,
  };
}
