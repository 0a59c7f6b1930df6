/**
 * The check for node ports and host ports: a port that responded before a rollout must still
 * respond afterwards. These functions have no side effects.
 */
import { isIP } from "node:net";
import { hostAndPort } from "$lib/codec/ip.ts";
import { admits, type Firewall, isClosed, type Port, rulesFor } from "$lib/config/firewall.ts";
import { type PublishedPort, PublishedPort_Kind as Kind } from "$proto/cluster/cluster_pb.ts";
import { answers, type NodeState } from "./state.ts";

/** The most connections that a rollout tests. The same port on two nodes counts twice. */
export const MAX_TRIED_PORTS = 20;

/** A published port on one node. */
export interface PortTarget {
  readonly port: PublishedPort;
  /** The name that the user knows the node by. `node` and `address` come from its Node object. */
  readonly host: string;
  readonly node: string;
  readonly address: string;
}

/** A node's firewall before and after a rollout. Undefined means that all traffic is allowed. */
export interface FirewallChange {
  readonly before: Firewall | undefined;
  readonly after: Firewall | undefined;
}

/** The nodes that a rollout changes. */
export interface ChangedNodes {
  readonly hosts: readonly string[];
  /** Keyed by host. Only includes the nodes that get a new configuration. */
  readonly firewalls: ReadonlyMap<string, FirewallChange>;
}

export function firewallPort({ protocol, port }: PublishedPort): Port {
  return { protocol: protocol === "udp" ? "udp" : "tcp", port };
}

/** Whether Kubernetes serves a port on this Node, regardless of the firewall. */
export function isServedOn(port: PublishedPort, node: string): boolean {
  return port.ready && (!port.local || port.nodes.includes(node));
}

/** Whether a pod behind the port crashed recently, so a failure can't be blamed on the rollout. */
function canFailByItself({ local, crashedOn }: PublishedPort, node: string): boolean {
  return local ? crashedOn.includes(node) : crashedOn.length > 0;
}

/** Whether the port can be tested by opening a connection. */
export function canBeTried({ kind, protocol }: PublishedPort): boolean {
  return kind !== Kind.LOAD_BALANCER && protocol === "tcp";
}

/**
 * Picks the ports to test. Every port is tested on one node before any is tested on a second, and
 * changed nodes come first.
 */
export function chooseTargets(
  ports: readonly PublishedPort[],
  states: readonly NodeState[],
  changed: ChangedNodes,
): PortTarget[] {
  const nodes = states.filter(answers).flatMap(({ name: host, listed }) => {
    // Workers report their own Node address, so it can't be trusted to be an IP address.
    if (!listed?.ready || !isIP(listed.address)) return [];
    return [{ host, node: listed.name, address: listed.address }];
  });
  const ranked = ports.filter(canBeTried).flatMap((port, index) => {
    const targets = nodes.filter(({ node }) => isServedOn(port, node))
      .map((node) => ({ ...node, port }))
      .filter((target) => !canFailByItself(port, target.node))
      .filter(({ host }) => !isClosed(changed.firewalls.get(host)?.before, firewallPort(port)));
    const isChanged = ({ host }: PortTarget) => changed.hosts.includes(host);
    // Start each port on a different node, so that testing many ports also covers many nodes.
    const inOrder = [
      ...rotated(targets.filter(isChanged), index),
      ...rotated(targets.filter((target) => !isChanged(target)), index),
    ];
    return inOrder.map((target, rank) => ({ target, rank }));
  });
  return ranked.sort((a, b) => a.rank - b.rank).slice(0, MAX_TRIED_PORTS)
    .map(({ target }) => target);
}

function rotated<T>(items: readonly T[], steps: number): T[] {
  const start = steps % Math.max(1, items.length);
  return [...items.slice(start), ...items.slice(0, start)];
}

/**
 * Whether a firewall rule opens the port to any subnet. For a load balancer's node port, a rule for
 * the load balancer's own port also counts, because MetalLB and others bypass the node port.
 */
function hasRule(firewall: Firewall | undefined, port: PublishedPort): boolean {
  if (!firewall) return false;
  const own = firewallPort(port);
  const numbers = port.balancerPort > 0 ? [own.port, port.balancerPort] : [own.port];
  return numbers.map((number) => ({ ...own, port: number }))
    .some((named) => rulesFor(firewall, named).length > 0 && !isClosed(firewall, named));
}

/** Whether a new firewall closes a port to everyone, although the old one admitted someone. */
export function closesPort({ before, after }: FirewallChange, port: PublishedPort): boolean {
  const number = firewallPort(port);
  return !isClosed(before, number) && isClosed(after, number) && !hasRule(after, port);
}

/**
 * Whether the new firewall restricts the port to hosts other than the one that tests it. In that
 * case, the rollout can't tell whether it works.
 *
 * @param source the address that the earlier, successful test came from
 */
export function isKeptForOthers(
  { host, port }: PortTarget,
  source: string,
  { firewalls }: ChangedNodes,
): boolean {
  const firewall = firewalls.get(host)?.after;
  if (!hasRule(firewall, port)) return false;
  return !isIP(source) || !admits(firewall, source, firewallPort(port));
}

/**
 * Whether a port must still respond. It needn't if the user has since changed or exempted it, or if
 * its pods have moved or crashed.
 */
export function isStillRequired(target: PortTarget, ports: readonly PublishedPort[]): boolean {
  const was = target.port;
  const now = ports.find(({ kind, owner, protocol, port }) =>
    kind === was.kind && owner === was.owner && protocol === was.protocol && port === was.port
  );
  if (now?.revision !== was.revision) return false;
  return isServedOn(now, target.node) && !canFailByItself(now, target.node);
}

/** Whether a node is gone, or no longer has an address that it had before the rollout. */
export function hasLeft(
  { before, now }: { readonly before: readonly NodeState[]; readonly now: readonly NodeState[] },
  host: string,
  address: string,
): boolean {
  const addressesIn = (states: readonly NodeState[]) =>
    states.find(({ name }) => name === host)?.answer?.addresses;
  const current = addressesIn(now);
  if (!current) return true;
  return !current.includes(address) && !!addressesIn(before)?.includes(address);
}

/** Formats a target for messages, such as `10.0.0.5:30080 (worker-1)`. */
export function targetText({ host, address, port }: PortTarget): string {
  const place = hostAndPort(address, port.port);
  return host === address ? place : `${place} (${host})`;
}
