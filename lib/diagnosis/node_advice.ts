/** Decides whether talosctl accepts the advice that a node has sent. A worker may lie. */
import {
  type Advice,
  ADVICE_TYPES,
  isOwnKind,
  isProblemCode,
  readAdvice,
} from "$lib/problems/mod.ts";
import type { Problem } from "$proto/inspect/inspect_pb.ts";
import { isOwnNodeName, type Sender } from "./node_identity.ts";

/** Returns what talosctl uses of the remedy that a node has sent with a problem. */
export function acceptedAdvice(
  problem: Problem,
  report: Sender,
  cluster: readonly Sender[],
): { readonly advice?: Advice; readonly hint?: string } {
  const known = readAdvice(problem.advice);
  if (known) {
    const advice = allowedAdvice(known, report, cluster);
    return advice ? { advice } : {};
  }
  // The node's own text can contain any command, so it is quoted only if we have no remedy.
  const lacksRow = problem.advice !== undefined || !isProblemCode(problem.code);
  return lacksRow && problem.remedy !== "" ? { hint: problem.remedy } : {};
}

/** Returns the advice as far as this node may give it. A worker may name only what is its own. */
function allowedAdvice(
  given: Advice,
  report: Sender,
  cluster: readonly Sender[],
): Advice | undefined {
  const { givenBy, args: kinds = {} } = ADVICE_TYPES[given.name];
  if (givenBy === "talosctl") return undefined;
  if (report.isProven) return given;
  if (givenBy !== "anyNode") return undefined;
  const own = Object.entries(given.args).filter(([key]) => isOwnKind(kinds[key]));
  const namesOtherNode = own.some(([key, value]) =>
    kinds[key] === "ownNode" && !isOwnNodeName(value, report, cluster)
  );
  return namesOtherNode ? undefined : { name: given.name, args: Object.fromEntries(own) };
}
