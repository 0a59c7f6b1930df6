/** Checks which hosts a new firewall keeps from the published ports. */
import { isIP } from "node:net";
import { isDeepStrictEqual } from "node:util";
import { formatIp, type IpPrefix, isInNetwork, parseIp } from "$lib/codec/mod.ts";
import {
  admits,
  type Firewall,
  firewallOf,
  isClosed,
  type Port,
  type PreflightResult,
  refusal,
  rulesFor,
  warning,
} from "$lib/config/mod.ts";
import {
  canBeTried,
  closesPort,
  type FirewallChange,
  firewallPort,
  isServedOn,
  MAX_TRIED_PORTS,
  type PortTarget,
} from "$lib/rollout/ports.ts";
import type { NodeState } from "$lib/rollout/state.ts";
import { limitedList, quoted } from "$lib/text/mod.ts";
import { type PublishedPort, PublishedPort_Kind as Kind } from "$proto/cluster/cluster_pb.ts";
import { failureOf } from "../client/errors.ts";
import { balancerText, closedPortsText } from "../rollout/port_texts.ts";
import { type Change, type ClusterNode, listedMembers, MAX_NAMED } from "./change.ts";

const MAX_LINES = 50;

/** Returns the old and the new firewall, if the new one may close ports. */
function firewallChange(
  { before, after }: Pick<ClusterNode, "before" | "after">,
): FirewallChange | undefined {
  if (!before || !after) return undefined;
  const change = { before: firewallOf(before.machine), after: firewallOf(after.machine) };
  return change.after && !isDeepStrictEqual(change.before, change.after) ? change : undefined;
}

interface ChangedFirewall {
  readonly state: NodeState;
  readonly change: FirewallChange;
}

/** Refuses to close a working port to everyone, and warns about every other loss of access. */
export async function checkPortAccess(input: Change): Promise<PreflightResult[]> {
  if (!input.nodes.some(firewallChange)) return [];
  const changed = (await listedMembers(input)).flatMap(({ state, ...configs }) => {
    const change = firewallChange(configs);
    return state.listed && change ? [{ state, change }] : [];
  });
  if (changed.length === 0) return [];
  const { ports } = await input.calls.ports();
  return [...accessWarnings(changed, ports), ...await closedPortResults(input, changed, ports)];
}

/**
 * A pod can declare a port without listening on it, so each node connects to its own ports. If it
 * cannot, the harm isn't certain.
 */
async function closedPortResults(
  input: Change,
  changed: readonly ChangedFirewall[],
  ports: readonly PublishedPort[],
): Promise<PreflightResult[]> {
  const results: PreflightResult[] = [];
  const working: PortTarget[] = [];
  for (const node of changed) {
    const targets = closedTargets(node, ports);
    if (targets.length === 0) continue;
    try {
      working.push(...await input.openPorts(node.state, targets));
    } catch (error) {
      const question = `whether the blocked ports on ${node.state.name} are in use`;
      results.push(warning(`cannot check ${question}: ${quoted(failureOf("", error).reason)}`));
    }
  }
  if (working.length > 0) results.push(refusal(closedPortsText(working), "skipWorkloadCheck"));
  return results;
}

function closedTargets(
  { state: { name: host, listed }, change }: ChangedFirewall,
  ports: readonly PublishedPort[],
): PortTarget[] {
  // Workers report their own Node address, so it can't be trusted to be an IP address.
  if (!listed || !isIP(listed.address)) return [];
  const { name: node, address } = listed;
  return ports.filter(canBeTried)
    .filter((port) => isServedOn(port, node) && closesPort(change, port))
    .slice(0, MAX_TRIED_PORTS)
    .map((port) => ({ port, host, node, address }));
}

function accessWarnings(
  changed: readonly ChangedFirewall[],
  ports: readonly PublishedPort[],
): PreflightResult[] {
  const lines = ports.flatMap((port) => {
    // A Service without pods needs its port later, on whichever node they start.
    const isOnAll = !port.local || port.nodes.length === 0;
    const losses = changed
      .filter(({ state }) => isOnAll || port.nodes.includes(state.listed?.name ?? ""))
      .flatMap(({ state, change }) => {
        const who = whoLosesAccess(change, firewallPort(port), hasIpv6(state));
        return who === undefined ? [] : [{ who, host: state.name }];
      });
    return [...Map.groupBy(losses, ({ who }) => who)].map(([who, group]) =>
      lossText(who, port, limitedList(group.map(({ host }) => host), MAX_NAMED))
    );
  });
  const omitted = lines.splice(MAX_LINES).length;
  if (omitted > 0) lines.push(`${omitted} more ports are also affected`);
  return lines.map(warning);
}

function lossText(who: string, port: PublishedPort, hosts: string): string {
  const protocol = port.protocol.toUpperCase();
  if (port.kind === Kind.LOAD_BALANCER) {
    return `${who} will lose access to ${protocol} ${balancerText(port)} if its traffic reaches ` +
      `${hosts} with that destination address`;
  }
  const kind = port.kind === Kind.NODE_PORT ? "node port" : "host port";
  return `${who} will lose access to ${protocol} ${kind} ${port.port} (${port.owner}) on ${hosts}`;
}

/** Whether other hosts can reach a node over IPv6. Each link has a link-local address. */
function hasIpv6({ answer }: NodeState): boolean {
  return (answer?.addresses ?? [])
    .some((address) => isIP(address) === 6 && !/^(fe80:|::1$)/i.test(address));
}

/**
 * Describes the hosts that the old firewall admits to a port, and the new one does not. Returns
 * undefined if there are none.
 */
export function whoLosesAccess(
  { before, after }: FirewallChange,
  port: Port,
  withIpv6: boolean,
): string | undefined {
  const old = networksOf(before, port);
  const next = networksOf(after, port);
  const lost = boundaries([...old.subnets, ...old.except, ...next.subnets, ...next.except])
    .filter((address) => withIpv6 || !address.includes(":"))
    .filter((address) => admits(before, address, port) && !admits(after, address, port));
  if (lost.length === 0) return undefined;
  const containing = (networks: readonly IpPrefix[], addresses: readonly string[]) =>
    networks.filter((network) => addresses.some((address) => isInNetwork(address, network)));
  const hostsIn = (networks: readonly IpPrefix[]) =>
    networks.length === 0 || networks.some(({ prefix }) => prefix === 0)
      ? "all hosts"
      : `hosts in ${networkList(networks)}`;
  if (isClosed(after, port)) return hostsIn(containing(old.subnets, lost));

  const excepted = containing(next.except, lost);
  const others = lost.filter((address) => containing(excepted, [address]).length === 0);
  const parts = excepted.length > 0 ? [hostsIn(excepted)] : [];
  if (others.length > 0) {
    const sources = containing(old.subnets, others);
    const kept = next.subnets.filter((subnet) => containing([subnet], others).length === 0)
      .filter(({ address }) => sources.length === 0 || containing(sources, [address]).length > 0);
    const outside = kept.length > 0 ? ` outside ${networkList(kept)}` : "";
    parts.unshift(`${hostsIn(sources)}${outside}`);
  }
  return parts.join(", and ");
}

function networksOf(firewall: Firewall | undefined, port: Port) {
  const rules = firewall ? rulesFor(firewall, port) : [];
  return {
    subnets: rules.flatMap(({ subnets }) => subnets),
    except: rules.flatMap(({ except }) => except),
  };
}

function networkList(networks: readonly IpPrefix[]): string {
  const texts = networks.map(({ address, prefix }) => `${address}/${prefix}`);
  return limitedList([...new Set(texts)], MAX_NAMED);
}

/**
 * Returns the first address of each range into which these networks divide all addresses. Rules
 * that name only these networks treat all addresses of such a range alike.
 */
function boundaries(networks: readonly IpPrefix[]): string[] {
  const edges = networks.flatMap((network) => [network.address, addressAfter(network)]);
  return ["0.0.0.0", "::", ...edges];
}

/** Returns the address that follows a network. After the very last one comes the first. */
function addressAfter({ address, prefix }: IpPrefix): string {
  const bytes = parseIp(address);
  const bits = bytes.length * 8;
  const next = BigInt(`0x${bytes.toHex()}`) + (1n << BigInt(bits - prefix));
  const hex = BigInt.asUintN(bits, next).toString(16).padStart(bits / 4, "0");
  return formatIp(Uint8Array.fromHex(hex));
}
