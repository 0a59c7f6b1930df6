import {
  type Address,
  AF,
  canonicalIp,
  type IpPrefix,
  networkOf,
  parseCidr,
  parseIp,
  type Route,
  RT_SCOPE,
  RT_TABLE,
  RTN,
  RTNH_F_ONLINK,
  RTPROT,
} from "$lib/codec/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { dhcpFamilies, type InterfacePlan, STATIC_METRIC } from "./interface_plan.ts";
import type { RouteConfig, StaticAddress } from "./interface_config.ts";
import { type Lease, leaseRoutes, type Leases, secondsLeft } from "./lease.ts";

/** The desired state of the kernel for all managed interfaces. */
export interface NetworkPlan {
  /** Links that must be up, with their MTU if it is set. */
  readonly links: readonly { readonly index: number; readonly mtu?: number }[];
  readonly addresses: readonly Address[];
  readonly routes: readonly Route[];
  /**
   * Links and address families that are fully configured, as keys from settledKey(). On all others
   * DHCP is in progress, and addresses from an earlier run stay, so that the node remains
   * reachable.
   */
  readonly settled: ReadonlySet<string>;
  readonly faults: readonly string[];
}

/** Minimum MTU that IPv4 hosts must support. */
const MIN_DHCP_MTU = 576;
/** With a smaller MTU, the kernel removes all IPv6 addresses of a link (RFC 8200, 5). */
const MIN_IPV6_MTU = 1280;
const LOOPBACK = { address: "127.0.0.1", prefix: 8 };

/** Returns the desired state for the given interfaces and leases. */
export function networkPlan(
  loopback: number | undefined,
  interfaces: readonly InterfacePlan[],
  leases: Leases,
  nowMs: number,
): NetworkPlan {
  const faults: string[] = [];
  const routes: Route[] = [];
  const addresses: Address[] = [];
  if (loopback !== undefined) {
    addresses.push({ ...addressOn(loopback, LOOPBACK), scope: RT_SCOPE.HOST });
  }
  for (const plan of interfaces) {
    const own = leasesOf(plan, leases);
    for (const fault of own.flatMap((lease) => lease.faults ?? [])) {
      faults.push(`${plan.link.name}: ${fault}; ignoring this value`);
    }
    for (const { mtu = MIN_DHCP_MTU } of plan.mtu === undefined ? own : []) {
      if (mtu >= MIN_DHCP_MTU) continue;
      faults.push(
        `${plan.link.name}: Cannot use MTU ${mtu} from DHCP: IPv4 needs at least ${MIN_DHCP_MTU}`,
      );
    }
    addresses.push(...plannedAddresses(plan, own, nowMs), ...sharedAddresses(plan, faults));
    routes.push(
      ...staticRoutes(plan, own, faults),
      ...own.flatMap((lease) => dhcpRoutes(plan, lease)),
    );
  }
  return {
    links: [
      ...(loopback === undefined ? [] : [{ index: loopback }]),
      // An interface can only join a bond while it is down. The bond then brings it up.
      ...plannedLinks(
        interfaces.filter(({ bond, link }) =>
          link.index !== loopback && (bond === undefined || link.master !== undefined)
        ),
        leases,
        faults,
      ),
    ],
    addresses: withoutRepeated(addresses),
    routes: withDistinctMetrics(routes),
    settled: new Set(interfaces.flatMap((plan) => settledKeys(plan, leasesOf(plan, leases)))),
    faults,
  };
}

/** Returns the leases that an interface uses. */
function leasesOf(plan: InterfacePlan, leases: Leases): readonly Lease[] {
  const families = dhcpFamilies(plan);
  return (leases.get(plan.link.index) ?? [])
    .filter(({ address }) => families.includes(familyOf(address) === AF.INET6 ? 6 : 4));
}

/** Identifies an address family on a link. */
export function settledKey(index: number | undefined, family: number): string {
  return `${index} ${family}`;
}

function settledKeys(plan: InterfacePlan, leases: readonly Lease[]): string[] {
  const configured = dhcpFamilies(plan).map((family) => family === 6 ? AF.INET6 : AF.INET);
  const answered = leases.map(({ address }) => familyOf(address));
  return [AF.INET, AF.INET6]
    .filter((family) => !configured.includes(family) || answered.includes(family))
    .map((family) => settledKey(plan.link.index, family));
}

/**
 * Returns the links with their MTUs. Parents come before their VLANs, because the kernel refuses an
 * MTU for a VLAN that is larger than that of its parent.
 */
function plannedLinks(
  interfaces: readonly InterfacePlan[],
  leases: Leases,
  faults: string[],
): NetworkPlan["links"] {
  const mtus = new Map<number, number>();
  return interfaces.toSorted((a, b) => vlanDepth(a, interfaces) - vlanDepth(b, interfaces))
    .map((plan) => {
      const { index, name, vlan } = plan.link;
      const parent = interfaces.find(({ link }) => link.index === vlan?.parent)?.link;
      const inherited = parent && mtus.get(parent.index);
      const given = plan.mtu ?? leasedMtu(leasesOf(plan, leases)) ?? inherited;
      if (given === undefined) return { index };
      const wanted = usesIpv6(plan) ? Math.max(given, MIN_IPV6_MTU) : given;
      if (wanted > given) {
        faults.push(`${name}: Cannot use MTU ${given}: IPv6 needs at least ${MIN_IPV6_MTU}`);
      }
      const limit = inherited ?? parent?.mtu ?? Infinity;
      if (wanted > limit) {
        faults.push(
          `${name}: Cannot use MTU ${wanted}: its parent ${parent?.name} has MTU ${limit}`,
        );
      }
      const mtu = Math.min(wanted, limit);
      mtus.set(index, mtu);
      return { index, mtu };
    });
}

function usesIpv6(plan: InterfacePlan): boolean {
  return dhcpFamilies(plan).includes(6) ||
    plan.addresses.some(({ address }) => familyOf(address) === AF.INET6);
}

/** Returns the nesting depth of a VLAN, or 0 for other interfaces. */
function vlanDepth({ link }: InterfacePlan, interfaces: readonly InterfacePlan[]): number {
  const parent = link.vlan && interfaces.find(({ link: { index } }) => index === link.vlan?.parent);
  return parent && parent.link.index !== link.index ? 1 + vlanDepth(parent, interfaces) : 0;
}

function leasedMtu(leases: readonly Lease[]): number | undefined {
  return leases.find(({ mtu = 0 }) => mtu >= MIN_DHCP_MTU)?.mtu;
}

function plannedAddresses(
  plan: InterfacePlan,
  leases: readonly Lease[],
  nowMs: number,
): Address[] {
  const { addresses, link } = plan;
  const leased = leases.filter((lease) =>
    !addresses.some(({ address }) => address === lease.address)
  );
  return [
    ...addresses.map((own) => ({ ...addressOn(link.index, own), protocol: RTPROT.STATIC })),
    ...leased.map((lease) => {
      const validSeconds = secondsLeft(lease, nowMs);
      return {
        ...addressOn(link.index, lease),
        protocol: RTPROT.DHCP,
        ...(validSeconds === undefined ? {} : { validSeconds }),
      };
    }),
  ];
}

/**
 * Returns the virtual IPs of an interface. Each has the full prefix length, so it adds no route. An
 * IPv6 address is marked as deprecated, because the kernel would otherwise prefer it as the source
 * of connections, and the other etcd members refuse connections from a virtual IP.
 */
function sharedAddresses({ link, shared }: InterfacePlan, faults: string[]): Address[] {
  return shared.flatMap((address) => {
    try {
      const prefix = 8 * parseIp(address).length;
      return [{
        ...addressOn(link.index, { address, prefix }),
        protocol: RTPROT.STATIC,
        ...(prefix === 128 ? { deprecated: true } : {}),
      }];
    } catch (error) {
      faults.push(`${link.name}: ${messageOf(error)}`);
      return [];
    }
  });
}

/**
 * Leaves out IPv6 addresses that the same link already has with another prefix length. The kernel
 * would keep the first one, and networkd would try to add the other one in each pass.
 */
function withoutRepeated(addresses: readonly Address[]): Address[] {
  return addresses.filter((one, at) =>
    one.family === AF.INET || !addresses.slice(0, at).some((former) => isSameAddress(former, one))
  );
}

/** Whether the addresses are the same on the same link, whatever their prefix lengths. */
export function isSameAddress(a: Address, b: Address): boolean {
  return a.index === b.index && a.address === b.address;
}

function addressOn(index: number, { address, prefix, metric }: StaticAddress): Address {
  const family = familyOf(address);
  const broadcast = family === AF.INET && prefix < 31 && !address.startsWith("127.");
  return {
    family,
    index,
    address,
    prefix,
    scope: RT_SCOPE.UNIVERSE,
    ...(metric ? { metric } : {}),
    ...(broadcast ? { broadcast: broadcastAddress({ address, prefix }) } : {}),
  };
}

function familyOf(address: string): number {
  return address.includes(":") ? AF.INET6 : AF.INET;
}

function broadcastAddress({ address, prefix }: IpPrefix): string {
  const bytes = parseIp(address);
  return [...bytes].map((byte, at) => byte | (0xff >> Math.max(0, Math.min(8, prefix - at * 8))))
    .join(".");
}

function staticRoutes(
  plan: InterfacePlan,
  leases: readonly Lease[],
  faults: string[],
): Route[] {
  const { link, routes, addresses } = plan;
  const own = [...addresses, ...leases];
  // A gateway is unreachable until there is a lease, so its route would divert traffic from working
  // interfaces.
  const awaitsLease = dhcpFamilies(plan).includes(4) &&
    !own.some(({ address }) => familyOf(address) === AF.INET);
  return routes.flatMap((config) => {
    try {
      const route = staticRoute(link.index, config, own);
      if (awaitsLease && route.family === AF.INET && route.gateway) return [];
      return [route];
    } catch (error) {
      faults.push(`${link.name}: ${messageOf(error)}`);
      return [];
    }
  });
}

function staticRoute(index: number, route: RouteConfig, own: readonly IpPrefix[]): Route {
  const gateway = isOnLink(route.gateway) ? "" : canonicalIp(route.gateway);
  // A route with only a gateway is a default route, as in later versions of Talos.
  const network = route.network === "" && gateway !== ""
    ? gateway.includes(":") ? "::/0" : "0.0.0.0/0"
    : route.network;
  const to = networkOf(parseCidr(network));
  if (gateway !== "" && gateway.includes(":") !== to.address.includes(":")) {
    throw new SyntaxError(
      `Cannot route ${network} through ${gateway}: the IP families do not match`,
    );
  }
  const rest = { metric: route.metric ?? STATIC_METRIC, protocol: RTPROT.STATIC };
  return {
    ...routeTo(index, to, gateway, own, rest),
    ...(route.source ? { source: canonicalIp(route.source) } : {}),
    ...(route.mtu ? { mtu: route.mtu } : {}),
  };
}

/** Metric of the default route in a network without a router. Any other default route is better. */
const LOCAL_METRIC = 1_000_000_000;

/**
 * Returns the routes of a lease. The router 0.0.0.0 results in an on-link default route:
 * connections to Kubernetes services need a default route, even in a network without a router.
 */
function dhcpRoutes({ link, dhcp }: InterfacePlan, lease: Lease): Route[] {
  if (!dhcp) return [];
  const isLocal = lease.routes.length === 0 && isOnLink(lease.routers[0] ?? "");
  return leaseRoutes(lease).map((route) => ({
    ...routeTo(link.index, route, route.gateway, [lease], {
      metric: isLocal ? LOCAL_METRIC : dhcp.metric,
      protocol: RTPROT.DHCP,
    }),
    source: lease.address,
  }));
}

/** Returns whether a route has no gateway, so that its network is on the link itself. */
function isOnLink(gateway: string): boolean {
  return gateway === "" || gateway === "0.0.0.0" || gateway === "::";
}

/**
 * Creates a route through a gateway, or an on-link route. `own` are the addresses of the interface.
 */
function routeTo(
  index: number,
  to: IpPrefix,
  gateway: string,
  own: readonly IpPrefix[],
  rest: { metric: number; protocol: number },
): Route {
  const family = familyOf(to.address);
  const direct = isOnLink(gateway);
  // Some clouds assign /32 addresses, so the router is outside of the network.
  const known = own.filter(({ address }) => familyOf(address) === family);
  // If the interface has no address, the kernel checks the gateway, also against router
  // advertisements.
  const isReachable = known.length === 0 || direct || /^fe80:/i.test(gateway) ||
    known.some((one) => isInside(gateway, one));
  return {
    family,
    destination: to.address,
    prefix: to.prefix,
    index,
    ...(direct ? {} : { gateway }),
    table: RT_TABLE.MAIN,
    scope: direct ? RT_SCOPE.LINK : RT_SCOPE.UNIVERSE,
    type: RTN.UNICAST,
    flags: isReachable ? 0 : RTNH_F_ONLINK,
    ...rest,
  };
}

function isInside(address: string, { address: own, prefix }: IpPrefix): boolean {
  return networkOf({ address, prefix }).address === networkOf({ address: own, prefix }).address;
}

/**
 * Makes the metrics unique, because the kernel allows one route per destination and metric. A later
 * route gets the next free metric, so that the first interface stays preferred.
 */
function withDistinctMetrics(routes: readonly Route[]): Route[] {
  const taken = new Set<string>();
  return routes.map((route) => {
    let { metric } = route;
    const key = () => `${route.destination}/${route.prefix} ${metric}`;
    while (taken.has(key())) metric++;
    taken.add(key());
    return { ...route, metric };
  });
}
