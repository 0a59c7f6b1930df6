import type { ProblemTable } from "./type.ts";

/** Problems of links, addresses, routes and names. */
export const NETWORK_PROBLEMS = {
  "network.gatewaySilent": {
    summary: "The gateway does not answer",
    remedy: "Check the gateway, the address and the VLAN in machine.network.interfaces",
    explains: [],
    graceMs: 5_000,
    failsTrial: true,
  },
} as const satisfies ProblemTable;
