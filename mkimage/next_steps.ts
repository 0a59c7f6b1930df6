/** The commands that `up` suggests at its end. */
import { join } from "node:path";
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
 * Returns the flags that select the local cluster, quoted for a shell. They name the context,
 * because the current one may belong to a real cluster, and the file unless it is the default.
 */
export function selectingFlags(
  { folder, talosconfig, kubeconfig }: LocalState,
  env: Readonly<Record<string, string | undefined>>,
): { talosctl: string; kubectl: string } {
  const contextFlags = (name: string, place: LocalState["talosconfig"], directory: string) => {
    if (!place) return "";
    const isDefault = place.path === join(env.HOME ?? "", directory, "config") &&
      env[name.toUpperCase()] === undefined;
    const file = isDefault ? [] : [`--${name}`, place.path];
    return [...file, "--context", place.context].map(shellWord).join(" ");
  };
  return {
    talosctl: folder
      ? `--folder ${shellWord(folder)}`
      : contextFlags("talosconfig", talosconfig, ".talos"),
    kubectl: contextFlags("kubeconfig", kubeconfig, ".kube"),
  };
}

/**
 * Returns the text that offers a harmful patch and `why`.
 *
 * @param start the words that start talosctl and select the cluster
 */
export function demonstration({ talosconfig, nodes }: LocalState, start: string): string {
  if (!talosconfig) return "";
  return `
Give the node a gateway that does not exist. It rolls that back within a minute, and says why:

  ${start} -n ${nodes[0]?.ip} patch machineconfig --patch @${GATEWAY_PATCH}
  ${start} why
`;
}
