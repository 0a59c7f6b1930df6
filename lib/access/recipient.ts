/** The headers with which a client says which machine may act on its request. */

/**
 * The name of the Kubernetes Node that a request is meant for. Any other machine refuses it. This
 * prevents accidents, but proves nothing, because a hostile worker can accept any name.
 */
export const EXPECTED_NODE_HEADER = "talos-expected-node";

/** If this header is set, a node refuses a request that has reached it through a virtual IP. */
export const NO_VIRTUAL_IP_HEADER = "talos-no-virtual-ip";

/** The IP address at which apid received a request with `NO_VIRTUAL_IP_HEADER`. */
export const LOCAL_ADDRESS_HEADER = "talos-local-address";

/**
 * Returns whether the machine whose Node is called `actual` is the `expected` one. The expected
 * name may omit the domain, because a node can get that from DHCP.
 */
export function isExpectedNode(actual: string, expected: string): boolean {
  return actual === expected || actual.split(".")[0] === expected;
}
