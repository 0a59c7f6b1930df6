/** Whether containers can enforce NetworkPolicies, which depends on the host's kernel. */
import { join } from "node:path";
import { withNetworkPolicies } from "$lib/config/mod.ts";
import { run } from "./host_tools.ts";
import { UNPACKED } from "./root_filesystem.ts";

/** kube-network-policies gets the first packet of each connection through such a rule. */
const QUEUE_RULE = "table inet test { chain unused { queue num 1; }; }";

/**
 * Returns why the nodes of the cluster in `directory` cannot enforce policies, or undefined. It
 * tries a rule with the image's nft in a new network namespace, which also loads the module. Call
 * it before a node starts: the host's root runs a file that the nodes' root owns.
 */
export async function policyFault(directory: string): Promise<string | undefined> {
  const root = `--root=${join(directory, UNPACKED.root)}`;
  try {
    await run("unshare", "--net", root, "/usr/sbin/nft", "--check", QUEUE_RULE);
    return undefined;
  } catch {
    return "the host's kernel does not support nft_queue";
  }
}

/** Returns the warning for a cluster that would enforce policies without `fault`. */
export function policyWarning(
  fault: string | undefined,
  configs: readonly string[],
): string | undefined {
  if (!fault || configs.every((text) => withNetworkPolicies(text) === text)) return undefined;
  return `warning: this cluster will not enforce NetworkPolicies, because ${fault}; ` +
    "to test policies, create it with --provisioner qemu";
}
