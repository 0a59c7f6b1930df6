/** What the rules of `machine.network.firewall` mean. */
import { type IpPrefix, isInNetwork, networkOf, parseCidr } from "$lib/codec/mod.ts";
import { APID_PORT } from "$lib/role/paths.ts";
import type { MachineSection } from "./schema/document.ts";

/** A firewall that filters something. */
export interface Firewall {
  /**
   * If set, a packet passes if any rule for its port admits its source. Otherwise it passes if all
   * of them do.
   */
  readonly blocks: boolean;
  readonly rules: readonly FirewallRule[];
}

/** Admits the addresses that are in one of `subnets`, and in none of `except`. */
export interface FirewallRule {
  readonly protocol: string;
  readonly ports: readonly PortRange[];
  readonly subnets: readonly IpPrefix[];
  readonly except: readonly IpPrefix[];
}

type PortRange = readonly [first: number, last: number];

/** A port of this machine. */
export interface Port {
  readonly protocol: "tcp" | "udp";
  readonly port: number;
}

/** Reads `80` or `80-89`. Returns undefined for anything else. */
export function portRange(text: string): PortRange | undefined {
  const [, first, last = first] = /^(\d{1,5})(?:-(\d{1,5}))?$/.exec(text) ?? [];
  const range = [Number(first), Number(last)] as const;
  return range[0] <= range[1] && range[1] <= 0xffff ? range : undefined;
}

/** Returns the firewall of a valid configuration, or undefined if all packets pass. */
export function firewallOf({ network }: Pick<MachineSection, "network">): Firewall | undefined {
  const { ingress, rules = [] } = network?.firewall ?? {};
  if (ingress !== "block" && rules.length === 0) return undefined;
  const networks = (texts: readonly (string | undefined)[]) =>
    texts.flatMap((text) => text ? [networkOf(parseCidr(text))] : []);
  return {
    blocks: ingress === "block",
    rules: rules.map(({ portSelector: { protocol, ports }, ingress }) => ({
      protocol,
      ports: ports.map((text) => portRange(text)!),
      subnets: networks(ingress.map(({ subnet }) => subnet)),
      except: networks(ingress.map(({ except }) => except)),
    })),
  };
}

/** Returns whether another host can open a connection to a port. */
export function admits(firewall: Firewall | undefined, source: string, to: Port): boolean {
  if (!firewall) return true;
  const has = (networks: readonly IpPrefix[]) => networks.some((one) => isInNetwork(source, one));
  const results = rulesFor(firewall, to).map(({ subnets, except }) => has(subnets) && !has(except));
  return firewall.blocks ? results.includes(true) : !results.includes(false);
}

/** Returns the rules that name a port. */
export function rulesFor({ rules }: Firewall, { protocol, port }: Port): FirewallRule[] {
  return rules.filter((rule) =>
    rule.protocol === protocol && rule.ports.some(([first, last]) => first <= port && port <= last)
  );
}

/** Returns whether a port is closed for every host. */
export function isClosed(firewall: Firewall | undefined, port: Port): boolean {
  if (!firewall) return false;
  const areOpen = rulesFor(firewall, port).map(({ subnets }) => subnets.length > 0);
  return firewall.blocks ? !areOpen.includes(true) : areOpen.includes(false);
}

/** Returns what to do if a valid configuration closes the port of the API for every host. */
export function closedApiFault(machine: Pick<MachineSection, "network">): string | undefined {
  if (!isClosed(firewallOf(machine), { protocol: "tcp", port: APID_PORT })) return undefined;
  return "the firewall would block all access to the Talos API; add a rule that allows your " +
    `network on TCP port ${APID_PORT}`;
}

export interface TunnelPeer {
  /** The name of the interface, and its index in `machine.network.interfaces`. */
  readonly name: string;
  readonly index: number;
  readonly publicKey: string;
  /** The port that has to admit the peer. Undefined if it is random, or the node calls the peer. */
  readonly port: number | undefined;
}

export function tunnelPeers({ network }: Pick<MachineSection, "network">): TunnelPeer[] {
  return (network?.interfaces ?? []).flatMap(({ interface: name, ignore, wireguard }, index) =>
    (ignore ? [] : wireguard?.peers ?? []).map((peer) => {
      // Keepalive packets hold a connection open, in which the packets of the peer are answers.
      const isCalled = peer.endpoint && peer.persistentKeepaliveInterval;
      const port = isCalled ? undefined : wireguard?.listenPort || undefined;
      return { name, index, publicKey: peer.publicKey ?? "", port };
    })
  );
}
