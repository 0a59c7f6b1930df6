/** Describes a problem of a node with the tables of talosctl, because the node may lie. */
import { PROBLEM_TYPES, type ProblemCode, tableRemedy } from "$lib/problems/mod.ts";
import type { Problem } from "$proto/inspect/inspect_pb.ts";

interface OwnWords {
  readonly summary: string;
  readonly detail: string;
  readonly remedy: string;
  readonly advice: string | undefined;
}

/** Returns the summary and the remedy of the tables, and the node's `advice` if it has other. */
export function ownWords({ code, subject, summary, detail, remedy }: Problem): OwnWords {
  if (!Object.hasOwn(PROBLEM_TYPES, code)) {
    return {
      summary: "The node has a problem that this talosctl does not know",
      detail: `${summary}: ${detail}`,
      remedy: "use a talosctl of the release of the node",
      advice: remedy || undefined,
    };
  }
  const type = PROBLEM_TYPES[code as ProblemCode];
  const usual = ["", type.remedy.replaceAll("{subject}", () => subject)];
  return {
    summary: type.summary,
    detail,
    remedy: tableRemedy(code as ProblemCode, subject),
    advice: usual.includes(remedy) ? undefined : remedy,
  };
}
