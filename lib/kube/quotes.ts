/** Chooses what to quote from the messages of Kubernetes and the output of a container. */
import { printable } from "$lib/text/mod.ts";

/** Only so many of the last lines count. */
export const LOG_LINES = 10;
const ERROR_LINE = /error|fail|fatal|panic|denied|forbidden|cannot|unable|warn/i;

/** Returns whether the last lines of a log are those of a loop that makes no progress. */
export function repeatsItself(lines: readonly string[]): boolean {
  return lines.length >= LOG_LINES && new Set(lines).size <= LOG_LINES / 3;
}

/** Returns the last error in a log, or else the lines that it repeats, or else its last line. */
export function quoteOutput(lines: readonly string[]): string {
  const plain = repeatsItself(lines) ? [...new Set(lines)].join("; ") : lines.at(-1);
  return lines.findLast((line) => ERROR_LINE.test(line)) ?? plain ?? "";
}

/** Quotes a termination message. It can be a log, in which the shutdown follows the error. */
export function quoteMessage(message = ""): string {
  return quoteOutput(message.trimEnd().split("\n").slice(-LOG_LINES));
}

const MAX_QUOTE_LENGTH = 400;

/** Makes one short line without control characters from a text that users or their pods wrote. */
export function quotable(text: string): string {
  const line = printable(text.slice(0, 4 * MAX_QUOTE_LENGTH).replace(/\s+/g, " ").trim());
  if (line.length <= MAX_QUOTE_LENGTH) return line;
  // Wrapped errors have their cause at the end.
  return `${line.slice(0, MAX_QUOTE_LENGTH / 2)} … ${line.slice(-MAX_QUOTE_LENGTH / 2)}`;
}
