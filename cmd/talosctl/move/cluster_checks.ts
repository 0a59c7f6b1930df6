/** Checks that a cluster keeps working without one of its nodes. It has no side effects. */
import { isIP } from "node:net";
import { canonicalIp } from "$lib/codec/mod.ts";
import { isControlPlane, splitUrl } from "$lib/config/mod.ts";
import type { EtcdMember } from "$lib/diagnosis/mod.ts";
import { staticIps } from "../nodes/machine_configs.ts";
import { healthyPeers, isMemberOf, isSameHost, virtualIpsOf } from "./facts.ts";
import {
  addressesOf,
  change,
  type Finding,
  obstacle,
  ownNode,
  type Subject,
  unchecked,
} from "./subject.ts";

/** Whether the node is certain to be the whole cluster, which only a snapshot can move. */
export function isWholeCluster({ node, etcd, kubernetes }: Subject): boolean {
  if (etcd instanceof Error || kubernetes instanceof Error) return false;
  return kubernetes.nodes.length <= 1 && etcd.members.every((one) => isMemberOf(node, one));
}

function peersOf({ node, etcd }: Subject): EtcdMember[] {
  return etcd instanceof Error ? [] : healthyPeers(node, etcd);
}

/** A graceful reset removes the node's member, which needs a quorum both before and after. */
export function checkQuorum(subject: Subject): Finding[] {
  const { node, live, etcd } = subject;
  if (!isControlPlane(live)) return [];
  if (etcd instanceof Error) {
    return [obstacle(
      `cannot tell whether etcd would keep quorum: ${etcd.message}; check "talosctl why", and ` +
        "that your talosconfig has the os:admin role",
    )];
  }
  const voters = etcd.members.filter(({ isLearner }) => !isLearner);
  const others = voters.filter((one) => !isMemberOf(node, one));
  if (others.length === 0) {
    return [obstacle(
      "the node is etcd's only voting member, so a reset would erase the cluster's data; add " +
        'another control plane node first, or follow "Move a single-node cluster" in docs/move.md',
    )];
  }
  const healthyPeerCount = peersOf(subject).length;
  if (!hasMajority(voters) || !hasMajority(others)) {
    const names = voters.filter(({ isHealthy }) => !isHealthy).map(({ name }) => name).join(", ");
    return [obstacle(
      `etcd would have no quorum, because these members are unhealthy or unreachable: ${names}; ` +
        'repair them, or remove each lost one with "talosctl etcd remove-member NAME"',
    )];
  }
  if (healthyPeerCount > voters.length / 2) return [];
  return [change(
    "etcd keeps quorum only if the node leaves it, so reset the node gracefully, and don't just " +
      "power it off",
  )];
}

function hasMajority(members: readonly EtcdMember[]): boolean {
  return members.filter(({ isHealthy }) => isHealthy).length > members.length / 2;
}

/** The client needs a control plane node to watch the replacement join. */
export function checkClientEndpoints(subject: Subject): Finding[] {
  const peers = peersOf(subject);
  if (!isControlPlane(subject.live) || peers.length === 0) return [];
  const isEndpoint = ({ name }: EtcdMember) =>
    subject.clientEndpoints.some((hostname) => isSameHost(hostname, name));
  if (peers.some(isEndpoint)) return [];
  const addresses = peers.map((peer) => apiAddressOf(peer, subject)).join(" ");
  return [obstacle(
    "none of the talosconfig's endpoints is another healthy control plane node; run " +
      `"talosctl config endpoint ${addresses}"`,
  )];
}

/** etcd can be on a network that clients don't reach, so this prefers the Node's address. */
function apiAddressOf(member: EtcdMember, { kubernetes }: Subject): string {
  const nodes = kubernetes instanceof Error ? [] : kubernetes.nodes;
  const node = nodes.find(({ metadata }) => isSameHost(metadata.name, member.name));
  return addressesOf(node)[0] ?? member.address;
}

/** Checks that `cluster.controlPlane.endpoint` doesn't depend on the node. */
export function checkClusterEndpoint(subject: Subject): Finding[] {
  const { live, endpointAddresses: addresses, otherVirtualIps } = subject;
  const { endpoint } = live.cluster.controlPlane;
  const question = `whether the endpoint ${endpoint} works without this node`;
  if (isSameName(splitUrl(endpoint).host, subject.node)) return endpointOutage(subject);
  if (addresses instanceof Error) return [unchecked(`${question}: ${addresses.message}`)];
  const own = ownAddresses(subject);
  if (addresses.every((one) => own.includes(one))) return endpointOutage(subject);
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
  const ofPeers = peersOf(subject).flatMap((one) => [one.address, apiAddressOf(one, subject)]);
  if (addresses.some((one) => ofPeers.includes(one))) return [];
  return [unchecked(`${question}: make sure that its load balancer has another backend`)];
}

/** Only the cluster's DNS servers may know the node's name. */
function isSameName(host: string, { hostname }: Subject["node"]): boolean {
  return host.toLowerCase() === hostname.toLowerCase();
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
  const guide = '"Replace the endpoint\'s node" in docs/operate.md';
  const finding = allowsDowntime
    ? change(`${outage}; follow ${guide}, and never run bootstrap`)
    : obstacle(`${outage}; read ${guide}, then add --allow-downtime`);
  return [finding, ...findings];
}
