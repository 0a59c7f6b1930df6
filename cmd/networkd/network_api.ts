import type { ServiceImpl } from "@connectrpc/connect";
import { type Address, AF, ARPHRD, IFF, type Link, type Route, RT_TABLE } from "$lib/codec/mod.ts";
import {
  type AddressStatusSpec,
  CURRENT_ADDRESSES,
  DEFAULT_ADDRESS,
  HOSTNAME,
  type LinkStatusSpec,
  type NetworkStatus,
  type NodeAddressSpec,
  RESOLVERS,
  type RouteStatusSpec,
} from "$lib/resources/mod.ts";
import type {
  AddressFamily,
  InterfaceFlags,
  NetworkService,
  RouteProtocol,
} from "$proto/network/network_pb.ts";
import type { Names } from "./names.ts";
import type { KernelNetwork } from "./reconcile.ts";

/** Implements network.NetworkService from the current state of the kernel. */
export function networkApi(read: () => KernelNetwork): ServiceImpl<typeof NetworkService> {
  return {
    interfaces() {
      const { links, addresses } = read();
      const interfaces = links.map((link) => ({
        index: link.index,
        mtu: link.mtu,
        name: link.name,
        hardwareaddr: link.mac,
        flags: flagsOf(link),
        ipaddress: addresses.filter(({ index }) => index === link.index)
          .map(({ address, prefix }) => `${address}/${prefix}`),
      }));
      return { messages: [{ interfaces }] };
    },
    routes() {
      const { links, routes } = read();
      const names = new Map(links.map(({ index, name }) => [index, name]));
      return { messages: [{ routes: routes.map((route) => routeOf(route, names)) }] };
    },
  };
}

/** Returns a bit mask like Go's net.Flags, as Talos 0.9 does, although the API declares an enum. */
function flagsOf({ flags }: Link): InterfaceFlags {
  const bits = [IFF.UP, IFF.BROADCAST, IFF.LOOPBACK, IFF.POINTOPOINT, IFF.MULTICAST];
  return bits.reduce<number>((sum, bit, at) => flags & bit ? sum + 2 ** at : sum, 0);
}

function routeOf(route: Route, names: ReadonlyMap<number, string>) {
  const none = route.family === AF.INET6 ? "::" : "0.0.0.0";
  return {
    interface: names.get(route.index ?? 0) ?? "",
    destination: `${route.destination}/${route.prefix}`,
    // Talos 0.9 appends these prefix lengths, and its clients parse all addresses as CIDR.
    gateway: `${route.gateway ?? none}/32`,
    source: `${route.source ?? none}/0`,
    metric: route.metric,
    scope: route.scope,
    // The API uses the numbers of the kernel.
    family: route.family as AddressFamily,
    protocol: route.protocol as RouteProtocol,
    flags: route.flags,
  };
}

const TYPES = new Map<number, string>([[ARPHRD.ETHER, "ether"], [ARPHRD.LOOPBACK, "loopback"]]);
const SCOPES = new Map([[0, "global"], [200, "site"], [253, "link"], [254, "host"]]);
const PROTOCOLS = new Map([
  [1, "redirect"],
  [2, "kernel"],
  [3, "boot"],
  [4, "static"],
  [9, "ra"],
  [16, "dhcp"],
]);

/** Returns the data for the network resources. */
export function networkStatus(
  now: KernelNetwork,
  names: Names,
  hostEntry: string,
): NetworkStatus {
  const nameOf = new Map(now.links.map(({ index, name }) => [index, name]));
  return {
    links: Object.fromEntries(now.links.map((link) => [link.name, linkStatus(link, nameOf)])),
    addresses: Object.fromEntries(
      now.addresses.map((address) => addressStatus(address, nameOf)).map((status) => [
        `${status.linkName}/${status.address}`,
        status,
      ]),
    ),
    routes: Object.fromEntries(
      now.routes.filter(({ table }) => table === RT_TABLE.MAIN)
        .map((route) => routeStatus(route, nameOf)).map((status) => [routeId(status), status]),
    ),
    resolvers: {
      [RESOLVERS]: {
        dnsServers: names.nameservers,
        searchDomains: names.searchDomains,
      },
    },
    hostnames: names.isProvisional
      ? {}
      : { [HOSTNAME]: { hostname: names.hostname, domainname: names.domain ?? "" } },
    nodeAddresses: nodeAddresses(now.addresses, names.address),
    timeServers: names.timeServers,
    hostEntry,
  };
}

function linkStatus(link: Link, nameOf: ReadonlyMap<number, string>): LinkStatusSpec {
  return {
    index: link.index,
    type: TYPES.get(link.type) ?? "none",
    kind: link.kind ?? "",
    hardwareAddr: link.mac,
    ...(link.permanentMac ? { permanentAddr: link.permanentMac } : {}),
    ...(link.driver ? { driver: link.driver } : {}),
    ...(link.busPath ? { busPath: link.busPath } : {}),
    ...(link.pciId ? { pciID: link.pciId } : {}),
    ...(link.altNames?.length ? { altNames: link.altNames } : {}),
    mtu: link.mtu,
    operationalState: link.operState ?? "unknown",
    linkState: (link.flags & IFF.LOWER_UP) !== 0,
    master: nameOf.get(link.master ?? 0) ?? "",
  };
}

function familyOf(family: number): "inet4" | "inet6" {
  return family === AF.INET ? "inet4" : "inet6";
}

function addressStatus(
  { address, prefix, index, family, scope }: Address,
  nameOf: ReadonlyMap<number, string>,
): AddressStatusSpec {
  return {
    address: `${address}/${prefix}`,
    linkName: nameOf.get(index) ?? String(index),
    family: familyOf(family),
    scope: SCOPES.get(scope) ?? String(scope),
  };
}

function routeStatus(route: Route, nameOf: ReadonlyMap<number, string>): RouteStatusSpec {
  return {
    destination: `${route.destination}/${route.prefix}`,
    gateway: route.gateway ?? "",
    source: route.source ?? "",
    outLinkName: nameOf.get(route.index ?? 0) ?? "",
    priority: route.metric,
    family: familyOf(route.family),
    protocol: PROTOCOLS.get(route.protocol) ?? String(route.protocol),
  };
}

function routeId({ family, gateway, destination, priority, outLinkName }: RouteStatusSpec): string {
  return `${family}/${gateway}/${destination}/${priority}/${outLinkName}`;
}

function nodeAddresses(
  addresses: readonly Address[],
  first: string,
): Record<string, NodeAddressSpec> {
  const global = addresses.filter(({ scope }) => scope === 0);
  const texts = (list: readonly Address[]) =>
    list.map(({ address, prefix }) => `${address}/${prefix}`);
  const main = global.filter(({ address }) => address === first);
  return {
    [CURRENT_ADDRESSES]: { addresses: texts(global) },
    ...(main.length > 0 ? { [DEFAULT_ADDRESS]: { addresses: texts(main) } } : {}),
  };
}
