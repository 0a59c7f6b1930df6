/**
 * The rule for node ports and host ports: one that has answered before a run has to answer at its
 * end. It has no side effects.
 */
import { isIP } from "node:net";
import { hostAndPort } from "$lib/codec/ip.ts";
import { admits, type Firewall, isClosed, type Port, rulesFor } from "$lib/config/firewall.ts";
import { type PublishedPort, PublishedPort_Kind as Kind } from "$proto/cluster/cluster_pb.ts";
import { answers, type NodeState } from "./state.ts";

/** A run connects to at most this many ports. The same port on another node counts again. */
export const MAX_TRIED_PORTS = 20;

/** A published port on one node. */
export interface PortTarget {
  readonly port: PublishedPort;
  /** The name by which the user knows the node, and the name and the address of its Node. */
  readonly host: string;
  readonly node: string;
  readonly address: string;
}

/** The firewalls of a node before and after a run. Undefined lets all packets pass. */
export interface FirewallChange {
  readonly before: Firewall | undefined;
  readonly after: Firewall | undefined;
}

/** The nodes that a run changes. */
export interface ChangedNodes {
  readonly hosts: readonly string[];
  /** By host, for the nodes that get a configuration. */
  readonly firewalls: ReadonlyMap<string, FirewallChange>;
}

export function firewallPort({ protocol, port }: PublishedPort): Port {
  return { protocol: protocol === "udp" ? "udp" : "tcp", port };
}

/** Whether a port is open on a Node, as far as Kubernetes decides that. */
export function isServedOn(port: PublishedPort, node: string): boolean {
  return port.ready && (!port.local || port.nodes.includes(node));
}

/** Whether a pod behind a port has crashed lately, so that a failure says nothing about a run. */
function canFailByItself({ local, crashedOn }: PublishedPort, node: string): boolean {
  return local ? crashedOn.includes(node) : crashedOn.length > 0;
}

/** Whether a run can find out with a connection that a port works. */
export function canBeTried({ kind, protocol }: PublishedPort): boolean {
  return kind !== Kind.LOAD_BALANCER && protocol === "tcp";
}

/**
 * Returns the ports that a run tries. First come those that a new firewall closes. Then each port
 * gets one node before any gets a second one, and the changed nodes come before the others.
 */
export function chooseTargets(
  ports: readonly PublishedPort[],
  states: readonly NodeState[],
  changed: ChangedNodes,
): PortTarget[] {
  const nodes = states.filter(answers).flatMap(({ name: host, listed }) => {
    // A worker chooses the address of its Node.
    if (!listed?.ready || !isIP(listed.address)) return [];
    return [{ host, node: listed.name, address: listed.address }];
  });
  const ranked = ports.filter(canBeTried).flatMap((port, index) => {
    const targets = nodes.filter(({ node }) => isServedOn(port, node))
      .map((node) => ({ ...node, port }))
      .filter((target) => isClosedByRun(target, changed) || !canFailByItself(port, target.node))
      .filter(({ host }) => !isClosed(changed.firewalls.get(host)?.before, firewallPort(port)));
    const isChanged = ({ host }: PortTarget) => changed.hosts.includes(host);
    // Each port begins at another node, so that many ports also cover many nodes.
    const inOrder = [
      ...rotated(targets.filter(isChanged), index),
      ...rotated(targets.filter((target) => !isChanged(target)), index),
    ];
    return inOrder.map((target, round) => {
      const isUrgent = isClosedByRun(target, changed);
      return { target, rank: isUrgent ? round - nodes.length : round };
    });
  });
  return ranked.sort((a, b) => a.rank - b.rank).slice(0, MAX_TRIED_PORTS)
    .map(({ target }) => target);
}

function rotated<T>(items: readonly T[], steps: number): T[] {
  const start = steps % Math.max(1, items.length);
  return [...items.slice(start), ...items.slice(0, start)];
}

/**
 * Whether a rule admits some subnet to a port. For the node port of a load balancer, a rule for the
 * port of that balancer counts too, because MetalLB and others do not use the node port.
 */
function hasRule(firewall: Firewall | undefined, port: PublishedPort): boolean {
  if (!firewall) return false;
  const own = firewallPort(port);
  const numbers = port.balancerPort > 0 ? [own.port, port.balancerPort] : [own.port];
  return numbers.map((number) => ({ ...own, port: number }))
    .some((named) => rulesFor(firewall, named).length > 0 && !isClosed(firewall, named));
}

/** Whether the new firewall of its node closes a port for every host. */
export function isClosedByRun({ host, port }: PortTarget, { firewalls }: ChangedNodes): boolean {
  const firewall = firewalls.get(host)?.after;
  return isClosed(firewall, firewallPort(port)) && !hasRule(firewall, port);
}

/**
 * Whether the new firewall keeps a port for other hosts than the one that has tried it. The run can
 * then not tell whether it works.
 *
 * @param source the address from which the port has answered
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
 * Whether a port still has to answer. It does not if the user has changed or exempted it meanwhile,
 * or if its pods have moved or crashed.
 */
export function isStillRequired(target: PortTarget, ports: readonly PublishedPort[]): boolean {
  const was = target.port;
  const now = ports.find(({ kind, owner, protocol, port }) =>
    kind === was.kind && owner === was.owner && protocol === was.protocol && port === was.port
  );
  if (now?.revision !== was.revision) return false;
  return isServedOn(now, target.node) && !canFailByItself(now, target.node);
}

/** Whether a node is gone, or has given up an address that it had before the run. */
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

/** Returns the place of a port for a message, such as `10.0.0.5:30080 (worker-1)`. */
export function targetText({ host, address, port }: PortTarget): string {
  const place = hostAndPort(address, port.port);
  return host === address ? place : `${place} (${host})`;
}
