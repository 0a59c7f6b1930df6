/** Finds the problems of the network that follow from settings, links, leases and routes. */
import { ARPHRD, IFF, type Link, RT_SCOPE, RT_TABLE, RTN } from "$lib/codec/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import type { Leases } from "./dhcp_state.ts";
import { FIRST_ADAPTER, isAdapter, membersOf } from "./interface_config.ts";
import { ignoredLinks, type InterfacePlan } from "./interface_plan.ts";
import type { KernelNetwork } from "./reconcile.ts";
import type { Settings } from "./settings.ts";

/** The problems that each part of networkd has found last. */
export class NetworkProblems {
  readonly #parts = new Map<string, readonly Problem[]>();

  constructor(readonly onProblems: (problems: readonly Problem[]) => void) {}

  /** Returns a function that replaces the problems of one part. */
  of(part: string): (problems: readonly Problem[]) => void {
    return (problems) => {
      this.#parts.set(part, problems);
      this.onProblems([...this.#parts.values()].flat());
    };
  }
}

/** The node has no name, and DHCP will not give it one soon. */
export const NO_HOSTNAME: Problem = {
  code: "network.noHostname",
  subject: "",
  detail: "no host name yet, so the kubelet and etcd wait",
};

/** Returns one problem with all of these lines, or none without any. */
export function summarized(code: Problem["code"], lines: Iterable<string>): Problem[] {
  const detail = [...new Set(lines)].join("; ");
  return detail === "" ? [] : [{ code, subject: "", detail }];
}

/**
 * Returns each configured interface, and each member of one, that does not exist or has no
 * carrier. Reports other adapters only if none has a carrier: many machines have unused ones.
 */
export function linkProblems(settings: Settings, links: readonly Link[]): Problem[] {
  const ignored = ignoredLinks(settings);
  const adapters = links.filter(isAdapter);
  const used = adapters.filter(({ name }) => !ignored.has(name));
  if (used.length === 0) {
    const why = adapters.length === 0
      ? "no network adapter found, or no driver for it"
      : "all network adapters are ignored";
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
        { code: "network.noCarrier", subject: name, detail: `${name}: no connection` }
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
 * Returns the interfaces that wait for a lease. Those that use DHCP only by default count only if
 * no interface has an address, because they may be in a network that is not meant for the node.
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
    (!isOnline || network.interfaces.some((entry) => entry.interface === link.name))
  ).map(({ link: { name, mac } }) => ({
    code: "dhcp.noAnswer",
    subject: name,
    detail: `${name} (${mac}) has a link, but gets no lease`,
  }));
}

/**
 * Returns a problem if the machine has an address but no default route. Connections to Kubernetes
 * services need one even without a router: the kernel looks up a route before it translates them.
 */
export function routeProblems(now: Omit<KernelNetwork, "tunnels">): Problem[] {
  const hasDefault = now.routes.some(({ prefix, table, type }) =>
    prefix === 0 && table === RT_TABLE.MAIN && type === RTN.UNICAST
  );
  if (hasDefault || !hasAddress(now)) return [];
  return summarized("network.noRoute", ["no default route, which Kubernetes services need"]);
}
