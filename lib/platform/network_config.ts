/** Reads the `network-config` of cloud-init: its version 1, and version 2, which is netplan's. */
import type { PlatformNetwork } from "./cloud.ts";
import {
  type Addressing,
  byMac,
  cidr,
  defaultRoutes,
  type Link,
  networkOf,
  route,
} from "./links.ts";
import { count, type Fields, fields, isOn, list, text, texts } from "./values.ts";

/** Returns no settings for an empty or disabled one. @throws {SyntaxError} if it is damaged */
export function readNetworkConfig(document: Fields): PlatformNetwork {
  const config = fields(document.network ?? document);
  if (Object.keys(config).length === 0 || config.config === "disabled") return {};
  if (text(config.version) === "1") return readVersion1(list(config.config).map(fields));
  if (text(config.version) === "2") return networkOf(linksOfVersion2(config));
  throw new SyntaxError("Cannot read network-config: its version must be 1 or 2");
}

function readVersion1(entries: readonly Fields[]): PlatformNetwork {
  const ofType = (type: string) => entries.filter((entry) => entry.type === type);
  const links = entries.filter(({ type }) => !/^(nameserver|route|loopback)$/.test(text(type)))
    .map(linkOfVersion1);
  // A route outside of a link belongs to the first one with an address.
  const routes = ofType("route").map(routeOfVersion1);
  const first = links.find(({ addressing }) => addressing.length > 0);
  return networkOf(
    links.map((link) =>
      link === first ? { ...link, addressing: [...link.addressing, { routes }] } : link
    ),
    ofType("nameserver").map(({ address, search }) => (
      { nameservers: words(address), searchDomains: words(search) }
    )),
  );
}

function words(value: unknown): string[] {
  return texts(value).flatMap((one) => one.split(/\s+/));
}

function linkOfVersion1(entry: Fields): Link {
  const link = {
    id: text(entry.name),
    mtu: count(entry.mtu),
    addressing: list(entry.subnets).map(fields).map(readSubnet),
  };
  const [params, mac] = [fields(entry.params), text(entry.mac_address)];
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
      return { ...link, vlan: { parent: text(entry.vlan_link), id: count(entry.vlan_id) } };
    default:
      throw unsupported("link", entry.type);
  }
}

function unsupported(what: string, type: unknown): Error {
  const name = text(type).slice(0, 40);
  return new SyntaxError(`Cannot read the network: the ${what} type "${name}" is not supported`);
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

function linksOfVersion2(config: Fields): Link[] {
  const read = (section: string, more: (entry: Fields) => Partial<Link>) =>
    Object.entries(fields(config[section])).map(([id, value]): Link => {
      const entry = fields(value);
      return { id, mtu: count(entry.mtu), addressing: [addressingOf(entry)], ...more(entry) };
    });
  return [
    ...read("ethernets", (entry) => matchOf(fields(entry.match))),
    ...read("bonds", ({ interfaces, parameters, macaddress }) => (
      { mac: text(macaddress), bond: { members: texts(interfaces), options: fields(parameters) } }
    )),
    ...read("bridges", ({ interfaces, parameters, macaddress }) => ({
      mac: text(macaddress),
      bridge: { members: texts(interfaces), stp: isOn(fields(parameters).stp ?? true) },
    })),
    ...read("vlans", ({ link, id }) => ({ vlan: { parent: text(link), id: count(id) } })),
  ];
}

/** Cards keep their names, so `set-name` is ignored. A pattern of names selects all cards. */
function matchOf({ macaddress, driver, name }: Fields): Partial<Link> {
  if (text(macaddress)) return { selector: byMac(macaddress) };
  if (/^[\w.-]+$/.test(text(name))) return { name: text(name) };
  const [first] = texts(driver);
  if (first) return { selector: { driver: first } };
  return text(name) ? { selector: { physical: true } } : {};
}

function addressingOf(entry: Fields): Addressing {
  const { addresses, search } = fields(entry.nameservers);
  return {
    // An address with options is the only key of a mapping.
    addresses: list(entry.addresses)
      .map((one) => cidr(typeof one === "object" ? Object.keys(fields(one))[0] : one)),
    routes: [
      ...[entry.gateway4, entry.gateway6].flatMap((gateway) => defaultRoutes(gateway)),
      // networkd has only the main routing table.
      ...list(entry.routes).map(fields).filter(({ table }) => table === undefined)
        .map(({ to, via, metric }) => route(to === "default" ? "" : cidr(to), via, metric)),
    ],
    dhcp4: isOn(entry.dhcp4),
    dhcp6: isOn(entry.dhcp6),
    nameservers: texts(addresses),
    searchDomains: texts(search),
  };
}
