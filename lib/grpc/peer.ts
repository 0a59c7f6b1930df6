/**
 * What the certificate of a server proves about its role.
 *
 * A control plane signs its own certificate with the key of the machine CA. A worker gets one from
 * trustd, which signs neither an organization nor the usage for clients. The TLS handshake shows
 * that the server has the key of its certificate, so a worker cannot relay this proof either.
 */
import type { TLSSocket } from "node:tls";
import { Code } from "@connectrpc/connect";
import type { Http2Session } from "$lib/http2/mod.ts";
import { isForClients, organizationsOf } from "./certificate.ts";
import type { Status } from "./status.ts";

/** With this header, an endpoint forwards a call only to those `nodes` that are control planes. */
export const CONTROL_PLANES_ONLY = "control-planes-only";

/** The role that makes other nodes accept the roles that a control plane forwards. */
const IMPERSONATOR = "os:impersonator";
/**
 * Tells clients that the endpoint honors `CONTROL_PLANES_ONLY`, which Talos ignores. It is in the
 * certificate because a client has to know this before it sends a call on the connection.
 */
const CHECKS_PEERS = "talos:checks-peers";

/** The organizations in the API certificate of a control plane. */
export const CONTROL_PLANE_ORGANIZATIONS: readonly string[] = [IMPERSONATOR, CHECKS_PEERS];

/** The status of a call that was not sent, because it is only for control planes. */
export const NOT_A_CONTROL_PLANE: Status = {
  code: Code.FailedPrecondition,
  message: "Cannot use this node as a control plane node: it has a worker's certificate",
};

/** The server of a connection. It means something only if TLS has verified the certificate. */
export interface Peer {
  /** In DER. Undefined without TLS. */
  readonly certificate: Uint8Array | undefined;
  readonly isControlPlane: boolean;
}

const PEERS = new WeakMap<Http2Session, Peer>();

/** Returns the server at the other end of a session. */
export function sessionPeer(session: Http2Session): Peer {
  const peer = PEERS.get(session) ?? socketPeer(session.socket as Partial<TLSSocket>);
  PEERS.set(session, peer);
  return peer;
}

export function socketPeer(socket: Partial<TLSSocket>): Peer {
  const certificate = socket.getPeerCertificate?.(false)?.raw;
  const organizations = certificate && isForClients(certificate)
    ? organizationsOf(certificate)
    : [];
  const isControlPlane = CONTROL_PLANE_ORGANIZATIONS.every((name) => organizations.includes(name));
  return { certificate, isControlPlane };
}

/** A `peerFault` for calls that only a control plane may receive. */
export function controlPlaneFault({ isControlPlane }: Peer): Status | undefined {
  return isControlPlane ? undefined : NOT_A_CONTROL_PLANE;
}
