/** Reads the `network-config` of cloud-init: its version 1, and version 2, which is netplan's. */
import { isIP } from "node:net";
import { isInNetwork, parseCidr } from "$lib/codec/mod.ts";
import type { PlatformNetwork } from "./cloud.ts";
import {
  type Addressing,
  byMac,
  cidr,
  defaultRoutes,
  type Link,
  networkOf,
  otherKeys,
  route,
} from "./links.ts";
import { count, type Fields, fields, isOn, list, text, texts } from "./values.ts";

/** Returns no settings for an empty or disabled one. @throws {SyntaxError} if it is damaged */
export function readNetworkConfig(document: Fields): PlatformNetwork {
  const config = fields(document.network ?? document);
  if (Object.keys(config).length === 0 || config.config === "disabled") return {};
  if (text(config.version) === "1") return readVersion1(list(config.config).map(fields));
  if (text(config.version) === "2") return readVersion2(config);
  throw new SyntaxError("Cannot read network-config: its version must be 1 or 2");
}

function readVersion1(entries: readonly Fields[]): PlatformNetwork {
  const ofType = (type: string) => entries.filter((entry) => entry.type === type);
  const links = entries.filter(({ type }) => !/^(nameserver|route|loopback)$/.test(text(type)))
    .map(linkOfVersion1);
  // A route outside of a link belongs to the one with its gateway, or else to the first one with an
  // address.
  const routes = ofType("route").map(routeOfVersion1);
  const ownerOf = ({ gateway }: { readonly gateway: string }) =>
    links.find(({ addressing }) =>
      gateway !== "" && addressing.flatMap(({ addresses = [] }) => addresses)
        .some((own) => isInNetwork(gateway, parseCidr(own)))
    ) ?? links.find(({ addressing }) =>
      addressing.some((one) =>
        one.addresses || one.dhcp4 || one.dhcp6
      )
    );
  const owned = Map.groupBy(routes, ownerOf);
  const ignored = (owned.get(undefined) ?? [])
    .map(({ network }) => `network: the route to ${network} without an interface`);
  return networkOf(
    links.map((link) => ({
      ...link,
      addressing: [...link.addressing, { routes: owned.get(link) ?? [] }],
    })),
    [
      { ignored },
      ...ofType("nameserver").map(({ address, search }) => (
        { nameservers: words(address), searchDomains: words(search) }
      )),
    ],
  );
}

/** The keys that are used, or that say nothing about the network. */
const KEYS = {
  link1:
    "type name mtu subnets params mac_address bond_interfaces bridge_interfaces vlan_link vlan_id",
  subnet: "type address ip_address prefix netmask gateway metric routes dns_nameservers " +
    "dns_search ipv4 ipv6 broadcast network id link network_id services",
  route1: "destination network netmask prefix gateway metric on-link onlink",
  network2: "version renderer ethernets bonds bridges vlans",
  link2: "mtu addresses gateway4 gateway6 routes nameservers dhcp4 dhcp6 dhcp4-overrides " +
    "optional renderer set-name",
  route2: "to via metric mtu table type on-link scope",
} as const;

/**
 * Removes settings that only repeat what a node does anyway: accepting router advertisements, and
 * starting links.
 */
function withoutDefaults(entry: Fields): Fields {
  return Object.fromEntries(
    Object.entries(entry).filter(([key, value]) =>
      !(key === "accept-ra" && isOn(value)) && !(key === "control" && value !== "manual")
    ),
  );
}

function words(value: unknown): string[] {
  return texts(value).flatMap((one) => one.split(/\s+/));
}

function linkOfVersion1(entry: Fields): Link {
  const params = fields(entry.params);
  const mac = text(entry.mac_address);
  const ignored = [
    ...otherKeys(withoutDefaults(entry), KEYS.link1),
    ...entry.type === "bond" ? [] : otherKeys(params, "bridge_stp"),
  ];
  const link = {
    id: text(entry.name),
    mtu: count(entry.mtu),
    addressing: [{ ignored }, ...list(entry.subnets).map(fields).map(readSubnet)],
  };
  switch (entry.type) {
    case "physical":
      return { ...link, selector: byMac(mac) };
    case "bond":
      return { ...link, mac, bond: { members: texts(entry.bond_interfaces), options: params } };
    case "bridge": {
      const members = texts(entry.bridge_interfaces);
      return { ...link, mac, bridge: { members, stp: isOn(params.bridge_stp) } };
    }
    case "vlan":
      return { ...link, mac, vlan: { parent: text(entry.vlan_link), id: count(entry.vlan_id) } };
    default:
      throw unsupported("link", entry.type);
  }
}

function unsupported(what: string, type: unknown): Error {
  const name = text(type).slice(0, 40);
  return new SyntaxError(
    `Cannot read the network configuration: the ${what} type "${name}" is not supported`,
  );
}

/** Reads a subnet of version 1, or a network of OpenStack, which has almost the same fields. */
export function readSubnet(subnet: Fields): Addressing {
  const type = text(subnet.type);
  const common = {
    routes: [
      ...defaultRoutes(subnet.gateway, subnet.metric),
      ...list(subnet.routes).map(fields).map(routeOfVersion1),
    ],
    nameservers: words(subnet.dns_nameservers),
    searchDomains: words(subnet.dns_search),
    metric: count(subnet.metric),
    ignored: [
      ...otherKeys(withoutDefaults(subnet), KEYS.subnet),
      ...list(subnet.routes).flatMap((one) => otherKeys(fields(one), KEYS.route1, "routes.")),
    ],
  };
  if (/^(static6?|ipv[46])$/.test(type)) {
    const address = text(subnet.address ?? subnet.ip_address);
    const mask = subnet.prefix ?? subnet.netmask ?? (address.includes(":") ? 64 : 24);
    return { ...common, addresses: [cidr(address, mask)] };
  }
  if (/^(dhcp4?|ipv4_dhcp)$/.test(type)) return { ...common, dhcp4: true };
  if (/^(dhcp6|ipv6_dhcp(v6-stateful)?)$/.test(type)) return { ...common, dhcp6: true };
  // Each interface accepts router advertisements.
  if (/^(manual|ipv6_slaac|ipv6_dhcpv6-stateless)$/.test(type)) return common;
  throw unsupported("subnet", type);
}

function routeOfVersion1({ destination, network, netmask, prefix, gateway, metric }: Fields) {
  const to = text(destination ?? network);
  const mask = prefix ?? netmask ?? (/^(0\.0\.0\.0|::)$/.test(to) ? 0 : undefined);
  return route(cidr(to, mask), gateway, metric);
}

function readVersion2(config: Fields): PlatformNetwork {
  const notes: string[] = [];
  /**
   * `keys` are those that `more` reads, and `others` returns what it leaves out of their values.
   */
  const read = (
    section: string,
    keys: string,
    more: (entry: Fields) => Partial<Link>,
    others: (entry: Fields) => string[] = () => [],
  ) =>
    Object.entries(fields(config[section])).map(([id, value]): Link => {
      const entry = fields(value);
      if (entry["set-name"] !== undefined) notes.push(`${id.replace(/[^ -~]/g, "?")}: set-name`);
      const ignored = [
        ...otherKeys(withoutDefaults(entry), `${KEYS.link2} ${keys}`),
        ...others(entry),
      ];
      const addressing = [addressingOf(entry), { ignored }];
      return { id, mtu: count(entry.mtu), addressing, ...more(entry) };
    });
  const group = "interfaces parameters macaddress";
  const links = [
    ...read(
      "ethernets",
      "match",
      (entry) => matchOf(fields(entry.match)),
      ({ match }) => texts(fields(match).driver).slice(1).map((driver) => `match.driver ${driver}`),
    ),
    ...read("bonds", group, ({ interfaces, parameters, macaddress }) => (
      { mac: text(macaddress), bond: { members: texts(interfaces), options: fields(parameters) } }
    )),
    ...read("bridges", group, ({ interfaces, parameters, macaddress }) => ({
      mac: text(macaddress),
      bridge: { members: texts(interfaces), stp: isOn(fields(parameters).stp ?? true) },
    }), ({ parameters }) => otherKeys(fields(parameters), "stp")),
    ...read(
      "vlans",
      "link id",
      ({ link, id }) => ({ vlan: { parent: text(link), id: count(id) } }),
    ),
  ];
  const ignored = otherKeys(config, KEYS.network2, "network: ");
  return { ...networkOf(links, [{ ignored }]), ...notes.length > 0 && { notes } };
}

/** Cards keep their names, so `set-name` is ignored. A pattern of names selects all cards. */
function matchOf({ macaddress, driver, name }: Fields): Partial<Link> {
  if (text(macaddress)) return { selector: byMac(macaddress) };
  if (/^[\w.-]+$/.test(text(name))) return { name: text(name) };
  const [first] = texts(driver);
  if (first) return { selector: { driver: first } };
  return text(name) ? { selector: { physical: true } } : {};
}

/** Returns what networkd lacks for a route: it has only the main table, and only forwards. */
function unsupportedPart({ table = "main", type = "unicast" }: Fields): string | undefined {
  if (!/^(main|254)$/.test(text(table))) return `in table ${text(table)}`;
  return type === "unicast" ? undefined : `of type ${text(type)}`;
}

function addressingOf(entry: Fields): Addressing {
  const { addresses, search } = fields(entry.nameservers);
  const routes = list(entry.routes).map(fields);
  const overrides = fields(entry["dhcp4-overrides"]);
  return {
    // An address with options is the only key of a mapping.
    addresses: list(entry.addresses)
      .map((one) => cidr(typeof one === "object" ? Object.keys(fields(one))[0] : one)),
    routes: [
      ...[entry.gateway4, entry.gateway6].flatMap((gateway) => defaultRoutes(gateway)),
      ...routes.filter((one) => !unsupportedPart(one)).map(({ to, via, metric, from, mtu }) => ({
        ...route(to === "default" ? "" : cidr(to), via, metric),
        ...isIP(text(from)) ? { source: text(from) } : {},
        ...count(mtu) ? { mtu: count(mtu) } : {},
      })),
    ],
    metric: count(overrides["route-metric"]),
    ignored: [
      ...otherKeys(overrides, "route-metric", "dhcp4-overrides."),
      ...routes.flatMap((one) => {
        const part = unsupportedPart(one);
        return part
          ? `the route to ${text(one.to)} ${part}`
          : otherKeys(one, `${KEYS.route2}${isIP(text(one.from)) ? " from" : ""}`, "routes.");
      }),
    ],
    dhcp4: isOn(entry.dhcp4),
    dhcp6: isOn(entry.dhcp6),
    nameservers: texts(addresses),
    searchDomains: texts(search),
  };
}
