/** Unified diffs of texts. The search for differences is limited, because it blocks PID 1. */
import { structuredPatch, type StructuredPatchHunk } from "diff";

/** Unchanged lines shown around each change. */
const CONTEXT = 3;
/**
 * Maximum number of added and removed lines to search for. The time grows with the square of it.
 */
const MAX_EDITS = 1_000;
/** Time limit for the search. Long texts with many equal lines can reach it with fewer edits. */
const SEARCH_MS = 1_000;

/**
 * Returns a unified diff without file names, or an empty string when the texts are equal. If they
 * differ in very many lines, shows everything from the first to the last difference as replaced.
 */
export function unifiedDiff(before: string, after: string): string {
  const a = linesOf(before);
  const b = linesOf(after);
  const options = { context: CONTEXT, maxEditLength: MAX_EDITS, timeout: SEARCH_MS };
  const patch = structuredPatch("", "", textOf(a), textOf(b), undefined, undefined, options);
  return (patch?.hunks ?? [replacement(a, b)]).map(formatHunk).join("");
}

/** Returns one hunk that replaces all lines between the common start and the common end. */
function replacement(a: readonly string[], b: readonly string[]): StructuredPatchHunk {
  const shorter = Math.min(a.length, b.length);
  let start = 0;
  while (start < shorter && a[start] === b[start]) start++;
  let end = 0;
  while (start + end < shorter && a.at(-1 - end) === b.at(-1 - end)) end++;
  const from = Math.max(0, start - CONTEXT);
  const omitted = from + Math.max(0, end - CONTEXT);
  const marked = (sign: string, lines: readonly string[]) => lines.map((line) => sign + line);
  return {
    oldStart: from + 1,
    oldLines: a.length - omitted,
    newStart: from + 1,
    newLines: b.length - omitted,
    lines: [
      ...marked(" ", a.slice(from, start)),
      ...marked("-", a.slice(start, a.length - end)),
      ...marked("+", b.slice(start, b.length - end)),
      ...marked(" ", a.slice(a.length - end, a.length - end + CONTEXT)),
    ],
  };
}

function formatHunk(hunk: StructuredPatchHunk): string {
  // An empty range has the number of the line before it.
  const range = (start: number, count: number) => `${count === 0 ? start - 1 : start},${count}`;
  const ranges = `-${range(hunk.oldStart, hunk.oldLines)} +${range(hunk.newStart, hunk.newLines)}`;
  return `@@ ${ranges} @@\n${textOf(hunk.lines)}`;
}

function linesOf(text: string): string[] {
  const lines = text.split("\n");
  if (lines.at(-1) === "") lines.pop();
  return lines;
}

function textOf(lines: readonly string[]): string {
  return lines.map((line) => `${line}\n`).join("");
}
