/** Wraps messages to the width of a terminal, without breaking what a user might paste. */
import { DIFF_HUNK, QUOTED_COMMAND } from "./commands.ts";

/** In a narrower terminal, wrapping would leave only a word or two on each line. */
const MIN_COLUMNS = 40;
/** Longer lines are data rather than sentences, and would be slow to split. */
const MAX_LENGTH = 4_000;
/** Deeper than our lists and commands, so that wrapped text from a node can't pass for one. */
const HANGING_INDENT = "    ";

/** A command without quotes extends to the end of its line. */
const BARE_COMMAND = /(?:(?<=^\s*|: )(?:sudo |dist\/)*(?:talosctl|kubectl|deno task) .*)/;
const QUOTATION = /"[^"]*"/;
/** A word, or something that has to stay on one line, with the spaces before it. */
const UNIT = new RegExp(
  String.raw`\s*(?:${BARE_COMMAND.source}|(?:${QUOTED_COMMAND.source}|${QUOTATION.source}|\S)+)`,
  "g",
);

/** @param columns undefined for a file or a pipe, which gets the text unchanged */
export function wrapped(text: string, columns: number | undefined): string {
  if (columns === undefined || columns < MIN_COLUMNS || DIFF_HUNK.test(text)) return text;
  return text.split("\n").flatMap((line) => wrapLine(line, columns)).join("\n");
}

function wrapLine(line: string, columns: number): string[] {
  if (line.length <= columns || line.length > MAX_LENGTH) return [line];
  const [margin = ""] = /^\s*(> )?/.exec(line) ?? [];
  // The first two stay together, so that a line of YAML keeps its value.
  const [first = "", second = "", ...units] = line.match(UNIT) ?? [];
  const lines = [first + second];
  for (const unit of units) {
    const longer = lines.at(-1) + unit;
    if (longer.length <= columns) lines[lines.length - 1] = longer;
    else lines.push(margin + HANGING_INDENT + unit.trimStart());
  }
  return lines;
}
