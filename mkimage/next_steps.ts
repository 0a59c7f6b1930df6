/** The commands that `up` suggests at its end. */
import { stringify } from "yaml";
import { formatIp, networkOf, parseCidr, parseIp } from "$lib/codec/mod.ts";
import { shellWord } from "$lib/text/mod.ts";
import type { LocalState } from "./local_cluster.ts";

export const GATEWAY_PATCH = "dist/gateway.yaml";
/** No host of a local cluster has this address of the network: the machines begin at 15. */
const UNUSED_HOST = 9;

/** Returns a patch that gives the first node a gateway that does not exist. */
export function gatewayPatch({ network, nodes }: LocalState): string {
  const { address, prefix } = networkOf(parseCidr(network.cidr));
  const gateway = parseIp(address);
  gateway[gateway.length - 1]! += UNUSED_HOST;
  const routes = [{ network: "0.0.0.0/0", gateway: formatIp(gateway) }];
  const value = [{ interface: "eth0", cidr: `${nodes[0]?.ip}/${prefix}`, routes }];
  // A part of a configuration would add the route beside one that works.
  const operations = [{ op: "add", path: "/machine/network/interfaces", value }];
  return `# No machine has the address of this gateway.\n${stringify(operations)}`;
}

/**
 * Returns the text that offers a harmful patch and `why`. The commands name the context, because
 * the current one can be that of a real cluster.
 *
 * @param talosctl the words that start talosctl
 */
export function demonstration({ talosconfig, nodes }: LocalState, talosctl: string): string {
  if (!talosconfig) return "";
  const start = `${talosctl} --context ${shellWord(talosconfig.context)}`;
  return `
Give the node a gateway that does not exist. It rolls that back within a minute, and says why:

  ${start} -n ${nodes[0]?.ip} patch machineconfig --patch @${GATEWAY_PATCH}
  ${start} why
`;
}
