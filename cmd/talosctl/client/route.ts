/** Chooses the endpoint of a call. An endpoint sees all that it forwards, so no worker forwards. */
import { X509Certificate } from "node:crypto";
import { isIP } from "node:net";
import { Code } from "@connectrpc/connect";
import type { Peer, Status } from "$lib/grpc/mod.ts";
import type { Balancer, Connection } from "./balancer.ts";
import { parseEndpoint } from "./endpoints.ts";
import type { NodeFailure } from "./errors.ts";

/** How one call reaches its nodes. */
export interface Route {
  readonly connection: Connection;
  /** The nodes that may not get the call. */
  readonly refused?: readonly NodeFailure[];
  readonly headers?: Readonly<Record<string, string>>;
  /** Checks the endpoint just before the call is sent, because the connection can be a new one. */
  readonly peerFault?: (peer: Peer) => Status | undefined;
}

/** The status of a call whose endpoint was replaced after its route was chosen. */
export const ENDPOINT_CHANGED: Status = {
  code: Code.Unavailable,
  message: "Cannot send the call: another server now answers at the endpoint",
};

/** Returns the route to these nodes, or without nodes to the endpoint itself. */
export async function routeTo(balancer: Balancer, nodes: readonly string[]): Promise<Route> {
  if (nodes.length === 0) return { connection: await balancer.connection() };
  const connection = await balancer.connection((one) =>
    one.isControlPlane || nodes.every((node) => hostOf(node) === one.endpoint.host)
  );
  const mayReceive = (peer: Peer | undefined, node: string) =>
    peer?.isControlPlane || hostOf(node) === connection.endpoint.host || isCertified(peer, node);
  const allowed = nodes.filter((node) => mayReceive(connection.peer, node));
  return {
    connection,
    refused: nodes.filter((node) => !allowed.includes(node)).map(notForwarded),
    peerFault: (peer) =>
      allowed.every((node) => mayReceive(peer, node)) ? undefined : ENDPOINT_CHANGED,
  };
}

/** Returns the failure of a node that only a worker could have forwarded the call to. */
export function notForwarded(node: string): NodeFailure {
  const reason = `Cannot call "${node}": the endpoint is a worker, which forwards no calls; ` +
    "use a control plane node as endpoint";
  return { node, reason, status: "FailedPrecondition" };
}

/** Whether the certificate of a server is valid for the name or address `node`. */
function isCertified(peer: Peer | undefined, node: string): boolean {
  const host = hostOf(node);
  if (!peer?.certificate || host === "") return false;
  const certificate = new X509Certificate(peer.certificate);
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
