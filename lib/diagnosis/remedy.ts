/**
 * Decides what `why` prints under "To do". All of it comes from the tables in lib/problems: a node
 * only chooses a row and gives its arguments.
 */
import {
  type Advice,
  advice,
  ADVICE_TYPES,
  advicePhrase,
  adviceText,
  phraseText,
  problemType,
  type Targets,
  wordingParts,
} from "$lib/problems/mod.ts";
import type { Change } from "$proto/inspect/inspect_pb.ts";
import type { NodeReport, Observed } from "./evidence.ts";

/**
 * Returns the text under "To do". Its commands act on the right node when they are pasted.
 *
 * @param changes those that were kept shortly before the problem, and can cause it
 * @param flags select the cluster, such as `--context`
 */
export function remedyText(
  problem: Observed,
  changes: readonly Change[],
  cluster: readonly NodeReport[],
  flags: readonly string[],
): string {
  const { report } = problem;
  const controlPlane = cluster.find(({ answer }) => answer?.state?.machineType === "controlplane");
  const targets: Targets = {
    node: report.target ?? report.node,
    controlPlane: controlPlane?.target ?? controlPlane?.node,
    flags,
  };
  const phrases = problem.advice ? [advicePhrase(problem.advice)] : problem.remedy;
  const remedy = phrases.map((phrase) => phraseText(phrase, targets)).join("; ");
  const undo = undoAdvice(changes);
  if (isRepairedInConfig(problem)) {
    // A return past the last change would also undo the later ones, which may have been repairs.
    const repair = undo?.name === "config.undo" ? undo : advice("config.edit");
    return `${remedy}; ${adviceText(repair, targets)}`;
  }
  if (!undo) return remedy;
  return `${adviceText(undo, targets)}; if that change is not the cause: ${remedy}`;
}

/** Returns how to undo a change of the configuration, or undefined if `changes` has none. */
export function undoAdvice(changes: readonly Change[]): Advice | undefined {
  // Only the configuration that runs has the number of its predecessor.
  const running = changes.find(({ previous }) => previous > 0);
  if (running) return advice("config.undo", { number: running.previous });
  // A boot, an upgrade and the first configuration have no fields.
  const hasEarlier = changes.some(({ fields }) => fields.length > 0);
  return hasEarlier ? advice("config.undoEarlier") : undefined;
}

/** Whether a change of the node's configuration is the usual repair of a problem. */
function isRepairedInConfig({ code, report, advice: given }: Observed): boolean {
  // A node without a type waits for its first configuration.
  if (!report.answer?.state?.machineType || !problemType(code).isConfigurable) return false;
  // With a command of kubectl, the node has found the cause in Kubernetes instead.
  const parts = given ? wordingParts(ADVICE_TYPES[given.name].text) : [];
  return !parts.some((part) => typeof part !== "string" && part.program === "kubectl");
}

/** Returns the words of a node, marked as such. */
export function quotation({ node }: Pick<NodeReport, "node">, text: string): string {
  return `${node || "the node"} says: ${text}`;
}
