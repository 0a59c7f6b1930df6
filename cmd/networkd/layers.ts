/**
 * Combines the interfaces of the configuration, the platform and the kernel arguments. An entry
 * sets only what it names, for each address family. The rest comes from the layer below it.
 */
import { isInNetwork, networkOf, parseCidr } from "$lib/codec/mod.ts";
import {
  type InterfaceConfig,
  membersOf,
  type RouteConfig,
  type VirtualConfig,
} from "./interface_config.ts";

/** Higher than that of DHCP, so that a route for replaced addresses only serves as a last resort. */
const LAST_RESORT_METRIC = 4096;

/**
 * Returns the interfaces of both layers. A lower bond, bridge or VLAN is left out if it needs an
 * interface that the upper layer uses otherwise, and any lower interface if that layer assigns its
 * address to another one.
 */
export function layered(
  upper: readonly InterfaceConfig[],
  lower: readonly InterfaceConfig[],
): InterfaceConfig[] {
  const hasMoved = (below: InterfaceConfig) =>
    upper.some((entry) =>
      !isSameLink(entry, below) &&
      entry.addresses.some((own) => below.addresses.some(({ address }) => address === own.address))
    );
  const isFree = ({ virtual }: InterfaceConfig) => !virtual || hasFreeMembers(virtual, upper);
  const further = lower.filter((below) =>
    isFree(below) && !hasMoved(below) && !upper.some((entry) => isSameLink(entry, below))
  );
  const completed = upper.map((entry) => {
    const below = lower.find((one) => isSameLink(entry, one));
    if (!below || !(entry.virtual || isFree(below))) return entry;
    const routed = upper.filter(({ virtual }) =>
      virtual?.kind === "vlan" && virtual.parent === entry.interface
    ).concat(entry).flatMap(({ routes }) => routes.map(destinationOf));
    const routes = below.routes.filter((route) => !routed.includes(destinationOf(route)));
    return over(entry, {
      ...below,
      ...hasMoved(below) ? { addresses: [], routes: [] } : { routes },
    });
  });
  return [...further, ...completed];
}

/** A VLAN can have another name in each layer. */
function isSameLink(a: InterfaceConfig, b: InterfaceConfig): boolean {
  const [one, other] = [a.virtual, b.virtual];
  return a.interface === b.interface ||
    one?.kind === "vlan" && other?.kind === "vlan" && one.parent === other.parent &&
      one.id === other.id;
}

function hasFreeMembers(virtual: VirtualConfig, upper: readonly InterfaceConfig[]): boolean {
  const members = membersOf(virtual);
  // `ignore` on a member means that it has no addresses of its own. If all members are ignored, the
  // upper layer does not use them otherwise.
  const areAllIgnored = members.every((member) =>
    upper.some((entry) => entry.ignore && entry.interface === member)
  );
  return upper.every((entry) => {
    if (entry.ignore && areAllIgnored) return true;
    const isUsed = entry.ignore || entry.dhcp || entry.carriesVlans || entry.addresses.length > 0;
    return ![...isUsed ? [entry.interface] : [], ...membersOf(entry.virtual)]
      .some((name) => members.includes(name));
  });
}

function over(entry: InterfaceConfig, below: InterfaceConfig): InterfaceConfig {
  const [v4, v6] = [inherited(entry, below, 4), inherited(entry, below, 6)];
  return {
    ...below,
    ...entry,
    // Otherwise the default of DHCP still applies.
    ...(below.dhcp !== undefined || below.addresses.length > 0) &&
      { dhcp: v4.dhcp || v6.dhcp, dhcp4: v4.dhcp, dhcp6: v6.dhcp },
    // The first address can be the name of the node, which a further one must not change.
    addresses: [...v4.addresses, ...v6.addresses, ...entry.addresses],
    routes: [...entry.routes, ...v4.routes, ...v6.routes],
    carriesVlans: entry.carriesVlans || below.carriesVlans,
  };
}

/** Returns whether a family uses DHCP, and the addresses and routes that it keeps from below. */
function inherited(entry: InterfaceConfig, below: InterfaceConfig, family: 4 | 6) {
  const isOfFamily = (text: string) => text.includes(":") === (family === 6);
  const own = entry.addresses.filter(({ address }) => isOfFamily(address));
  const addresses = below.addresses.filter(({ address }) => isOfFamily(address));
  const routes = below.routes.filter(({ network, gateway }) => isOfFamily(network || gateway));
  const option = family === 4 ? "dhcp4" : "dhcp6";
  const usesDhcp = (one: InterfaceConfig) =>
    (one.dhcp ?? (one[option] === true && one.addresses.length === 0)) &&
    (one[option] ?? family === 4);
  // A document for DHCPv6 turns off only the default of DHCPv4.
  const endsDhcp = own.length > 0 || entry.dhcp === false ||
    (entry[option] === false && entry.dhcpByDefault !== false);
  const dhcp = usesDhcp(entry) || (usesDhcp(below) && !endsDhcp);
  const isReplaced = own.length > 0 || (usesDhcp(entry) && addresses.length > 0);
  if (!isReplaced) return { dhcp, addresses, routes };
  const isReachable = ({ gateway }: RouteConfig) =>
    own.some((one) =>
      addresses.some(({ address }) => address === one.address) ||
      (gateway !== "" && isInNetwork(gateway, one))
    );
  const kept = entry.namesRoutes ? [] : routes.filter(isReachable);
  return {
    dhcp,
    addresses: [],
    routes: kept.map((route) => ({ ...route, metric: LAST_RESORT_METRIC })),
  };
}

function destinationOf({ network, gateway }: RouteConfig): string {
  try {
    const { address, prefix } = networkOf(
      parseCidr(network || (gateway.includes(":") ? "::/0" : "0.0.0.0/0")),
    );
    return `${address}/${prefix}`;
  } catch {
    // The plan reports an invalid route.
    return network;
  }
}
