/**
 * Decides what advice `why` prints. Commands come from the tables in lib/problems, and are
 * completed so that they act on the right node. Other text of a node is quoted as that node's.
 */
import {
  isWorkerCommand,
  OMITTED,
  PROBLEM_TYPES,
  type ProblemCode,
  replaceCommands,
} from "$lib/problems/mod.ts";
import { shellWord } from "$lib/text/mod.ts";
import type { Change } from "$proto/inspect/inspect_pb.ts";
import type { NodeReport, Observed } from "./evidence.ts";

/** A quoted command, and the words that send it to another node than the one with the problem. */
const COMMAND = /"talosctl ([^"]*)"( on a control plane)?/g;
/** Commands that call no node, choose their nodes themselves, or already name one. */
const WITHOUT_NODE =
  /^(validate|gen|cluster|config |etcd (check-snapshot|recover)|rotate-ca|health)|(^| )(-n|--nodes) /;

/** Adds `flags` and `-n` to each command of talosctl in one of our own remedies. */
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

/**
 * Completes the known commands in a text of a node, for that node only. A worker's other commands
 * are removed: pasted without `-n`, they would act on a control plane.
 */
export function withCheckedCommands(
  text: string,
  report: NodeReport,
  cluster: readonly NodeReport[],
  flags: readonly string[],
): string {
  const isOwnNode = (name: string) => !isNameOfOther(name, report, cluster);
  // This command only reads. It gets no `-n`, because it is not meant for the node itself.
  const isElsewhere = (found: string) =>
    found === '"talosctl logs machined"' && text.includes(`${found} on a control plane`);
  return replaceCommands(text, (command, found) => {
    if (isElsewhere(found)) return found;
    const isKnown = command !== undefined && isWorkerCommand(command, isOwnNode);
    if (isKnown) return withTarget(`"${command}"`, report, cluster, flags);
    if (!report.isProven) return OMITTED;
    // A control plane has all keys of the cluster, and may be newer than this program.
    return isPlain(command) ? withTarget(`"${command}"`, report, cluster, flags) : found;
  });
}

/** Whether a command has only words and flags. */
function isPlain(command: string | undefined): boolean {
  return command !== undefined && /^[\w .:,/@=+-]+$/.test(command);
}

/**
 * Returns the end of the remedy for a problem that a value of the configuration can cause: the
 * command that reverts the change before it, or else the one that edits the configuration.
 *
 * @param changes those that were kept shortly before the problem, and can cause it
 */
export function configCommand(
  { code, report, advice = "" }: Observed,
  changes: readonly Change[],
): string {
  // A node without a type waits for its first configuration.
  const isConfigured = Boolean(report.answer?.state?.machineType);
  if (!isConfigured || !PROBLEM_TYPES[code as ProblemCode]?.isConfigurable) return "";
  // The node has found the cause in Kubernetes instead.
  if (/"kubectl [^"]*"$/.test(advice)) return "";
  const previous = changes.find((change) => change.previous > 0)?.previous;
  return previous === undefined
    ? '; to change the configuration, run "talosctl edit machineconfig"'
    : `; to undo the last change, run "talosctl config-history restore ${previous}"`;
}

/** Returns the words of a node, marked as such. */
export function quotation({ node }: Pick<NodeReport, "node">, text: string): string {
  return `${node} says: ${text}`;
}

/** Whether a name in Kubernetes belongs to another machine than the one of `report`. */
function isNameOfOther(name: string, report: NodeReport, cluster: readonly NodeReport[]): boolean {
  const members = cluster.find(({ answer }) => answer?.members?.complete)?.answer?.members;
  const listed = members?.nodes.find((one) => one.name === name);
  if (listed?.address === report.node) return false;
  if (listed && (listed.ready || members?.controlPlanes.includes(listed.address))) return true;
  const shortName = (text = "") => text.toLowerCase().split(".")[0];
  const isNamed = ({ answer }: NodeReport) => shortName(answer?.hostname) === shortName(name);
  return cluster.some((one) => one.node !== report.node && isNamed(one));
}
