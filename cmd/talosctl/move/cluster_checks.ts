/** Checks that a cluster keeps working without one of its nodes. It has no side effects. */
import { isIP } from "node:net";
import { canonicalIp } from "$lib/codec/mod.ts";
import { isControlPlane, splitUrl } from "$lib/config/mod.ts";
import { staticIps } from "../nodes/machine_configs.ts";
import { isSameHost } from "../nodes/talos_nodes.ts";
import { healthyPeers, isMemberOf, type Member, virtualIpsOf } from "./facts.ts";
import {
  addressesOf,
  change,
  type Finding,
  obstacle,
  ownNode,
  type Subject,
  unchecked,
} from "./subject.ts";

const GUIDE = '"Replace the endpoint\'s node" in docs/operate.md';

/** Whether the node holds all of etcd, and either is the only node or may go down anyway. */
export function movesBySnapshot({ node, etcd, kubernetes, allowsDowntime }: Subject): boolean {
  if (etcd instanceof Error || !etcd.members.every((one) => isMemberOf(node, one))) return false;
  return allowsDowntime || !(kubernetes instanceof Error) && kubernetes.nodes.length <= 1;
}

function peersOf({ node, etcd }: Subject): Member[] {
  return etcd instanceof Error ? [] : healthyPeers(node, etcd);
}

/** The node needs a quorum to leave etcd, and its replacement joins only if all members are up. */
export function checkQuorum(subject: Subject): Finding[] {
  const { node, live, etcd } = subject;
  if (!isControlPlane(live)) return [];
  if (etcd instanceof Error) {
    return [obstacle(
      `cannot tell whether etcd would keep quorum: ${etcd.message}; check "talosctl why", and ` +
        "that your talosconfig has the os:admin role",
    )];
  }
  const others = etcd.members.filter((one) => !isMemberOf(node, one));
  if (others.length === 0) {
    return [obstacle(
      "the node is etcd's only member, so a reset would erase the cluster's data; add another " +
        "control plane node first, or add --allow-downtime to move the node with a snapshot",
    )];
  }
  // Two members have a quorum only together.
  const isPair = others.length === 1;
  const needed = isPair ? etcd.members : others;
  const remedy = isPair ? "start it" : "start it or remove its member";
  const faults = needed.flatMap((member) => memberFault(member, remedy) ?? []).map(obstacle);
  if (faults.length > 0 || !isPair) return faults;
  return [change(
    "etcd keeps quorum only if the node leaves it, so the reset must be graceful; don't just " +
      "power the node off",
  )];
}

/** @param remedy what to do if the member's node is off */
function memberFault(
  { name, address, endpoint, isHealthy, isLearner }: Member,
  remedy: string,
): string | undefined {
  const member = `etcd member ${name}`;
  if (endpoint === undefined) {
    return `the node of ${member} (${address}) did not respond; if it is running, add an address ` +
      "at which this computer can reach it to your talosconfig's endpoints, and otherwise " +
      remedy;
  }
  if (isLearner) return `${member} is still joining; wait until it is a voting member`;
  return isHealthy ? undefined : `${member} is unhealthy, and etcd needs it; repair it first`;
}

/** The client needs a control plane node to watch the replacement join. */
export function checkClientEndpoints(subject: Subject): Finding[] {
  const peers = peersOf(subject);
  if (!isControlPlane(subject.live) || peers.length === 0) return [];
  const isEndpoint = ({ name }: Member) =>
    subject.clientEndpoints.some((hostname) => isSameHost(hostname, name));
  if (peers.some(isEndpoint)) return [];
  const addresses = peers.map(({ endpoint }) => endpoint).join(" ");
  return [obstacle(
    "none of the talosconfig's endpoints is another healthy control plane node; run " +
      `"talosctl config endpoint ${addresses}"`,
  )];
}

/** Checks that `cluster.controlPlane.endpoint` doesn't depend on the node. */
export function checkClusterEndpoint(subject: Subject): Finding[] {
  const { live, endpointAddresses: addresses, otherVirtualIps } = subject;
  const { endpoint } = live.cluster.controlPlane;
  const question = `whether the endpoint ${endpoint} works without this node`;
  const remedy = `if it leads only to this node, follow ${GUIDE} first`;
  if (addresses instanceof Error) {
    const isOwnName = isSameHost(splitUrl(endpoint).host, subject.node.hostname);
    if (isOwnName) return endpointOutage(subject);
    return [unchecked(`${question} (${addresses.message}); ${remedy}`)];
  }
  if (addresses.some((one) => peerAddresses(subject).includes(one))) return [];
  if (addresses.some((one) => ownAddresses(subject).includes(one))) return endpointOutage(subject);
  if (!isControlPlane(live)) return [];
  if (virtualIpsOf(live).some((one) => addresses.includes(one))) {
    if (otherVirtualIps instanceof Error) {
      return [unchecked(`${question}: ${otherVirtualIps.message}`)];
    }
    const isShared = otherVirtualIps.some((one) => addresses.includes(one));
    if (isShared || peersOf(subject).length === 0) return [];
    return [obstacle(
      `the endpoint ${endpoint} is a virtual IP that no other healthy control plane node has in ` +
        "its configuration; add it to one of them first",
    )];
  }
  return [unchecked(`${question}; ${remedy}`)];
}

function peerAddresses(subject: Subject): string[] {
  const { kubernetes } = subject;
  const nodes = kubernetes instanceof Error ? [] : kubernetes.nodes;
  return peersOf(subject).flatMap(({ name, address }) => [
    address,
    ...addressesOf(nodes.find(({ metadata }) => isSameHost(metadata.name, name))),
  ]);
}

function ownAddresses(subject: Subject): string[] {
  const { node, live, etcd } = subject;
  const members = etcd instanceof Error ? [] : etcd.members.filter((one) => isMemberOf(node, one));
  const all = [
    node.address,
    ...staticIps(live),
    ...addressesOf(ownNode(subject)),
    ...members.map(({ address }) => address),
  ];
  return all.filter((one) => isIP(one)).map(canonicalIp);
}

/** Returns what it takes to replace the node that the endpoint points to. */
function endpointOutage(subject: Subject): Finding[] {
  const { live, file: { path, config }, allowsDowntime } = subject;
  const { endpoint } = live.cluster.controlPlane;
  const findings: Finding[] = [];
  const peers = peersOf(subject).map(({ address }) => address);
  const knownHosts = [
    ...config.machine.certSANs ?? [],
    ...config.cluster.apiServer?.certSANs ?? [],
  ];
  const lacksPeer = peers.length > 0 && !peers.some((one) => knownHosts.includes(one));
  if (isControlPlane(config) && lacksPeer) {
    findings.push(obstacle(
      `the replacement would look for etcd only at the endpoint, which is itself; in ${path}, ` +
        `add ${peers.join(" and ")} to cluster.apiServer.certSANs`,
    ));
  }
  const outage = `the endpoint ${endpoint} is this node, so it will be down until the ` +
    "replacement has joined with the same address";
  const finding = allowsDowntime
    ? change(`${outage}; follow ${GUIDE}, and never run bootstrap`)
    : obstacle(`${outage}; read ${GUIDE}, then add --allow-downtime`);
  return [finding, ...findings];
}
