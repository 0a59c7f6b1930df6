import { hostname as hostnameArgument, ipArguments } from "$lib/cmdline/mod.ts";
import { type Address, ARPHRD, IFF, parseIp, RT_SCOPE } from "$lib/codec/mod.ts";
import { dhcpFamilies, type InterfacePlan } from "./interface_plan.ts";
import type { Settings } from "./settings.ts";
import type { Lease, Leases } from "./lease.ts";

/** Host name and DNS settings, as values and as files. */
export interface Names {
  readonly hostname: string;
  /** Index of the link whose DHCP server provided the host name. */
  readonly namedBy?: number;
  readonly domain?: string;
  readonly searchDomains: readonly string[];
  /** The address for the node's name in /etc/hosts. */
  readonly address: string;
  readonly nameservers: readonly string[];
  /** The time servers of all leases. */
  readonly timeServers: readonly string[];
  /** Content of /etc/hosts. */
  readonly hosts: string;
  /** Content of /etc/resolv.conf. */
  readonly resolvConf: string;
  /**
   * Whether `hostname` must not be used yet: DHCP may still provide a name, or there is no suitable
   * address to derive one from.
   */
  readonly isProvisional: boolean;
  readonly faults: readonly string[];
  /** Valid values that are not used, for the log. */
  readonly notes: readonly string[];
}

/** A host name that was in use before. */
export type FormerName = Partial<Pick<Names, "hostname" | "namedBy" | "domain">>;

/** How far the start of the network has come. This decides which names are provisional. */
export interface NetworkProgress {
  /** Whether links may still get a carrier. */
  readonly awaitsCarrier?: boolean;
  /**
   * The machine's own line in /etc/hosts before this start, if DHCP may still provide that name or
   * address.
   */
  readonly formerEntry?: string | undefined;
  /**
   * All addresses in the kernel. Undefined while networkd still waits for DHCP to provide a name.
   */
  readonly present?: readonly Address[] | undefined;
}

const DEFAULT_ADDRESS = "127.0.1.1";
/** Loopback and link-local addresses, which several machines can have. */
const LOCAL_ADDRESS = /^(127\.|169\.254\.|fe80:)/i;
const DEFAULT_NAMESERVERS = ["1.1.1.1", "8.8.8.8"];
/** The IPv6 addresses of the default name servers, for machines without IPv4. */
const DEFAULT_NAMESERVERS6 = ["2606:4700:4700::1111", "2001:4860:4860::8888"];
/** The C library uses at most this many name servers. */
const MAX_NAMESERVERS = 3;
/** Older C libraries use at most this many search domains. */
const MAX_DOMAINS = 6;
const LABEL = /^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/i;
const MAX_NAME_LENGTH = 253;

/**
 * Chooses the host name and the DNS settings from settings and leases. The first interface with a
 * value wins. The former host name stays when its lease ends, because the node is registered under
 * it, and only the interface that provided it can rename the node.
 */
export function decideNames(
  settings: Settings,
  interfaces: readonly InterfacePlan[],
  leases: Leases,
  former: FormerName = {},
  progress: NetworkProgress = {},
): Names {
  const faults: string[] = [];
  const { formerEntry } = progress;
  const boot = ipArguments(settings.cmdline).valid;
  const inUse = interfaces.flatMap(({ dhcp, link }) => dhcp ? leases.get(link.index) ?? [] : []);
  const { address, awaitsLease } = mainAddress(interfaces, leases, settings, progress);
  const addresses = interfaces.flatMap((plan) => addressesOf(plan, leases));
  const configured = [...writtenNames(settings), settings.network.platformHostname].find((name) =>
    name !== undefined && isName(name, faults)
  );
  const leasedName = configured === undefined
    ? leasedHostName(interfaces, leases, former, progress, faults)
    : undefined;
  const given = configured ?? leasedName?.hostname ?? former.hostname;
  const namedBy = configured === undefined ? leasedName?.index ?? former.namedBy : undefined;
  const fqdn = given ?? settings.network.stableName ?? keptName(settings, address, addresses) ??
    nameFrom(address);
  const dot = fqdn.indexOf(".");
  const hostname = dot < 0 ? fqdn : fqdn.slice(0, dot);
  const leased = (field: "domains" | "search") =>
    inUse.flatMap((lease) => lease[field] ?? []).filter((name) => isName(name, faults));
  const domains = leased("domains");
  const domain = dot < 0 ? domains[0] ?? former.domain : fqdn.slice(dot + 1);
  const { searchDomains: written, platformSearchDomains, disableSearchDomain } = settings.network;
  const listed = written ?? platformSearchDomains ?? [];
  const isDomainConfigured = configured !== undefined && dot >= 0;
  const searchesDomain = domain !== undefined && (isDomainConfigured || !written);
  const ownDomains = [
    ...searchesDomain ? [domain] : [],
    ...written ? [] : [...domains, ...leased("search")],
  ];
  const notes = interfaces.flatMap((plan) => unusedOptions(plan, leases));
  const limited = (what: string, all: readonly string[], limit: number) => {
    const unique = [...new Set(all)];
    notes.push(
      ...unique.splice(limit).map((one) => `${what} ${one} is ignored: the limit is ${limit}`),
    );
    return unique;
  };
  const searchDomains = limited("search domain", [
    ...listed,
    ...disableSearchDomain ? [] : ownDomains,
  ], Math.max(listed.length, MAX_DOMAINS));
  const lacksIpv4 = [address, ...addresses]
    .every((one) => one.includes(":") || LOCAL_ADDRESS.test(one));
  const nameservers = [
    settings.network.nameservers,
    boot.flatMap(({ dns }) => dns),
    settings.network.platformNameservers ?? [],
    inUse.flatMap((lease) => lease.dns),
    address.includes(":") && lacksIpv4 ? DEFAULT_NAMESERVERS6 : DEFAULT_NAMESERVERS,
  ].map((list) => list.filter((server) => isAddress(server, faults)))
    .find((list) => list.length > 0) ?? [];
  const used = limited("DNS server", nameservers, MAX_NAMESERVERS);
  return {
    hostname,
    ...(namedBy === undefined ? {} : { namedBy }),
    address,
    nameservers: used,
    timeServers: [...new Set(inUse.flatMap(({ ntp = [] }) => ntp))],
    ...(domain === undefined ? {} : { domain }),
    searchDomains,
    hosts: hostsText(
      { address, hostname, ...(domain === undefined ? {} : { domain }) },
      settings,
      faults,
    ),
    resolvConf: resolvConfText(used, searchDomains),
    isProvisional: given === undefined
      ? LOCAL_ADDRESS.test(address) || awaitsLease ||
        (formerEntry !== undefined && !hasDefaultName(formerEntry, settings) &&
          interfaces.some(({ dhcp, link }) => dhcp && !leases.has(link.index)))
      : former.hostname === undefined && leasedName?.isProvisional === true,
    faults,
    notes,
  };
}

/** Returns the host names in the configuration and in the kernel arguments, by precedence. */
function writtenNames({ network, cmdline }: Settings): (string | undefined)[] {
  const boot = ipArguments(cmdline).valid.map(({ hostname }) => hostname);
  return [network.hostname, hostnameArgument(cmdline), ...boot];
}

/** Returns the name that DHCPv4 servers get for their DNS. They add their own domain. */
export function announcedName(settings: Settings): string | undefined {
  const name = writtenNames(settings).find((name) => name !== undefined && isName(name, []));
  return name === undefined ? undefined : firstLabel(name);
}

/** Returns a host name without its domain. */
export function firstLabel(name: string): string {
  return name.replace(/\..*/s, "");
}

/**
 * Returns whether a lease may name the host. A DHCPv6 lease may not if the interface also uses
 * DHCPv4, because the name would then depend on which lease arrives first.
 */
function givesName(plan: InterfacePlan, { address }: Lease): boolean {
  return !isIpv6(address) || !dhcpFamilies(plan).includes(4);
}

function unusedOptions(plan: InterfacePlan, leases: Leases): string[] {
  const { name, index } = plan.link;
  return (leases.get(index) ?? []).flatMap((lease) => [
    ...(lease.unused ?? []).map((what) => `${name}: ${what} is ignored`),
    ...lease.hostname === undefined || givesName(plan, lease) ? [] : [
      `hostname ${JSON.stringify(lease.hostname)} from DHCPv6 is ignored: ${name} uses DHCPv4`,
    ],
  ]);
}

function nameFrom(address: string): string {
  return `talos-${address.replaceAll(/[.:]+/g, "-")}`;
}

/**
 * Returns the node's previous name if that was derived from an address of the other IP family than
 * the main address. The node keeps such a name.
 */
function keptName({ previousHostEntry }: Settings, main: string, addresses: readonly string[]) {
  return addresses.filter((one) => isIpv6(one) !== isIpv6(main)).map(nameFrom)
    .find((name) => previousHostEntry.endsWith(` ${name}`));
}

function isIpv6(text: string): boolean {
  return text.includes(":");
}

/** Returns whether this /etc/hosts line has a name that the node uses if DHCP provides none. */
function hasDefaultName(entry: string, { network }: Settings): boolean {
  const [address = "", ...names] = entry.split(" ");
  return [nameFrom(address), network.stableName ?? ""].includes(names.at(-1) ?? "none");
}

/**
 * Returns the machine's own line in /etc/hosts, as if the machine had just started and waited for
 * DHCP. Empty if it would have no name.
 */
export function nextHostEntry(
  settings: Settings,
  interfaces: readonly InterfacePlan[],
  leases: Leases,
  present: readonly Address[],
): string {
  const names = decideNames(settings, interfaces, leases, {}, { present });
  return names.isProvisional ? "" : hostEntry(names);
}

/** A host name from DHCP, with the index of its link. */
interface LeasedHostName {
  readonly hostname: string;
  readonly index: number;
  /**
   * Whether an earlier interface may still get another name, which would be used at the next boot.
   */
  readonly isProvisional: boolean;
}

function leasedHostName(
  interfaces: readonly InterfacePlan[],
  leases: Leases,
  former: FormerName,
  { awaitsCarrier = false, formerEntry, present }: NetworkProgress,
  faults: string[],
): LeasedHostName | undefined {
  const { namedBy } = former;
  // A node that was named after its address keeps that name, because Kubernetes knows it so.
  const isNamed = former.hostname !== undefined && namedBy === undefined && present !== undefined;
  let isProvisional = false;
  for (const plan of interfaces) {
    const { dhcp, link: { index } } = plan;
    if (!dhcp || dhcp.ignoresHostname || (namedBy !== undefined && namedBy !== index)) continue;
    const held = (leases.get(index) ?? []).filter((lease) => givesName(plan, lease));
    const hostname = held.map((lease) => lease.hostname)
      .find((name) => name !== undefined && isLeasedName(name, faults));
    if (hostname !== undefined && isNamed) {
      faults.push(`hostname "${hostname}" from DHCP will not be used until the next boot`);
      return undefined;
    }
    if (hostname !== undefined) return { hostname, index, isProvisional };
    const mayBeNamed = mayGetLease(plan, awaitsCarrier || formerEntry !== undefined);
    if (held.length === 0 && present === undefined && mayBeNamed) {
      isProvisional = true;
    }
  }
  return undefined;
}

function mayGetLease({ dhcp, link }: InterfacePlan, awaitsCarrier: boolean): boolean {
  return dhcp !== undefined && (awaitsCarrier || (link.flags & IFF.LOWER_UP) !== 0);
}

/** Returns the static addresses of an interface, and then those of its leases. */
function addressesOf({ addresses, link }: InterfacePlan, leases: Leases): string[] {
  return [...addresses, ...leases.get(link.index) ?? []].map(({ address }) => address);
}

/**
 * Returns the main address of the node, and whether DHCP may still provide a better one. The main
 * address is the first one that is neither loopback nor link-local, in the order of the interfaces.
 * The family of the service network comes first, because the kubelet uses this address. Internal
 * interfaces come last.
 */
function mainAddress(
  interfaces: readonly InterfacePlan[],
  leases: Leases,
  { shared, serviceSubnet = "" }: Settings,
  { awaitsCarrier = false, formerEntry, present }: NetworkProgress,
): { readonly address: string; readonly awaitsLease: boolean } {
  const fits = (address: string) => isIpv6(address) === isIpv6(serviceSubnet);
  const uniqueOf = (plan: InterfacePlan) =>
    addressesOf(plan, leases).filter((address) => !LOCAL_ADDRESS.test(address));
  const uniqueAddressOf = (plan: InterfacePlan) => uniqueOf(plan).find(fits) ?? uniqueOf(plan)[0];
  const ordered = interfaces.toSorted((a, b) => Number(isInternal(a)) - Number(isInternal(b)));
  const source = ordered.find((plan) => !isInternal(plan) && uniqueOf(plan).some(fits)) ??
    ordered.find((plan) => uniqueOf(plan).length > 0);
  const mayGetBetter = (plan: InterfacePlan) =>
    mayGetLease(plan, awaitsCarrier || formerEntry !== undefined) && (uniqueOf(plan).length === 0 ||
      !uniqueOf(plan).some(fits) && dhcpFamilies(plan).includes(isIpv6(serviceSubnet) ? 6 : 4));
  const earlierWaits = ordered.slice(0, source ? ordered.indexOf(source) + 1 : 0).some(
    mayGetBetter,
  );
  const lacksLease = !source || (earlierWaits && isInternal(source));
  const announced = lacksLease ? announcedAddress(present ?? [], interfaces, shared) : undefined;
  return {
    address: announced ?? (source && uniqueAddressOf(source)) ??
      ordered.flatMap((plan) => addressesOf(plan, leases))[0] ?? DEFAULT_ADDRESS,
    // The name may still come from an earlier interface that waits for its DHCP server. But after
    // the wait, the node may have joined the cluster through the other one, and its name must not
    // change.
    awaitsLease: earlierWaits && announced === undefined && (present === undefined || lacksLease),
  };
}

/**
 * Returns an address from router advertisements, or one that another program has set. Prefers
 * unique local IPv6 addresses (`fd00::/8`), which sort last, because a provider can change the
 * others.
 */
function announcedAddress(
  present: readonly Address[],
  interfaces: readonly InterfacePlan[],
  shared: readonly string[],
): string | undefined {
  const external = new Set(
    interfaces.filter((one) => !isInternal(one)).map(({ link }) => link.index),
  );
  return present.filter(({ index, scope, tentative, duplicate, address }) =>
    external.has(index) && scope === RT_SCOPE.UNIVERSE && !tentative && !duplicate &&
    !shared.includes(address)
  ).map(({ address }) => address).toSorted().at(-1);
}

/**
 * Whether an interface is loopback, dummy or WireGuard. Other machines reach its addresses only
 * through another interface, or not at all.
 */
function isInternal({ link }: InterfacePlan): boolean {
  return link.type === ARPHRD.LOOPBACK || ["dummy", "wireguard"].includes(link.kind ?? "");
}

/**
 * Returns whether a name has only letters, digits and hyphens in its labels, and adds a fault
 * otherwise. Names from the network are written to files, so they must be checked.
 */
function isName(name: string, faults: string[], valid = LABEL): boolean {
  const good = name.length <= MAX_NAME_LENGTH &&
    name.split(".").every((label) => valid.test(label));
  if (!good) {
    faults.push(`Cannot use name ${JSON.stringify(name)}: not a valid hostname or domain name`);
  }
  return good;
}

/**
 * Like `isName()`, but also refuses `localhost`. Some DHCP servers give every machine this name,
 * and the nodes of a cluster need different names.
 */
function isLeasedName(name: string, faults: string[]): boolean {
  if (!/^localhost6?(\.|$)/i.test(name)) return isName(name, faults);
  faults.push(`Cannot use hostname ${JSON.stringify(name)}: it is not unique to this machine`);
  return false;
}

/** Returns a name for /etc/hosts, where names never end in a dot but may have underscores. */
function hostAlias(name: string, faults: string[]): string[] {
  const alias = name.replace(/\.$/, "");
  return isName(alias, faults, /^[a-z0-9_-]{1,63}$/i) ? [alias] : [];
}

function isAddress(text: string, faults: string[]): boolean {
  try {
    parseIp(text);
    return true;
  } catch {
    faults.push(`Cannot use address ${JSON.stringify(text)}: not an IP address`);
    return false;
  }
}

type OwnNames = Pick<Names, "address" | "hostname" | "domain">;

function hostEntry({ address, hostname, domain }: OwnNames): string {
  return `${address} ${domain === undefined ? "" : `${hostname}.${domain} `}${hostname}`;
}

function hostsText(own: OwnNames, { network }: Settings, faults: string[]): string {
  const extra = network.extraHostEntries.filter(({ ip }) => isAddress(ip, faults))
    .map(({ ip, aliases }) => ({ ip, aliases: aliases.flatMap((name) => hostAlias(name, faults)) }))
    .filter(({ aliases }) => aliases.length > 0);
  return [
    "127.0.0.1 localhost",
    hostEntry(own),
    "::1 localhost ip6-localhost ip6-loopback",
    "ff02::1 ip6-allnodes",
    "ff02::2 ip6-allrouters",
    ...extra.map(({ ip, aliases }) => `${ip} ${aliases.join(" ")}`),
    "",
  ].join("\n");
}

/**
 * The resolver options for more than one name server. By default, each query waits five seconds for
 * a dead server, so many programs give up before they try the second one.
 */
const SEVERAL_NAMESERVERS = "options timeout:2 attempts:3";

function resolvConfText(nameservers: readonly string[], domains: readonly string[]): string {
  const lines = nameservers.map((server) => `nameserver ${server}`);
  if (domains.length > 0) lines.push(`search ${domains.join(" ")}`);
  if (nameservers.length > 1) lines.push(SEVERAL_NAMESERVERS);
  return `${lines.join("\n")}\n`;
}
