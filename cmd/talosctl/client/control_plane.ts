/**
 * Decides whether a node is a control plane. No other code of talosctl may take that from what a
 * node says, or from its Node in Kubernetes.
 *
 * The proof is the certificate of the connection on which a call travels (lib/grpc/peer.ts).
 * talosctl checks that of the endpoint, and the endpoint checks that of the node. Each call is
 * checked before it is sent, so a worker gains nothing if it takes over an address between calls.
 */
import { create, type DescMethod, fromBinary, toBinary } from "@bufbuild/protobuf";
import {
  call,
  CONTROL_PLANES_ONLY,
  controlPlaneFault,
  frameOf,
  NOT_A_CONTROL_PLANE,
  type Peer,
} from "$lib/grpc/mod.ts";
import type { Balancer, Connection } from "./balancer.ts";
import { DialError } from "./endpoints.ts";
import { failureOf, type NodeFailure, RpcError } from "./errors.ts";
import { ENDPOINT_CHANGED, hostOf, isCertified, notForwarded, type Route } from "./route.ts";

/**
 * How long an endpoint of v0.3.0 has to list the members of etcd, and how long the list is used.
 */
const MEMBERS_MS = 3_000;

/** The methods that only control planes serve: they carry secrets, or speak for the cluster. */
const OF_CONTROL_PLANES =
  /^(Etcd.*|Bootstrap|Recover|Kubeconfig|GenerateClientConfiguration|HealthCheck|Lock)$/;

/** Whether every client sends this method only to control planes. */
export function isForControlPlanes({ name }: DescMethod): boolean {
  return OF_CONTROL_PLANES.test(name);
}

/** Whether a call lacked a control plane. Only for methods that never fail with this status. */
export function isUnproven(error: unknown): boolean {
  return failureOf("", error).status === "FailedPrecondition";
}

/**
 * Returns a route on which a call reaches only control planes. Without nodes, the first endpoint
 * that is a control plane answers.
 *
 * @param mayDial whether to connect to a node for which an endpoint of v0.3.0 cannot vouch. That
 * takes seconds if this computer cannot reach the node
 */
export async function routeToControlPlanes(
  balancer: Balancer,
  nodes: readonly string[],
  mayDial = true,
): Promise<Route> {
  const connection = await balancer.connection(({ isControlPlane }) => isControlPlane);
  if (!connection.isControlPlane) {
    if (nodes.length === 0) throw new RpcError("FailedPrecondition", NOT_A_CONTROL_PLANE.message);
    const isItself = (node: string) => hostOf(node) === connection.endpoint.host;
    const refused = nodes.map((node) =>
      isItself(node) ? refusal(node, NOT_A_CONTROL_PLANE.message) : notForwarded(node)
    );
    return { connection, refused };
  }
  if (nodes.length === 0) return { connection, peerFault: controlPlaneFault };
  if (!connection.peer?.checksPeers) {
    return await routeThroughOld(balancer, connection, nodes, mayDial);
  }
  return {
    connection,
    headers: { [CONTROL_PLANES_ONLY]: "true" },
    peerFault: ({ checksPeers }: Peer) => checksPeers ? undefined : ENDPOINT_CHANGED,
  };
}

/**
 * An endpoint of v0.3.0 forwards calls to any node. It can only vouch for itself and for the
 * members of its etcd, for whose addresses trustd signs no certificate.
 */
async function routeThroughOld(
  balancer: Balancer,
  endpoint: Connection,
  nodes: readonly string[],
  mayDial: boolean,
): Promise<Route> {
  const others = nodes.filter((node) => !isCertified(endpoint.peer, node));
  const members = others.length > 0 ? await etcdHosts(endpoint) : [];
  const unknown = others.filter((node) => !members.includes(hostOf(node)));
  const [node] = unknown;
  if (mayDial && node !== undefined && nodes.length === 1) {
    const direct = await balancer.direct(node).catch((error) => {
      if (!(error instanceof DialError)) throw error;
    });
    if (direct) return { connection: direct, peerFault: controlPlaneFault };
  }
  const reason = "Cannot use the node as a control plane: the endpoint runs v0.3.0 and does not " +
    "list it as a member of etcd; if it is a control plane, use it as the endpoint";
  const refused = unknown.map((one) => ({ ...refusal(one, reason), isUndecided: true }));
  return { connection: endpoint, refused, peerFault: controlPlaneFault };
}

function refusal(node: string, reason: string): NodeFailure {
  return { node, reason, status: "FailedPrecondition" };
}

/** The last list of each endpoint, so that the calls to all nodes of a cluster share one. */
const LISTS = new WeakMap<Connection, { untilMs: number; hosts: Promise<string[]> }>();

function etcdHosts(endpoint: Connection): Promise<string[]> {
  const known = LISTS.get(endpoint);
  if (known && performance.now() < known.untilMs) return known.hosts;
  const hosts = listEtcdHosts(endpoint);
  LISTS.set(endpoint, { untilMs: performance.now() + MEMBERS_MS, hosts });
  return hosts;
}

/** Returns the names and addresses of the etcd members, or none if the endpoint runs no etcd. */
async function listEtcdHosts({ channel }: Connection): Promise<string[]> {
  // Loaded here, because commands for the other services would start more slowly.
  const { MachineService } = await import("$proto/machine/machine_pb.ts");
  const { input, output, name, parent } = MachineService.method.etcdMemberList;
  const replies = call(channel, {
    path: `/${parent.typeName}/${name}`,
    headers: { ":scheme": "https", ":authority": channel.name },
    body: frameOf(toBinary(input, create(input, { queryLocal: true }))),
    timeoutMs: MEMBERS_MS,
    peerFault: controlPlaneFault,
  });
  const [reply] = await Array.fromAsync(replies).catch(() => []);
  const members = reply && fromBinary(output, reply).messages[0]?.details || [];
  return members.flatMap(({ hostname, peerUrls }) => [
    hostname,
    ...peerUrls.map((url) => hostOf(URL.parse(url)?.host ?? "")),
  ]).filter((host) => host !== "");
}
