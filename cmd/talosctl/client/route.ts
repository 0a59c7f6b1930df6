/**
 * Chooses the endpoint of a call. An endpoint sees everything that it forwards, so it has to prove
 * that it is a control plane. Workers and Talos nodes can't, and talosctl bypasses them.
 */
import { X509Certificate } from "node:crypto";
import { isIP } from "node:net";
import { Code } from "@connectrpc/connect";
import type { Peer, Status } from "$lib/grpc/mod.ts";
import type { Balancer, Connection } from "./balancer.ts";
import { type Endpoint, parseEndpoint } from "./endpoints.ts";
import type { NodeFailure } from "./errors.ts";
import type { Route } from "./send.ts";
import { talosVersionAt } from "./talos.ts";

/** The status of a call whose endpoint was replaced after its route was chosen. */
export const ENDPOINT_CHANGED: Status = {
  code: Code.Unavailable,
  message: "Cannot send the request: a different server is now responding at this endpoint",
};

/** Returns the route to these nodes, or without nodes to the endpoint itself. */
export async function routeTo(
  balancer: Balancer,
  nodes: readonly string[],
  signal: AbortSignal,
): Promise<Route> {
  if (nodes.length === 0) return { connection: await balancer.connection() };
  const connection = await balancer.connection((one) =>
    one.isControlPlane || nodes.every((node) => hostOf(node) === one.endpoint.host)
  );
  const mayReceive = (peer: Peer | undefined, node: string) =>
    peer?.isControlPlane || isEndpointItself(node, connection.endpoint, peer);
  const allowed = connection.isControlPlane ? nodes : await ownNames(connection, nodes, signal);
  return {
    connection,
    direct: nodes.filter((node) => !allowed.includes(node)),
    peerFault: (peer) =>
      allowed.every((node) => mayReceive(peer, node)) ? undefined : ENDPOINT_CHANGED,
  };
}

/** Returns the failure of a `direct` node that talosctl could not connect to. */
export function unreachableDirectly(node: string, error: Error): NodeFailure {
  const reason = `${error.message}; no available endpoint can forward the request, because ` +
    "workers and Talos nodes cannot be verified as control plane nodes; " +
    "set --endpoints to an address where you can reach this node directly";
  return { node, reason, status: "Unavailable", lacksRoute: true };
}

/**
 * Returns the nodes that an endpoint without the proof may be given in the `nodes` header, because
 * they are its own names. A Talos node gets none, since it would forward the call even to itself.
 */
export async function ownNames(
  connection: Connection,
  nodes: readonly string[],
  signal: AbortSignal,
): Promise<string[]> {
  const { endpoint, peer } = connection;
  const own = nodes.filter((node) => isEndpointItself(node, endpoint, peer));
  // `machine.certSANs` can make a Talos certificate look like ours, so check before using an alias.
  const hasAlias = own.some((node) => hostOf(node) !== endpoint.host);
  const mayBeTalos = hasAlias || own.length > 0 && !isEndpointItself("localhost", endpoint, peer);
  return mayBeTalos && await talosVersionAt(connection, signal) ? [] : own;
}

/** All of our nodes have these names in their certificates. Talos nodes don't by default. */
const LOOPBACK_NAMES = ["localhost", "127.0.0.1", "::1"];

/**
 * Returns whether the endpoint handles a call for `node` itself. Our workers can be addressed by
 * any name in their certificate, and refuse the call if the name belongs to another machine. A
 * Talos control plane would forward it.
 */
function isEndpointItself(node: string, endpoint: Endpoint, peer?: Peer): boolean {
  const host = hostOf(node);
  if (host === endpoint.host) return true;
  if (!peer?.certificate || host === "") return false;
  const certificate = new X509Certificate(peer.certificate);
  return [host, ...LOOPBACK_NAMES].every((name) => covers(certificate, name));
}

function covers(certificate: X509Certificate, host: string): boolean {
  const found = isIP(host) === 0
    ? certificate.checkHost(host.toLowerCase())
    : certificate.checkIP(host);
  return found !== undefined;
}

/** Returns a node without its port, or an empty text if it is not an address. */
export function hostOf(node: string): string {
  try {
    return parseEndpoint(node).host;
  } catch (error) {
    if (error instanceof TypeError) return "";
    throw error;
  }
}
