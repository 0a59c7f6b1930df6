/** Chooses what to quote from the messages of Kubernetes and the output of a container. */
import { printable } from "$lib/text/mod.ts";

/** How many of a log's last lines are read. A stack trace can have more than 1,000 frames. */
export const LOG_LINES = 1_200;
const MAX_EXCERPT_LINES = 5;
const LOOP_LINES = 10;
const REPEATED_ERRORS = 3;

/** The second pattern is the severity in klog's format. */
const ERROR_LINE =
  /error|exception|fail|fatal|panic|denied|refused|forbidden|cannot|unable|^[EF]\d{4} /i;
/** The parts of a stack trace. Runtimes indent the frames, source excerpts and dumped objects. */
const TRACE_LINES = [
  /^(\s|\W*$)/,
  /^[\w./()*[\]-]+\([^()]*\)$|^created by |^goroutine \d/,
  /^(Traceback \(|stack backtrace:|note: .*RUST_BACKTRACE|Node\.js v\d)/,
];
// deno-lint-ignore no-control-regex
const COLORS = /\x1b\[[\d;]*m/g;
/** Nested exceptions are indented like frames. */
const EXCEPTION_LINE = /^[\s|]*[\w.$]*(Error|Exception): /;

function isTraceLine(line: string): boolean {
  return !EXCEPTION_LINE.test(line) && TRACE_LINES.some((pattern) => pattern.test(line));
}

function isErrorLine(line: string): boolean {
  return ERROR_LINE.test(line);
}

/** Returns a line without its timestamps, counters and IDs. */
function patternOf(line: string): string {
  return line.replace(/\w+/g, (word) => /\d/.test(word) ? "0" : word);
}

/** Returns the last lines of a log. They are cut, but keep their indentation. */
export function logLines(text: string): string[] {
  return text.trimEnd().split(/\r?\n/).slice(-LOG_LINES)
    .map((line) => line.slice(0, 4 * MAX_QUOTE_LENGTH).replace(COLORS, ""));
}

/**
 * Returns up to five distinct lines of a log, in their order: its last errors and its last line,
 * or just its last lines if none looks like an error. Stack frames are left out.
 */
export function excerptOf(log: readonly string[]): string[] {
  const messages = log.filter((line) => !isTraceLine(line));
  // Some programs indent everything.
  const lines = (messages.length > 0 ? messages : log).map(quotable).filter(Boolean);
  const continuesError = (previous = "") => previous.endsWith(":") && isErrorLine(previous);
  const hasError = lines.some(isErrorLine);
  const picked = lines.filter((line, at) =>
    !hasError || isErrorLine(line) || continuesError(lines[at - 1]) || at === lines.length - 1
  );
  const patterns = picked.map(patternOf);
  const distinct = picked.filter((_, at) => patterns.lastIndexOf(patterns[at] ?? "") === at);
  return distinct.slice(-MAX_EXCERPT_LINES);
}

/** Returns whether the last lines of a log are those of a loop that makes no progress. */
export function repeatsItself(log: readonly string[]): boolean {
  return log.length >= LOOP_LINES && new Set(log.slice(-LOOP_LINES)).size <= LOOP_LINES / 3;
}

/** Returns whether the same error keeps appearing among the last lines of a log. */
export function repeatsError(log: readonly string[]): boolean {
  const alike = Map.groupBy(log.slice(-LOOP_LINES).filter(isErrorLine), patternOf);
  return alike.values().some(({ length }) => length >= REPEATED_ERRORS);
}

/** Reduces an excerpt to one line, for messages that have no room for more. */
export function excerptLine(excerpt: readonly string[]): string {
  return excerpt.findLast(isErrorLine) ?? quotable(excerpt.join("; "));
}

/** Quotes a termination message. It can be a log, in which the shutdown follows the error. */
export function quoteMessage(message = ""): string {
  return excerptLine(excerptOf(logLines(message)));
}

const MAX_QUOTE_LENGTH = 400;

/** Makes one short line without control characters from a text that users or their pods wrote. */
export function quotable(text: string): string {
  const line = printable(text.slice(0, 4 * MAX_QUOTE_LENGTH).replace(/\s+/g, " ").trim());
  if (line.length <= MAX_QUOTE_LENGTH) return line;
  // Wrapped errors have their cause at the end.
  return `${line.slice(0, MAX_QUOTE_LENGTH / 2)} … ${line.slice(-MAX_QUOTE_LENGTH / 2)}`;
}
