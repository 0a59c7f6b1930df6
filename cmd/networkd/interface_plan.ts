import { ignoredInterfaces } from "$lib/cmdline/mod.ts";
import { ARPHRD, IFF, type Link } from "$lib/codec/mod.ts";
import {
  type InterfaceConfig,
  isAdapter,
  membersOf,
  type RouteConfig,
  type StaticAddress,
} from "./interface_config.ts";
import type { Settings } from "./settings.ts";

/** Desired settings of one interface. */
export interface InterfacePlan {
  readonly link: Link;
  readonly addresses: readonly StaticAddress[];
  /** Set if DHCP provides addresses. */
  readonly dhcp?: DhcpPlan;
  /** If absent, the link keeps its current MTU, and a VLAN follows its parent. */
  readonly mtu?: number;
  readonly routes: readonly RouteConfig[];
  /** Virtual IPs that this node holds now. */
  readonly shared: readonly string[];
  /** The name of the bond or bridge of which this is a member. That link has the addresses. */
  readonly bond?: string;
}

export interface DhcpPlan {
  readonly families: readonly IpFamily[];
  /** Metric of DHCPv4 routes. IPv6 routes come from router advertisements. */
  readonly metric: number;
  readonly ignoresHostname?: true;
}

export type IpFamily = 4 | 6;

/** Default metric of DHCP routes. */
const DHCP_METRIC = 1024;
/** Default metric of static routes. */
export const STATIC_METRIC = 10;

const BRIDGES = ["bridge", "openvswitch"];

export interface InterfacePlans {
  /** The desired settings of each managed interface. */
  readonly interfaces: readonly InterfacePlan[];
  /**
   * `interfaces` plus those that a network plugin has put into a bridge. Their static addresses are
   * now on the bridge, but still determine the name and address of the node.
   */
  readonly connected: readonly InterfacePlan[];
  /** Errors in the configuration. */
  readonly faults: readonly string[];
}

/** Decides how to configure each interface. */
export function interfacePlans(settings: Settings, links: readonly Link[]): InterfacePlans {
  const faults: string[] = [];
  const ignored = ignoredLinks(settings);
  const configs = new Map(settings.network.interfaces.map((entry) => [entry.interface, entry]));
  // Some network plugins move the addresses of an interface to a bridge. They must not come back.
  const bridges = new Set(
    links.filter(({ kind = "", name }) =>
      BRIDGES.includes(kind) && configs.get(name)?.virtual?.kind !== "bridge"
    ).map(({ index }) => index),
  );
  const isBridged = ({ master = 0 }: Link) => bridges.has(master);
  const managed = links.filter(({ name }) => !ignored.has(name));
  const others = managed.filter(({ type }) => type !== ARPHRD.LOOPBACK);
  const members = bondMembers(settings);
  const connected = others.flatMap((link): InterfacePlan[] => {
    const bond = members.get(link.name);
    if (bond !== undefined) return [memberPlan(link, bond, configs)];
    const config = configs.get(link.name);
    if (config && isBridged(link)) return [{ link, ...NOTHING, addresses: config.addresses }];
    if (config) return [configuredPlan(link, config, settings)];
    return isUsable(link) ? [defaultPlan(link)] : [];
  });
  const loopback = managed.find(({ type }) => type === ARPHRD.LOOPBACK);
  const loopbackConfig = loopback && configs.get(loopback.name);
  // The loopback interface comes last, so that its addresses do not become the node's main address.
  if (loopback && loopbackConfig) {
    connected.push(loopbackPlan(loopback, loopbackConfig, faults));
  }
  return { interfaces: connected.filter(({ link }) => !isBridged(link)), connected, faults };
}

/**
 * Returns whether to use DHCP by default: for Ethernet hardware outside of bonds and bridges.
 * Excludes the veth links of pods, but not those named like hardware (in tests and containers).
 */
function isUsable(link: Link): boolean {
  return link.master === undefined && isAdapter(link);
}

/**
 * Returns the plan for a member of a bond or bridge. Only the port of a bridge gets an MTU, because
 * a bond sets the MTU of its members itself.
 */
function memberPlan(
  link: Link,
  bond: string,
  configs: ReadonlyMap<string, InterfaceConfig>,
): InterfacePlan {
  const above = configs.get(bond);
  const mtu = above?.virtual?.kind === "bridge" && (configs.get(link.name)?.mtu ?? above.mtu);
  return { link, ...NOTHING, bond, ...(mtu ? { mtu } : {}) };
}

/** Maps each interface to its bond or bridge, by name. */
export function bondMembers(settings: Settings): ReadonlyMap<string, string> {
  const ignored = ignoredLinks(settings);
  return new Map(
    settings.network.interfaces.flatMap(({ interface: bond, virtual }) =>
      !ignored.has(bond)
        // The kernel cannot create a bond with the name of a member. That interface keeps its own
        // addresses.
        ? membersOf(virtual).filter((member) => !ignored.has(member) && member !== bond)
          .map((member) => [member, bond] as const)
        : []
    ),
  );
}

/**
 * Returns the names of links that networkd must not change. In the entry of a bond's member,
 * `ignore: true` only means that the member has no addresses of its own, as in 0.9.
 */
export function ignoredLinks({ cmdline, network }: Settings): ReadonlySet<string> {
  const byArgument = new Set(ignoredInterfaces(cmdline));
  const members = new Set(
    network.interfaces.flatMap(({ interface: name, ignore, virtual }) =>
      !ignore && !byArgument.has(name) ? membersOf(virtual) : []
    ),
  );
  const configured = network.interfaces
    .filter(({ interface: name, ignore }) => ignore && !members.has(name));
  return new Set([...byArgument, ...configured.map((one) => one.interface)]);
}

/**
 * Returns whether any interface has a carrier. The kernel then has to ignore the routes of the
 * others. Otherwise, a static address on an interface without a cable would make the node
 * unreachable. A machine without any carrier needs these routes for the addresses of Kubernetes
 * services.
 */
export function isConnected(interfaces: readonly InterfacePlan[]): boolean {
  return interfaces.some(({ link: { type, kind, flags } }) =>
    type === ARPHRD.ETHER && kind !== "dummy" && (flags & IFF.LOWER_UP) !== 0
  );
}

const NOTHING = { addresses: [], routes: [], shared: [] } as const;

/**
 * Returns an empty plan for each ignored link, which removes networkd's addresses and routes from
 * it.
 */
export function unusedPlans(settings: Settings, links: readonly Link[]): InterfacePlan[] {
  const ignored = ignoredLinks(settings);
  return links.filter(({ name }) => ignored.has(name)).map((link) => ({ link, ...NOTHING }));
}

/**
 * Returns the plan for the loopback interface. Users add addresses to it, for example for a pod
 * with a BGP daemon to announce.
 */
function loopbackPlan(
  link: Link,
  { addresses, routes, dhcp, mtu, virtual }: InterfaceConfig,
  faults: string[],
): InterfacePlan {
  if (dhcp || mtu !== undefined || virtual) {
    faults.push(`${link.name}: only addresses and routes can be configured`);
  }
  return { link, ...NOTHING, addresses, routes };
}

function defaultPlan(link: Link): InterfacePlan {
  return { link, ...NOTHING, dhcp: { families: [4], metric: DHCP_METRIC } };
}

function configuredPlan(
  link: Link,
  config: InterfaceConfig,
  { network, shared }: Settings,
): InterfacePlan {
  const { addresses, routes } = config;
  const dhcp = dhcpPlan(config);
  const mtu = config.mtu ?? memberMtu(config, network.interfaces);
  return {
    link,
    addresses,
    ...(dhcp ? { dhcp } : {}),
    ...(mtu === undefined ? {} : { mtu }),
    routes,
    shared: config.sharedAddresses.filter((address) => shared.includes(address)),
  };
}

/**
 * Returns the MTU that is configured for a member of a bond. It must be set on the bond, because
 * the kernel gives all members the MTU of their bond.
 */
function memberMtu(
  { virtual }: InterfaceConfig,
  interfaces: readonly InterfaceConfig[],
): number | undefined {
  if (virtual?.kind !== "bond") return undefined;
  return interfaces.find(({ interface: name, mtu }) =>
    mtu !== undefined && virtual.members.includes(name)
  )?.mtu;
}

function dhcpPlan(config: InterfaceConfig): DhcpPlan | undefined {
  const { addresses, dhcp, dhcp4, dhcp6, dhcpMetric, virtual } = config;
  // As in 0.9, DHCP is the default, except for virtual links and those that carry VLANs.
  const implied = config.dhcpByDefault !== false && addresses.length === 0 &&
    !config.carriesVlans &&
    (virtual === undefined || virtual.kind === "bond");
  if (!(dhcp ?? implied)) return undefined;
  const families: IpFamily[] = [];
  if (dhcp4 ?? true) families.push(4);
  if (dhcp6 ?? false) families.push(6);
  if (families.length === 0) return undefined;
  const naming = config.ignoresHostname ? { ignoresHostname: true } as const : {};
  return { families, metric: dhcpMetric ?? DHCP_METRIC, ...naming };
}

/** Returns the DHCP versions that an interface uses. */
export function dhcpFamilies({ dhcp }: InterfacePlan): readonly IpFamily[] {
  return dhcp?.families ?? [];
}
