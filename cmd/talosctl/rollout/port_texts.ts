/** The messages of a run about node ports, host ports and load balancers. */
import { hostAndPort } from "$lib/codec/ip.ts";
import { canBeTried, MAX_TRIED_PORTS, type PortTarget, targetText } from "$lib/rollout/ports.ts";
import { limitedList, limitItems } from "$lib/text/mod.ts";
import { exemptHint, type PortList } from "$lib/workloads/mod.ts";
import { type PublishedPort, PublishedPort_Kind as Kind } from "$proto/cluster/cluster_pb.ts";

/** How many ports, or places of one port, a message names. */
const MAX_NAMED = 5;

/** Returns the lines that name the ports which a run does not try. */
export function uncheckedLines(
  { ports, omitted }: PortList,
  targets: readonly PortTarget[],
  hasOtherNode: boolean,
): string[] {
  const served = ports.filter(({ ready }) => ready);
  const balancers = ports.filter(({ kind }) => kind === Kind.LOAD_BALANCER);
  const udp = served.filter(({ kind, protocol }) =>
    kind !== Kind.LOAD_BALANCER && protocol === "udp"
  );
  const untried = served.filter(canBeTried)
    .filter((port) => !targets.some((target) => target.port === port));
  const lines: string[] = [];
  const add = (what: string, names: readonly string[]) => {
    if (names.length > 0) lines.push(`not checked: ${what}: ${limitedList(names, MAX_NAMED)}`);
  };
  add("load balancer addresses", balancers.map(balancerText));
  add("UDP ports", udp.map(portText));
  if (!hasOtherNode) {
    add("TCP ports, which can only be probed from another node", untried.map(portText));
  } else if (targets.length === MAX_TRIED_PORTS) {
    add(`TCP ports beyond the first ${MAX_TRIED_PORTS}`, untried.map(portText));
  } else {
    const crashed = untried.filter(({ crashedOn }) => crashedOn.length > 0);
    add("TCP ports whose pods crashed recently", crashed.map(portText));
  }
  if (omitted > 0) lines.push(`not checked: ${omitted} more ports`);
  return lines;
}

function portText({ port, owner }: PublishedPort): string {
  return `${port} (${owner})`;
}

/** Returns the addresses of a load balancer with its port, and the name of its Service. */
export function balancerText({ addresses, port, owner }: PublishedPort): string {
  return `${addresses.map((address) => hostAndPort(address, port)).join(" and ")} (${owner})`;
}

/** Returns the refusal for ports that respond now, and that a new firewall closes. */
export function closedPortsText(targets: readonly PortTarget[]): string {
  const numbers = [...new Set(targets.map(({ port }) => port.port))].join(", ");
  return [
    ...ownerLines(targets, "would no longer be reachable"),
    "The new firewall rules block all access to these ports; " +
    `allow ${numbers} in a TCP NetworkRuleConfig.`,
    skipHint(targets),
  ].join("\n");
}

/** Returns the error for ports that have answered before the run. Its first line is a summary. */
export function lostPortsError(targets: readonly PortTarget[]): Error {
  return new Error(
    [...ownerLines(targets, "is no longer reachable"), skipHint(targets)].join("\n"),
  );
}

function ownerLines(targets: readonly PortTarget[], verb: string): string[] {
  const lines = [...Map.groupBy(targets, ({ port }) => port.owner)].map(([owner, places]) =>
    `${owner} ${verb} at ${limitedList(places.map(targetText), MAX_NAMED)}`
  );
  return limitItems(lines, MAX_NAMED);
}

function skipHint([first]: readonly PortTarget[]): string {
  return `If that is intended, add --skip-workload-check; ${exemptHint(first?.port.namespace)}.`;
}

/** Returns the error for a rollout that cannot find out which ports have to keep responding. */
export function unreadPortsError(reason: string): Error {
  return new Error(
    `Cannot check node ports and host ports: ${reason}; to skip this check, ` +
      "add --skip-workload-check",
  );
}
