/** Converts links in the terms of cloud-init and OpenStack to `machine.network`. */
import {
  BOND_MODES,
  canonicalIp,
  formatMac,
  maskPrefix,
  parseHostCidr,
  parseIp,
  parseMac,
} from "$lib/codec/mod.ts";
import type { Device, PlatformNetwork } from "./cloud.ts";
import { count, type Fields, text } from "./values.ts";

type Route = NonNullable<Device["routes"]>[number];
type Bond = NonNullable<Device["bond"]>;
type Selector = NonNullable<Device["deviceSelector"]>;

/** How a link gets its addresses. */
export interface Addressing {
  readonly addresses?: readonly string[];
  readonly routes?: readonly Route[];
  readonly dhcp4?: boolean;
  readonly dhcp6?: boolean;
  readonly nameservers?: readonly string[];
  readonly searchDomains?: readonly string[];
  /** The metric of the routes from DHCP. */
  readonly metric?: number;
  /** The settings that are not used. */
  readonly ignored?: readonly string[];
}

/** A card, or a bond, bridge or VLAN. Links refer to each other by `id`. */
export interface Link {
  readonly id: string;
  /** The name of the interface. Default: `id`. */
  readonly name?: string;
  /** Selects a card instead of its name. */
  readonly selector?: Selector | undefined;
  readonly mac?: string;
  readonly mtu: number;
  readonly addressing: readonly Addressing[];
  readonly bond?: { readonly members: readonly string[]; readonly options: Fields };
  readonly bridge?: { readonly members: readonly string[]; readonly stp: boolean };
  readonly vlan?: { readonly parent: string; readonly id: number };
}

/** Returns the keys that are not among the words in `known`. */
export function otherKeys(entry: Fields, known: string, prefix = ""): string[] {
  return Object.keys(entry).filter((key) => !known.split(" ").includes(key))
    .map((key) => prefix + key);
}

/** Returns the selector of the card with a hardware address, or undefined without one. */
export function byMac(mac: unknown): Selector | undefined {
  return text(mac) === "" ? undefined : { hardwareAddr: formatMac(parseMac(text(mac))) };
}

/** Returns CIDR notation. The mask is a prefix length or an address, and may follow a slash. */
export function cidr(address: unknown, mask?: unknown): string {
  const [host = "", given = text(mask)] = text(address).split("/");
  const bits = /[.:]/.test(given) ? maskPrefix(parseIp(given)) : given;
  const parsed = parseHostCidr(bits === "" ? host : `${host}/${bits}`);
  return `${parsed.address}/${parsed.prefix}`;
}

/** Returns a route. An empty network stands for the default route, and needs a gateway. */
export function route(network: string, gateway: unknown, metric?: unknown): Route {
  const via = text(gateway) && canonicalIp(text(gateway));
  return {
    network: network || (via.includes(":") ? "::/0" : "0.0.0.0/0"),
    gateway: via,
    ...count(metric) ? { metric: count(metric) } : {},
  };
}

/** Returns the default route through a gateway, if there is one. */
export function defaultRoutes(gateway: unknown, metric?: unknown): Route[] {
  return text(gateway) === "" ? [] : [route("", gateway, metric)];
}

// Limits for the report of unused settings, which goes to the log and the console.
const MAX_IGNORED = 32;
const MAX_LINE = 120;

/**
 * Returns the network with these links.
 *
 * @param more name servers that belong to no link
 * @throws {SyntaxError} if a link refers to one that does not exist
 */
export function networkOf(
  links: readonly Link[],
  more: readonly Addressing[] = [],
): PlatformNetwork {
  const find = (id: string) => {
    const link = links.find((one) => one.id === id);
    if (link) return link;
    throw new SyntaxError(
      `Cannot read the network configuration: link "${id.slice(0, 40)}" is not defined`,
    );
  };
  for (const { vlan, bridge } of links) {
    bridge?.members.forEach(find);
    if (vlan && find(vlan.parent).vlan) {
      throw new SyntaxError(
        "Cannot read the network configuration: nested VLANs are not supported",
      );
    }
  }
  const all = [...links.flatMap(({ addressing }) => addressing), ...more];
  const ignored = [
    ...links.flatMap(({ id, addressing, bond }) =>
      [...addressing.flatMap((one) => one.ignored ?? []), ...otherBondOptions(bond?.options ?? {})]
        .map((what) => `${id}: ${what}`)
    ),
    ...links.flatMap((link) => unusedVlanMac(link, find)),
    ...more.flatMap((one) => one.ignored ?? []),
  ].slice(0, MAX_IGNORED).map((line) => line.replace(/[^ -~]/g, "?").slice(0, MAX_LINE));
  return {
    ...ignored.length > 0 && { ignored },
    interfaces: links.filter(({ vlan }) => !vlan).map((link) => deviceOf(link, links, find)),
    nameservers: [...new Set(all.flatMap((one) => one.nameservers ?? []).map(canonicalIp))],
    searchDomains: [...new Set(all.flatMap((one) => one.searchDomains ?? []))],
  };
}

/** A VLAN always has the hardware address of its parent. Reports one that asks for another. */
function unusedVlanMac({ id, vlan, mac }: Link, find: (id: string) => Link): string[] {
  if (!vlan || !mac) return [];
  const parent = find(vlan.parent);
  const inherited = parent.mac || parent.selector?.hardwareAddr;
  return mac.toLowerCase() === inherited?.toLowerCase() ? [] : [`${id}: the MAC address ${mac}`];
}

function nameOf({ name, id }: Link): string {
  return name ?? id;
}

function deviceOf(link: Link, links: readonly Link[], find: (id: string) => Link): Device {
  const { selector, bond, bridge, mac } = link;
  const master = links.find((one) => one.bridge?.members.includes(link.id));
  const vlans = links.filter(({ vlan }) => vlan?.parent === link.id).map((one) => ({
    ...settingsOf(one),
    cidr: "",
    vlanId: one.vlan!.id,
    name: nameOf(one),
  }));
  return {
    ...selector ? { interface: "", deviceSelector: selector } : { interface: nameOf(link) },
    ...settingsOf(link),
    ...mac ? { hardwareAddr: formatMac(parseMac(mac)) } : {},
    ...vlans.length > 0 ? { vlans } : {},
    ...bond ? { bond: bondOf(bond.members.map(find), bond.options) } : {},
    // Cards join with `bridgePort`, because a bridge has no selectors.
    ...master ? { bridgePort: { master: nameOf(master) } } : {},
    ...bridge && {
      bridge: {
        interfaces: bridge.members.map(find).filter(({ vlan }) => vlan).map(nameOf),
        stp: { enabled: bridge.stp },
      },
    },
  };
}

function settingsOf({ addressing, mtu }: Link) {
  const ipv4 = addressing.some((one) => one.dhcp4);
  const ipv6 = addressing.some((one) => one.dhcp6);
  const routeMetric = addressing.find((one) => one.dhcp4 && one.metric)?.metric ?? 0;
  return {
    addresses: addressing.flatMap((one) => one.addresses ?? []),
    routes: addressing.flatMap((one) => one.routes ?? []),
    mtu,
    dhcp: ipv4 || ipv6,
    ...ipv6 || routeMetric ? { dhcpOptions: { routeMetric, ipv4, ipv6 } } : {},
  };
}

/** The options of bonds, with their names in cloud-init's version 1 and in netplan. */
const BOND_WORDS = {
  xmitHashPolicy: ["xmit-hash-policy", "transmit-hash-policy"],
  lacpRate: ["lacp-rate"],
} as const;
const BOND_NUMBERS = {
  miimon: ["miimon", "mii-monitor-interval"],
  updelay: ["updelay", "up-delay"],
  downdelay: ["downdelay", "down-delay"],
  minLinks: ["min-links"],
} as const;

function optionName(key: string): string {
  return key.replaceAll("_", "-").replace(/^bond-/, "");
}

function otherBondOptions(given: Fields): string[] {
  const known: string[] = ["mode", ...Object.values({ ...BOND_WORDS, ...BOND_NUMBERS }).flat()];
  return Object.keys(given).filter((key) => !known.includes(optionName(key)));
}

function bondOf(members: readonly Link[], given: Fields): Bond {
  const options = new Map(Object.entries(given).map(([key, value]) => [optionName(key), value]));
  const read = <T>(table: Readonly<Record<string, readonly string[]>>, as: (value: string) => T) =>
    Object.fromEntries(
      Object.entries(table).flatMap(([option, keys]) =>
        keys.filter((key) => options.has(key)).map((key) => [option, as(text(options.get(key)))])
      ),
    );
  const word = text(options.get("mode") ?? 0);
  const mode = BOND_MODES.find((known, number) => [known, `${number}`].includes(word));
  if (!mode) {
    throw new SyntaxError(
      `Cannot read the network configuration: "${word.slice(0, 40)}" is not a valid bond mode`,
    );
  }
  return {
    interfaces: members.filter(({ selector }) => !selector).map(nameOf),
    deviceSelectors: members.flatMap(({ selector }) => selector ?? []),
    mode,
    ...read(BOND_WORDS, String),
    ...read(BOND_NUMBERS, (value) => count(value.replace(/ms$/, ""))),
  };
}
