/** Finds the problems of the network that follow from settings, links, leases and routes. */
import {
  ARPHRD,
  IFF,
  type IpPrefix,
  isInNetwork,
  type Link,
  networkOf,
  parseCidr,
  type Route,
  RT_SCOPE,
} from "$lib/codec/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { usableRoutes } from "./gateway_check.ts";
import { FIRST_ADAPTER, isAdapter, membersOf } from "./interface_config.ts";
import { ignoredLinks, type InterfacePlan } from "./interface_plan.ts";
import { type Origin, type Origins, subjectsIn, withOrigin } from "./origins.ts";
import type { KernelNetwork } from "./reconcile.ts";
import type { Settings } from "./settings.ts";
import { leaseRoutes, type Leases } from "./lease.ts";

/** Collects the latest problems from each part of networkd, and reports them together. */
export class NetworkProblems {
  readonly #parts = new Map<string, readonly Problem[]>();

  constructor(
    readonly onProblems: (problems: readonly Problem[]) => void,
    readonly findOrigin: (problem: Problem) => Origin | undefined,
  ) {}

  /** Returns a function that replaces the problems of one part. */
  of(part: string): (problems: readonly Problem[]) => void {
    return (problems) => {
      this.#parts.set(part, problems);
      this.onProblems(
        [...this.#parts.values()].flat().map((one) => withOrigin(one, this.findOrigin(one))),
      );
    };
  }
}

/** The protocol of routes from router advertisements: RTPROT_RA in linux/rtnetlink.h. */
const ROUTER_ADVERTISEMENT = 9;

/** Adds the values of DHCP servers and routers to the origins of the settings. */
export function currentOrigins(
  settings: Settings,
  leases: Leases,
  { routes }: KernelNetwork,
): Origins {
  const { nameservers, interfaces } = settings.network;
  const named = new Set([...nameservers, ...subjectsIn(interfaces)]);
  const announced = routes.filter(({ protocol }) => protocol === ROUTER_ADVERTISEMENT)
    .flatMap(({ gateway }) => gateway ? [[gateway, "router"] as const] : []);
  const leased = [...leases.values()].flat()
    .flatMap((lease) => [...lease.dns, ...leaseRoutes(lease).map(({ gateway }) => gateway)])
    .map((value) => [value, "dhcp"] as const);
  const others = [...announced, ...leased].filter(([value]) => !named.has(value));
  return new Map<string, Origin>([...others, ...settings.origins]);
}

/** The problem that the node has no host name, and DHCP is not expected to provide one soon. */
export const NO_HOSTNAME: Problem = {
  code: "network.noHostname",
  subject: "",
  detail: "the kubelet and etcd cannot start until the node has a hostname",
};

/** Returns one problem that lists all these lines, or no problem if there are none. */
export function summarized(code: Problem["code"], lines: Iterable<string>): Problem[] {
  const detail = [...new Set(lines)].join("; ");
  return detail === "" ? [] : [{ code, subject: "", detail }];
}

/**
 * Returns a problem for each configured interface or member that does not exist or has no carrier.
 * Other adapters are reported only if none has a carrier, because many machines have unused ones.
 */
export function linkProblems(settings: Settings, links: readonly Link[]): Problem[] {
  const ignored = ignoredLinks(settings);
  const adapters = links.filter(isAdapter);
  const used = adapters.filter(({ name }) => !ignored.has(name));
  if (used.length === 0) {
    const why = adapters.length === 0
      ? "no network interface was found, or its driver is missing"
      : "all network interfaces are configured to be ignored";
    return summarized("network.noAdapter", [`Cannot connect to a network: ${why}`]);
  }
  const names = settings.network.interfaces.filter(({ ignore }) => !ignore)
    .flatMap(({ interface: name, virtual }) => virtual ? membersOf(virtual) : [name]);
  const isOffline = used.every(lacksCarrier);
  const hardware = adapters.map(({ name, mac, driver, busPath }) =>
    `${name} (${[mac, driver, busPath].filter(Boolean).join(", ")})`
  ).join(", ");
  const missing = (subject: string, found: string): Problem => ({
    code: "network.noInterface",
    subject,
    detail: `Cannot configure ${subject}: no such interface; this machine has ${found}`,
  });
  return [
    ...settings.unmatched.map((selector) => missing(selector, hardware)),
    ...[...new Set(names)]
      .filter((name) => name !== FIRST_ADAPTER && !links.some((link) => link.name === name))
      .map((name) => missing(name, adapters.map(namesOf).join(", "))),
    ...used.filter((link) => lacksCarrier(link) && (isOffline || names.includes(link.name)))
      .map(({ name }): Problem => (
        { code: "network.noCarrier", subject: name, detail: `${name}: no carrier` }
      )),
  ];
}

function namesOf({ name, altNames = [] }: Link): string {
  return altNames.length > 0 ? `${name} (${altNames.join(", ")})` : name;
}

function lacksCarrier({ flags }: Link): boolean {
  return (flags & IFF.LOWER_UP) === 0;
}

function hasAddress({ links, addresses }: Pick<KernelNetwork, "links" | "addresses">): boolean {
  return addresses.some(({ index, scope }) =>
    scope === RT_SCOPE.UNIVERSE &&
    links.some((link) => link.index === index && link.type === ARPHRD.ETHER)
  );
}

/**
 * Returns a problem for each interface that waits for a lease. An interface that uses DHCP only by
 * default counts only if no interface has an address, because its network may not be meant for the
 * node.
 */
export function dhcpProblems(
  { network }: Settings,
  interfaces: readonly InterfacePlan[],
  leases: Leases,
  { links, addresses }: Pick<KernelNetwork, "links" | "addresses">,
): Problem[] {
  const managed = links.filter(({ index }) => interfaces.some(({ link }) => link.index === index));
  const isOnline = hasAddress({ links: managed, addresses });
  return interfaces.filter(({ dhcp, link }) =>
    dhcp && !lacksCarrier(link) && !leases.has(link.index) &&
    (!isOnline ||
      network.interfaces.some((entry) =>
        entry.interface === link.name && (entry.dhcp || entry.virtual)
      ))
  ).map(({ link: { name, mac } }) => ({
    code: "dhcp.noAnswer",
    subject: name,
    detail: `${name} (${mac}) has a link, but has not received a DHCP lease`,
  }));
}

/**
 * Returns a problem if the machine has an address but no route to the first service network.
 * Services need one even without a router: the kernel looks up a route before it translates a
 * connection. Without a configuration, any route out of the machine's own networks is enough.
 */
export function routeProblems(now: Omit<KernelNetwork, "tunnels">, services?: string): Problem[] {
  const routes = usableRoutes(now);
  const hasRoute = services === undefined
    ? routes.some(({ prefix, gateway }) => prefix === 0 || gateway)
    : covers(routes, networkOf(parseCidr(services)));
  if (hasRoute || !hasAddress(now)) return [];
  const route = services === undefined ? "default route" : `route to ${services}`;
  return summarized("network.noRoute", [`there is no ${route}; Kubernetes Services require one`]);
}

function covers(routes: readonly Route[], network: IpPrefix): boolean {
  const size = ({ prefix }: { prefix: number }) => 1n << BigInt(128 - prefix);
  const all = routes.map(({ destination, prefix }) => ({ address: destination, prefix }));
  const contains = (outer: IpPrefix, inner: IpPrefix) =>
    outer.prefix <= inner.prefix && isInNetwork(inner.address, outer);
  if (all.some((one) => contains(one, network))) return true;
  // Smaller routes can cover the network together. Two networks are disjoint unless one contains
  // the other, so it is enough to add up the sizes of the outermost ones.
  const parts: IpPrefix[] = [];
  for (const one of all.toSorted((a, b) => a.prefix - b.prefix)) {
    if (contains(network, one) && !parts.some((part) => contains(part, one))) parts.push(one);
  }
  return parts.reduce((sum, part) => sum + size(part), 0n) === size(network);
}
