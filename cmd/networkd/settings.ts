/**
 * Converts the settings from machined, and combines them with the interfaces of the kernel
 * arguments.
 */
import { ignoredInterfaces, ipArguments, KernelCmdline } from "$lib/cmdline/mod.ts";
import {
  BOND_OPTIONS,
  type BondOption,
  canonicalIp,
  type Link,
  parseCidr,
  parseHostCidr,
  parseIpv4,
} from "$lib/codec/mod.ts";
import { kernelName, type LinkFacts, selectDevices } from "$lib/config/device_selector.ts";
import {
  NETWORK_RESET_ARGUMENT,
  type NetworkdSettings,
  type NetworkSection,
} from "$lib/daemon/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import {
  type BondConfig,
  bootInterfaces,
  FIRST_ADAPTER,
  type InterfaceConfig,
  isAdapter,
  membersOf,
  mergeInterfaces,
  unusedFields,
  type VirtualConfig,
  type WireguardConfig,
} from "./interface_config.ts";
import { layered } from "./layers.ts";
import { type Origin, type Origins, subjectsIn } from "./origins.ts";

/** The names, interfaces and shared addresses that networkd configures. */
export interface Settings {
  readonly cmdline: KernelCmdline;
  /** Whether the machine has a configuration. */
  readonly configured: boolean;
  readonly network: NetworkConfig;
  /** Virtual IPs that this node holds now. */
  readonly shared: readonly string[];
  /** The machine's own line in /etc/hosts before this start. Empty if unknown. */
  readonly previousHostEntry: string;
  /** The record of the adapters' names before this start. Empty if unknown. */
  readonly previousLinkNames: string;
  /** The interfaces that the configuration refers to by name. */
  readonly namedLinks: readonly string[];
  /** The device selectors that match no interface. */
  readonly unmatched: readonly string[];
  /** Evaluates these settings again for a new list of links. */
  readonly select: (links: readonly Link[]) => Settings;
  /** The first service network of Kubernetes. Absent without a configuration. */
  readonly serviceSubnet?: string;
  readonly origins: Origins;
  /** Descriptions of the values that were skipped. */
  readonly faults: readonly string[];
  /** Descriptions of unused values that need no correction. */
  readonly notes: readonly string[];
}

/** The parts of `machine.network` that networkd uses. */
export interface NetworkConfig {
  readonly hostname?: string;
  /** The host name to use if neither the configuration nor DHCP provides one. */
  readonly stableName?: string;
  /**
   * This and the next field come from the metadata of a cloud. They override DHCP, and the kernel
   * arguments override them.
   */
  readonly platformHostname?: string;
  readonly platformNameservers?: readonly string[];
  readonly nameservers: readonly string[];
  readonly platformSearchDomains?: readonly string[];
  /** Replaces the domains from DHCP and from the platform, even if it is empty. */
  readonly searchDomains?: readonly string[];
  readonly disableSearchDomain?: boolean;
  readonly extraHostEntries: NonNullable<NetworkSection["extraHostEntries"]>;
  /** One entry for each interface name, including the interfaces of the kernel arguments. */
  readonly interfaces: readonly InterfaceConfig[];
}

type Device = NonNullable<NetworkSection["interfaces"]>[number];
type Vlan = NonNullable<Device["vlans"]>[number];

/**
 * Converts the settings from machined. machined only warns about some invalid values, because Talos
 * 0.9 accepts them. Those are skipped here, and reported in `faults`.
 */
export function settingsOf(sent: NetworkdSettings, links: readonly Link[] = []): Settings {
  const { cmdline: text, configured, network, sharedAddresses, previousHostEntry } = sent;
  const faults: string[] = [];
  const cmdline = KernelCmdline.parse(text);
  const { hostname, nameservers = [], extraHostEntries = [], interfaces = [] } = network ?? {};
  const isReset = cmdline.has(NETWORK_RESET_ARGUMENT);
  if (isReset) {
    faults.push(`machine.network.interfaces is ignored: ${NETWORK_RESET_ARGUMENT} is set`);
  }
  const facts = links.map(factsOf);
  const selected = selectDevices(isReset ? [] : interfaces, facts, network?.linkAliases);
  const entries = entriesOf(selected.devices, faults);
  const { platform = {} } = sent;
  const provided = selectDevices(platform.interfaces ?? [], facts);
  const platformFaults = provided.unmatched.map((one) =>
    `interface ${one} from the platform metadata was not found`
  );
  const unused = (what: string) => `${what} in the metadata is ignored`;
  platformFaults.push(...platform.ignored?.map(unused) ?? []);
  const bootFaults: string[] = [];
  const ignored = ignoredInterfaces(cmdline).flatMap((given) => {
    const name = kernelName(given, facts);
    return name === given ? [] : [interfaceOf({ interface: name, mtu: 0, ignore: true }, faults)];
  });
  const own = mergeInterfaces([...entries, ...ignored], faults);
  const boot = bootInterfaces(cmdline, firstAdapter(links, own, cmdline), bootFaults)
    .map((entry) => withKernelNames(entry, facts));
  const ofPlatform = mergeInterfaces(entriesOf(provided.devices, platformFaults), platformFaults);
  const addressing = ipArguments(cmdline).valid;
  const bootServers = addressing.flatMap(({ dns }) => dns);
  const origins = new Map([
    ...from("kernel", [...subjectsIn(boot), ...bootServers, ...bootFaults]),
    ...from("platform", [
      ...subjectsIn(ofPlatform),
      ...platform.nameservers ?? [],
      ...platformFaults,
    ]),
  ]);
  for (const value of [...subjectsIn(own), ...nameservers, ""]) origins.delete(value);
  return {
    cmdline,
    configured,
    network: {
      ...optional("hostname", hostname || undefined),
      ...optional("stableName", sent.stableName),
      ...optional("platformHostname", platform.hostname || undefined),
      ...optional("platformNameservers", platform.nameservers),
      ...optional("searchDomains", network?.searchDomains),
      ...optional("platformSearchDomains", platform.searchDomains),
      ...optional("disableSearchDomain", network?.disableSearchDomain),
      nameservers,
      extraHostEntries,
      interfaces: layered(layered(own, ofPlatform), boot),
    },
    shared: sharedAddresses.flatMap((address) =>
      parsed("virtual IP", () => canonicalIp(address), faults)
    ),
    previousHostEntry,
    previousLinkNames: sent.previousLinkNames ?? "",
    namedLinks: interfaces.flatMap((
      one,
    ) => [one.interface, ...(one.bond ?? one.bridge)?.interfaces ?? []]),
    unmatched: selected.unmatched,
    select: (links) => settingsOf(sent, links),
    ...optional("serviceSubnet", sent.serviceSubnet),
    origins,
    notes: [...platform.notes?.map(unused) ?? [], ...addressing.flatMap(unusedFields)],
    faults: [...faults, ...platformFaults, ...bootFaults],
  };
}

function from(origin: Origin, values: readonly string[]): [string, Origin][] {
  return values.map((value) => [value, origin]);
}

/**
 * Returns the first adapter that is not ignored, by name. An adapter that joins a bond or a
 * bridge still counts, so that the address of `ip=` does not move to another one.
 */
function firstAdapter(
  links: readonly Link[],
  entries: readonly InterfaceConfig[],
  cmdline: KernelCmdline,
): string {
  const members = entries.flatMap(({ virtual }) => membersOf(virtual));
  const ignored = entries.filter(({ ignore }) => ignore).map((entry) => entry.interface)
    .filter((name) => !members.includes(name)).concat(ignoredInterfaces(cmdline));
  return links.find((link) => isAdapter(link) && !ignored.includes(link.name))?.name ??
    FIRST_ADAPTER;
}

/** Returns an entry for each device, and for each of its VLANs. */
function entriesOf(devices: readonly Device[], faults: string[]): InterfaceConfig[] {
  return devices.filter((device) => device.interface !== "")
    .map((device, _, all) => withPorts(device, all))
    .flatMap((device) => [
      interfaceOf(device, faults),
      ...(device.vlans ?? []).map((vlan) => vlanOf(device, vlan, faults)),
    ]);
}

/** Adds to a bridge the interfaces that name it in `bridgePort`. */
function withPorts(device: Device, all: readonly Device[]): Device {
  const { interface: name, bridge } = device;
  if (!bridge) return device;
  const ports = all.filter((one) => one.bridgePort?.master === name).map((one) => one.interface);
  return { ...device, bridge: { ...bridge, interfaces: [...bridge.interfaces, ...ports] } };
}

/**
 * Replaces names such as `enp1s0` by the kernel's names, in an interface of the kernel arguments.
 */
function withKernelNames(entry: InterfaceConfig, links: readonly LinkFacts[]): InterfaceConfig {
  const { virtual } = entry;
  const nameOf = (name: string) => kernelName(name, links);
  switch (virtual?.kind) {
    case "bond": {
      const primary = optional("primary", virtual.primary && nameOf(virtual.primary));
      return {
        ...entry,
        virtual: { ...virtual, ...primary, members: virtual.members.map(nameOf) },
      };
    }
    case "vlan":
      return { ...entry, virtual: { ...virtual, parent: nameOf(virtual.parent) } };
    default:
      return { ...entry, interface: nameOf(entry.interface) };
  }
}

/**
 * Returns what selectors can match in a link. A member of a bond is matched by its permanent
 * hardware address, because the bond gives all its members the same current one.
 */
function factsOf(link: Link): LinkFacts {
  const { mac, permanentMac = "", master } = link;
  const hardwareAddr = master !== undefined && permanentMac !== "" ? permanentMac : mac;
  return { ...link, hardwareAddr, permanentAddr: permanentMac, pciID: link.pciId ?? "" };
}

function interfaceOf(device: Device, faults: string[]): InterfaceConfig {
  const { interface: name, vlans = [] } = device;
  return {
    ...commonSettings(name, device, faults),
    ...optional("dhcp", device.dhcp),
    ...optional("dhcpByDefault", device.dhcpByDefault),
    ...optional("mac", device.hardwareAddr?.toLowerCase() || undefined),
    ignore: device.ignore ?? false,
    ...optional("virtual", virtualOf(device, faults)),
    carriesVlans: vlans.length > 0,
  };
}

/** Turns a VLAN into a separate interface. */
function vlanOf(
  { interface: parent, ignore = false }: Device,
  vlan: Vlan,
  faults: string[],
): InterfaceConfig {
  const id = vlan.vlanId;
  return {
    ...commonSettings(vlan.name || `${parent}.${id}`, vlan, faults),
    // The configuration has false if the field is absent, so false counts as not set.
    ...optional("dhcp", vlan.dhcp || undefined),
    ignore,
    virtual: { kind: "vlan", parent, id },
    carriesVlans: false,
  };
}

/** Returns the settings that interfaces and VLANs have in common. */
function commonSettings(
  name: string,
  { cidr, addresses = [], routePriorities = {}, routes, mtu, dhcpOptions, vip }: Partial<Vlan>,
  faults: string[],
): Omit<InterfaceConfig, "dhcp" | "ignore" | "virtual" | "carriesVlans"> {
  const sharedAddress = vip?.ip;
  return {
    interface: name,
    addresses: [
      ...cidr ? parsed(name, () => parseCidr(cidr), faults) : [],
      ...addresses.flatMap((text) =>
        parsed(name, () => parseHostCidr(text), faults).map((one) => ({
          ...one,
          ...optional("metric", routePriorities[text]),
        }))
      ),
    ],
    ...routes && { namesRoutes: true },
    routes: (routes ?? []).map(({ network, gateway, metric, source, mtu }) => ({
      network,
      gateway,
      ...optional("metric", metric || undefined),
      ...optional("source", source || undefined),
      ...optional("mtu", mtu || undefined),
    })),
    ...optional("mtu", mtu || undefined),
    ...optional("dhcpMetric", dhcpOptions?.routeMetric || undefined),
    ...optional("dhcp4", dhcpOptions?.ipv4),
    ...optional("dhcp6", dhcpOptions?.ipv6),
    ...optional("ignoresHostname", dhcpOptions?.ignoreHostname),
    sharedAddresses: sharedAddress ? parsed(name, () => canonicalIp(sharedAddress), faults) : [],
  };
}

/**
 * Interfaces with these names are dummies even without `dummy: true`. The kernel of Talos 0.9
 * creates dummy0 itself, so configurations use it without that field.
 */
const DUMMY_NAME = /^dummy\d+$/;

/** Returns how to create a device, or undefined for hardware. */
function virtualOf(device: Device, faults: string[]): VirtualConfig | undefined {
  const { interface: name, bond, bridge, wireguard, dummy } = device;
  if (bond) return bondOf(name, bond, faults);
  if (bridge) {
    const { interfaces: members, stp, vlan } = bridge;
    const options = { stp: stp?.enabled ?? true, vlanFiltering: vlan?.vlanFiltering ?? false };
    return { kind: "bridge", members, options };
  }
  if (wireguard) return wireguardOf(name, wireguard, faults);
  return dummy || DUMMY_NAME.test(name) ? { kind: "dummy" } : undefined;
}

function bondOf(
  name: string,
  bond: NonNullable<Device["bond"]>,
  faults: string[],
): BondConfig {
  const options: { [option in BondOption]?: string | number } = {};
  for (const option of BOND_OPTIONS) {
    if (option === "primary" || option === "arpIPTarget") continue;
    const value = bond[option];
    // An empty string means that the option is not set, as in 0.9.
    if (value === undefined || value === "") continue;
    options[option] = typeof value === "boolean" ? Number(value) : value;
  }
  // The driver refuses a bond with a repeated target.
  const targets = [...new Set(bond.arpIPTarget)].filter((target) =>
    parsed(name, () => parseIpv4(target), faults).length > 0
  );
  return {
    kind: "bond",
    members: bond.interfaces,
    ...optional("primary", bond.primary || undefined),
    options: targets.length > 0 ? { ...options, arpIPTarget: targets.join() } : options,
  };
}

function wireguardOf(
  name: string,
  { privateKey, listenPort, firewallMark, peers = [] }: NonNullable<Device["wireguard"]>,
  faults: string[],
): WireguardConfig {
  // The configuration allows any integer. Values out of range would be truncated on the way to the
  // kernel.
  const upTo = (max: number, field: string, value = 0) => {
    if (value >= 0 && value <= max) return value;
    faults.push(`${name}: Cannot use ${field} ${value}: expected a number from 0 to ${max}`);
    return 0;
  };
  return {
    kind: "wireguard",
    ...optional("privateKey", privateKey || undefined),
    ...optional("listenPort", upTo(0xffff, "listenPort", listenPort) || undefined),
    firewallMark: upTo(0xffffffff, "firewallMark", firewallMark),
    peers: peers.map((
      { publicKey = "", endpoint, persistentKeepaliveInterval = 0, allowedIPs },
    ) => ({
      publicKey,
      ...optional("endpoint", endpoint || undefined),
      keepaliveSeconds: upTo(
        0xffff,
        "persistentKeepaliveInterval in seconds",
        Math.round(persistentKeepaliveInterval / 1_000),
      ),
      allowedIps: allowedIPs ?? [],
    })),
  };
}

/**
 * Returns the result of `read` in a list. If it throws, adds a fault for `name` and returns an
 * empty list.
 */
function parsed<T>(name: string, read: () => T, faults: string[]): T[] {
  try {
    return [read()];
  } catch (error) {
    faults.push(`${name}: ${messageOf(error)}`);
    return [];
  }
}

/** Returns an object with `key`, or an empty one if there is no value. */
function optional<K extends string, V>(key: K, value: V | undefined): { [P in K]?: V } {
  return value === undefined ? {} : { [key]: value } as { [P in K]?: V };
}
