/** Completes the commands in a remedy, so that they can be pasted and act on the right node. */
import type { NodeReport } from "./evidence.ts";
import { shellWord } from "./format.ts";

/** A quoted command, and the words that send it to another node than the one with the problem. */
const COMMAND = /"talosctl ([^"]*)"( on a control plane)?/g;
/** Commands that call no node, choose their nodes themselves, or already name one. */
const WITHOUT_NODE =
  /^(validate|gen|cluster|config |etcd (check-snapshot|recover)|rotate-ca|health)|(^| )(-n|--nodes) /;

/** Adds `flags` and `-n` to each command of talosctl in a remedy for the node of `report`. */
export function withTarget(
  remedy: string,
  report: NodeReport,
  cluster: readonly NodeReport[],
  flags: readonly string[],
): string {
  const controlPlane = cluster.find(({ answer }) => answer?.state?.machineType === "controlplane");
  return remedy.replace(COMMAND, (_, command: string, elsewhere: string | undefined) => {
    const chosen = WITHOUT_NODE.test(command) ? undefined : elsewhere ? controlPlane : report;
    const node = chosen?.target ?? chosen?.node;
    // Maintenance mode forwards no calls, so it has no endpoints.
    const own = command.includes("--insecure") ? [] : flags;
    const words = ["talosctl", ...own, ...node ? ["-n", node] : []].map(shellWord);
    return `"${words.join(" ")} ${command}"${node ? "" : elsewhere ?? ""}`;
  });
}
