/** Decides whether talosctl accepts the advice that a node has sent. A worker may lie. */
import { type Advice, ADVICE_TYPES, isProblemCode, readAdvice } from "$lib/problems/mod.ts";
import type { NodeProblems, Problem } from "$proto/inspect/inspect_pb.ts";

/** The fields of a `NodeReport` that tell who has answered. */
interface Sender {
  readonly node: string;
  readonly answer?: NodeProblems;
  readonly isProven?: boolean;
}

/** Returns what talosctl uses of the remedy that a node has sent with a problem. */
export function acceptedAdvice(
  problem: Problem,
  report: Sender,
  cluster: readonly Sender[],
): { readonly advice?: Advice; readonly hint?: string } {
  const known = readAdvice(problem.advice);
  if (known) return mayGive(known, report, cluster) ? { advice: known } : {};
  // The node's own text can contain any command, so it is quoted only if we have no remedy.
  const lacksRow = problem.advice !== undefined || !isProblemCode(problem.code);
  return lacksRow && problem.remedy !== "" ? { hint: problem.remedy } : {};
}

function mayGive(given: Advice, report: Sender, cluster: readonly Sender[]): boolean {
  const { givenBy, args: kinds = {} } = ADVICE_TYPES[given.name];
  if (givenBy === "talosctl") return false;
  if (report.isProven) return true;
  const namesOtherNode = Object.entries(given.args).some(([key, value]) =>
    kinds[key] === "ownNode" && isNameOfOther(value, report, cluster)
  );
  return givenBy === "anyNode" && !namesOtherNode;
}

/** Whether a name in Kubernetes belongs to another machine than the one of `report`. */
function isNameOfOther(name: string, report: Sender, cluster: readonly Sender[]): boolean {
  const members = cluster.find(({ answer }) => answer?.members?.complete)?.answer?.members;
  const listed = members?.nodes.find((one) => one.name === name);
  if (listed?.address === report.node) return false;
  if (listed && (listed.ready || members?.controlPlanes.includes(listed.address))) return true;
  const others = cluster.filter(({ node }) => node !== report.node);
  return others.some(({ answer }) => isSameHost(answer?.hostname ?? "", name));
}

/** Compares two host names, of which only one may have a domain. */
export function isSameHost(first: string, second: string): boolean {
  const shortName = (name: string) => name.toLowerCase().split(".")[0];
  return shortName(first) === shortName(second);
}
