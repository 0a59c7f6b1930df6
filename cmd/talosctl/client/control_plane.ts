/**
 * Decides whether a node is a control plane. No other code of talosctl may take that from what a
 * node says, or from its Node in Kubernetes.
 *
 * The proof is the certificate of the connection on which a call travels (lib/grpc/peer.ts).
 * talosctl checks that of the endpoint, and the endpoint checks that of the node. Each call is
 * checked before it is sent, so a worker gains nothing if it takes over an address between calls.
 */
import type { DescMethod } from "@bufbuild/protobuf";
import {
  CONTROL_PLANES_ONLY,
  controlPlaneFault,
  NOT_A_CONTROL_PLANE,
  type Peer,
} from "$lib/grpc/mod.ts";
import type { Balancer } from "./balancer.ts";
import { failureOf, type NodeFailure, RpcError } from "./errors.ts";
import { ENDPOINT_CHANGED, ownNames } from "./route.ts";
import type { Route } from "./send.ts";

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
 * @throws {RpcError} if the endpoint would forward the call to any node
 */
export async function routeToControlPlanes(
  balancer: Balancer,
  nodes: readonly string[],
  signal: AbortSignal,
): Promise<Route> {
  const connection = await balancer.connection(({ isControlPlane }) => isControlPlane);
  if (!connection.isControlPlane) {
    if (nodes.length === 0) throw new RpcError("FailedPrecondition", NOT_A_CONTROL_PLANE.message);
    const own = await ownNames(connection, nodes, signal);
    return {
      connection,
      refused: own.map((node) => refusal(node, NOT_A_CONTROL_PLANE.message)),
      direct: nodes.filter((node) => !own.includes(node)),
      directFault: controlPlaneFault,
    };
  }
  if (nodes.length === 0) return { connection, peerFault: controlPlaneFault };
  return {
    connection,
    headers: { [CONTROL_PLANES_ONLY]: "true" },
    peerFault: ({ isControlPlane }: Peer) => isControlPlane ? undefined : ENDPOINT_CHANGED,
  };
}

function refusal(node: string, reason: string): NodeFailure {
  return { node, reason, status: "FailedPrecondition" };
}
