/** Refuses the requests that were meant for another machine. */
import { Code, ConnectError } from "@connectrpc/connect";
import { EXPECTED_NODE_HEADER, isExpectedNode, LOCAL_ADDRESS_HEADER } from "$lib/access/mod.ts";
import { canonicalIp } from "$lib/codec/mod.ts";
import type { Routes } from "$lib/grpc/mod.ts";
import { wrapHandlers } from "./handlers.ts";

/** Who this machine is right now. */
export interface Recipient {
  /** Its name in Kubernetes. */
  readonly nodeName: string;
  /** Its own addresses, the main one first. */
  readonly addresses: readonly string[];
  readonly virtualIps: readonly string[];
}

/** Returns why this machine must not act on a request with these headers, or undefined. */
export function recipientFault(
  headers: Headers,
  { nodeName, addresses, virtualIps }: Recipient,
): string | undefined {
  const localAddress = headers.get(LOCAL_ADDRESS_HEADER);
  const virtualIp = virtualIps.map(canonicalIp).find((ip) => ip === localAddress);
  if (virtualIp !== undefined) {
    return `Cannot change a node through the virtual IP ${virtualIp}, which can move to another ` +
      `node at any time; it is now on ${nodeName}, which you can select with ` +
      `--nodes ${addresses[0] ?? nodeName}`;
  }
  const expected = headers.get(EXPECTED_NODE_HEADER);
  if (expected === null || isExpectedNode(nodeName, expected)) return undefined;
  return `Cannot accept the request: it is meant for node ${expected}, but this machine is ` +
    `${nodeName}; check which address ${expected} has now`;
}

/**
 * Returns `routes` with handlers that first check whom a request is for.
 *
 * @param recipient returns undefined while the machine has no configuration, and thus no name
 */
export function recipientRoutes(routes: Routes, recipient: () => Recipient | undefined): Routes {
  return wrapHandlers(routes, (handler) => (request, context) => {
    const headers = context.requestHeader;
    const isAddressed = headers.has(EXPECTED_NODE_HEADER) || headers.has(LOCAL_ADDRESS_HEADER);
    const own = isAddressed ? recipient() : undefined;
    const fault = own && recipientFault(headers, own);
    // Clients take FailedPrecondition to mean that the node is a worker, or is still starting.
    if (fault !== undefined) throw new ConnectError(fault, Code.Aborted);
    return handler(request, context);
  });
}
