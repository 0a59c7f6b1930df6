/**
 * Combines the interfaces of the configuration, the platform and the kernel arguments. Each of them
 * is a layer. An entry sets only what it names, for each address family. The rest comes from the
 * layer below it. For example:
 *
 * ```text
 * upper (configuration)  eth0: MTU 9000, 2001:db8::5/64
 * lower (platform)       eth0: 10.0.0.5/24, default route via 10.0.0.1    eth1: DHCP
 *
 * result                 eth0: MTU 9000, 10.0.0.5/24, 2001:db8::5/64,     eth1: DHCP
 *                              default route via 10.0.0.1
 * ```
 *
 * If the upper entry had 10.0.0.9/24, that would replace 10.0.0.5/24, because it is of the same
 * family. The route would stay as a last resort, because its gateway can still be reached.
 */
import { isInNetwork, networkOf, parseCidr } from "$lib/codec/mod.ts";
import {
  type InterfaceConfig,
  membersOf,
  type RouteConfig,
  type StaticAddress,
} from "./interface_config.ts";

type Layer = readonly InterfaceConfig[];
type Family = 4 | 6;

/**
 * The metric for routes whose addresses were replaced. It is higher than the metric of DHCP, so
 * that these routes are only a last resort.
 */
const LAST_RESORT_METRIC = 4096;

/**
 * Returns the interfaces of both layers. A lower bond, bridge or VLAN is left out if it needs an
 * interface that the upper layer uses otherwise, and any lower interface if that layer assigns its
 * address to another one.
 */
export function layered(upper: Layer, lower: Layer): InterfaceConfig[] {
  const onlyBelow = lower
    .filter((below) => !upper.some((entry) => isSameLink(entry, below)))
    .filter((below) => !losesMember(below, upper) && !losesAddress(below, upper));
  return [...onlyBelow, ...upper.map((entry) => complete(entry, upper, lower))];
}

/** Adds to an entry of the upper layer what the lower layer says about the same link. */
function complete(entry: InterfaceConfig, upper: Layer, lower: Layer): InterfaceConfig {
  const below = lower.find((one) => isSameLink(entry, one));
  if (!below) return entry;
  // An entry that defines no members would inherit those of the lower bond or bridge.
  if (!entry.virtual && losesMember(below, upper)) return entry;
  if (losesAddress(below, upper)) return merge(entry, { ...below, addresses: [], routes: [] });
  const routed = routedDestinations(entry, upper);
  const routes = below.routes.filter((route) => !routed.includes(destinationOf(route)));
  return merge(entry, { ...below, routes });
}

/** Returns whether two entries describe one link. A VLAN can have another name in each layer. */
function isSameLink(a: InterfaceConfig, b: InterfaceConfig): boolean {
  if (a.interface === b.interface) return true;
  if (a.virtual?.kind !== "vlan" || b.virtual?.kind !== "vlan") return false;
  return a.virtual.parent === b.virtual.parent && a.virtual.id === b.virtual.id;
}

/** Returns whether the upper layer assigns an address of `below` to another link. */
function losesAddress(below: InterfaceConfig, upper: Layer): boolean {
  return upper
    .filter((entry) => !isSameLink(entry, below))
    .some((entry) => shareAddress(entry.addresses, below.addresses));
}

function shareAddress(a: readonly StaticAddress[], b: readonly StaticAddress[]): boolean {
  return a.some((one) => b.some((other) => one.address === other.address));
}

/** Returns whether `below` is a bond or bridge with a member that the upper layer uses. */
function losesMember(below: InterfaceConfig, upper: Layer): boolean {
  const members = membersOf(below.virtual);
  const isIgnored = (name: string) => upper.some((one) => one.ignore && one.interface === name);
  // Users set `ignore` on all members to say that these have no addresses of their own. That is not
  // another use of them.
  const users = members.every(isIgnored) ? upper.filter((entry) => !entry.ignore) : upper;
  return users.flatMap(claimedLinks).some((name) => members.includes(name));
}

/** Returns the links that cannot be members of another bond or bridge because of this entry. */
function claimedLinks(entry: InterfaceConfig): readonly string[] {
  const hasAddresses = entry.dhcp || entry.addresses.length > 0;
  const claimsItself = hasAddresses || entry.carriesVlans || entry.ignore;
  const members = membersOf(entry.virtual);
  return claimsItself ? [entry.interface, ...members] : members;
}

/** Returns the networks to which the upper layer has routes, on this link or on its VLANs. */
function routedDestinations(entry: InterfaceConfig, upper: Layer): string[] {
  const vlans = upper.filter(({ virtual }) =>
    virtual?.kind === "vlan" && virtual.parent === entry.interface
  );
  return [entry, ...vlans].flatMap(({ routes }) => routes.map(destinationOf));
}

function destinationOf({ network, gateway }: RouteConfig): string {
  const everywhere = familyOf(gateway) === 6 ? "::/0" : "0.0.0.0/0";
  try {
    const { address, prefix } = networkOf(parseCidr(network || everywhere));
    return `${address}/${prefix}`;
  } catch {
    // An invalid route is reported later, when the network is planned.
    return network;
  }
}

function familyOf(addressOrNetwork: string): Family {
  return addressOrNetwork.includes(":") ? 6 : 4;
}

/** Merges two entries of one link. The fields of `entry` win. */
function merge(entry: InterfaceConfig, below: InterfaceConfig): InterfaceConfig {
  const v4 = inherited(entry, below, 4);
  const v6 = inherited(entry, below, 6);
  const merged = {
    ...below,
    ...entry,
    // The first address can be the name of the node, so an additional address must come later.
    addresses: [...v4.addresses, ...v6.addresses, ...entry.addresses],
    routes: [...entry.routes, ...v4.routes, ...v6.routes],
    carriesVlans: entry.carriesVlans || below.carriesVlans,
  };
  // If the lower layer does not say how the link gets addresses, the default of DHCP still applies.
  if (below.dhcp === undefined && below.addresses.length === 0) return merged;
  const dhcp4 = keepsDhcp(entry, below, 4);
  const dhcp6 = keepsDhcp(entry, below, 6);
  return { ...merged, dhcp: dhcp4 || dhcp6, dhcp4, dhcp6 };
}

/** Returns the addresses and routes of one family that `entry` keeps from the lower layer. */
function inherited(
  entry: InterfaceConfig,
  below: InterfaceConfig,
  family: Family,
): Pick<InterfaceConfig, "addresses" | "routes"> {
  const own = addressesIn(entry, family);
  const addresses = addressesIn(below, family);
  const routes = below.routes.filter((one) => familyOf(one.network || one.gateway) === family);
  const isReplacedByDhcp = usesDhcp(entry, family) && addresses.length > 0;
  if (own.length === 0 && !isReplacedByDhcp) return { addresses, routes };
  if (entry.namesRoutes) return { addresses: [], routes: [] };

  const repeatsAddress = shareAddress(own, addresses);
  const reaches = (gateway: string) =>
    gateway !== "" && own.some((address) => isInNetwork(gateway, address));
  const lastResorts = routes
    .filter(({ gateway }) => repeatsAddress || reaches(gateway))
    .map((route) => ({ ...route, metric: LAST_RESORT_METRIC }));
  return { addresses: [], routes: lastResorts };
}

function addressesIn({ addresses }: InterfaceConfig, family: Family): StaticAddress[] {
  return addresses.filter(({ address }) => familyOf(address) === family);
}

/** Returns whether the merged entry uses DHCP for a family. */
function keepsDhcp(entry: InterfaceConfig, below: InterfaceConfig, family: Family): boolean {
  if (usesDhcp(entry, family)) return true;
  if (entry.dhcp === false || addressesIn(entry, family).length > 0) return false;
  // A document for DHCPv6 turns off only the default of DHCPv4, not the DHCP of a lower layer.
  const turnsOffFamily = dhcpOption(entry, family) === false && entry.dhcpByDefault !== false;
  return !turnsOffFamily && usesDhcp(below, family);
}

/** Returns whether an entry by itself asks for DHCP for a family. */
function usesDhcp(entry: InterfaceConfig, family: Family): boolean {
  const option = dhcpOption(entry, family);
  const isImplied = option === true && entry.addresses.length === 0;
  const isOn = entry.dhcp ?? isImplied;
  // Without an option, DHCP is for IPv4 only.
  const coversFamily = option ?? family === 4;
  return isOn && coversFamily;
}

function dhcpOption(entry: InterfaceConfig, family: Family): boolean | undefined {
  return family === 4 ? entry.dhcp4 : entry.dhcp6;
}
