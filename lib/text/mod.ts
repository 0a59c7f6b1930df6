/**
 * Error messages, logs, spelling suggestions, durations, base64, and text that is safe to show in a
 * terminal.
 *
 * @module
 */
export {
  hideSecrets,
  isNamedSecret,
  maskSecrets,
  PRIVATE_KEY,
  REDACTED,
  secretsIn,
} from "./secrets.ts";

/** Returns the message of an `Error`, or any other thrown value as a string. */
export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

/** Encodes the UTF-8 bytes of a text in base64. */
export function base64(text: string): string {
  return new TextEncoder().encode(text).toBase64();
}

/** Control characters, and those that change the direction of text. */
const CONTROLS = /[\p{Cc}\u202a-\u202e\u2066-\u2069]/gu;
/** Matches control characters other than tabs and line ends. */
const CONTROLS_IN_LINES = /(?![\t\n]|\r\n)[\p{Cc}\u202a-\u202e\u2066-\u2069]/gu;

/** Replaces all control characters. A terminal would act on them. */
export function printable(text: string): string {
  return text.replace(CONTROLS, "\ufffd");
}

/**
 * Marks text that a pod, a tenant or a worker has written, so that nobody takes it for ours. Double
 * quotes cannot do that, because such messages are full of them. The text cannot end its quotation,
 * and its lines are joined into one.
 */
export function quoted(text: string): string {
  const line = text.replace(/\r?\n\t*/g, " ");
  return `“${printable(line).replace(/[“”]/g, '"')}”`;
}

/** Returns the first line of a message up to its first quotation, to refer to it briefly. */
export function withoutQuotation(message: string): string {
  return message.split(/\n|:? ?“/, 1)[0] ?? "";
}

/** Replaces control characters other than tabs and line ends. */
export function printableLines(text: string): string {
  return text.replace(CONTROLS_IN_LINES, "\ufffd");
}

/** Returns the first `max` items, followed by one such as `3 more` if it leaves any out. */
export function limitItems(items: readonly string[], max: number): string[] {
  if (items.length <= max) return [...items];
  return [...items.slice(0, max), `${items.length - max} more`];
}

/** Joins the first `max` items for a sentence, such as `a, b and 3 more`. */
export function limitedList(items: readonly string[], max: number): string {
  const shown = items.slice(0, max).join(", ");
  return items.length <= max ? shown : `${shown} and ${items.length - max} more`;
}

/** Returns the Levenshtein distance of two words, ignoring case. */
export function editDistance(a: string, b: string): number {
  const left = a.toLowerCase();
  const right = b.toLowerCase();
  let row = Array.from({ length: right.length + 1 }, (_, column) => column);
  for (let i = 1; i <= left.length; i++) {
    const next = [i];
    for (let j = 1; j <= right.length; j++) {
      const replace = (row[j - 1] ?? 0) + (left[i - 1] === right[j - 1] ? 0 : 1);
      next.push(Math.min(replace, (row[j] ?? 0) + 1, (next[j - 1] ?? 0) + 1));
    }
    row = next;
  }
  return row[right.length] ?? 0;
}

/** Milliseconds per unit of a Go duration. */
const UNIT_MS: Readonly<Record<string, number>> = {
  ns: 1e-6,
  us: 1e-3,
  "µs": 1e-3,
  "μs": 1e-3,
  ms: 1,
  s: 1_000,
  m: 60_000,
  h: 3_600_000,
};

/**
 * Parses a Go duration such as `1h30m` or `-1.5s` to milliseconds. Returns undefined when it is
 * invalid.
 */
export function parseDuration(text: string): number | undefined {
  const [, sign, rest = ""] = /^([-+]?)(.*)$/s.exec(text) ?? [];
  if (rest === "0") return 0;
  if (!/^(?:(?:\d+\.?\d*|\.\d+)(?:ns|us|µs|μs|ms|s|m|h))+$/.test(rest)) return undefined;
  let ms = 0;
  for (const [, number, unit] of rest.matchAll(/(\d+\.?\d*|\.\d+)(ns|us|µs|μs|ms|s|m|h)/g)) {
    ms += Number(number) * (UNIT_MS[unit ?? ""] ?? 0);
  }
  // Go stores nanoseconds in 63 bits, about 292 years.
  if (ms > 9_223_372_036_854) return undefined;
  return sign === "-" && ms !== 0 ? -ms : ms;
}

/** Formats milliseconds like Go: `1h0m0s`, `1.5s`, `250ms`. */
export function formatDuration(ms: number): string {
  if (ms === 0) return "0s";
  const sign = ms < 0 ? "-" : "";
  const size = Math.abs(ms);
  if (size < 1e-3) return `${sign}${decimal(size * 1e6)}ns`;
  if (size < 1) return `${sign}${decimal(size * 1e3)}µs`;
  if (size < 1_000) return `${sign}${decimal(size)}ms`;
  const hours = Math.floor(size / 3_600_000);
  const minutes = Math.floor((size % 3_600_000) / 60_000);
  const seconds = `${decimal((size % 60_000) / 1_000)}s`;
  if (hours > 0) return `${sign}${hours}h${minutes}m${seconds}`;
  return minutes > 0 ? `${sign}${minutes}m${seconds}` : `${sign}${seconds}`;
}

/** Formats a number without the error of binary fractions. */
function decimal(value: number): string {
  return String(Number(value.toFixed(6)));
}

/**
 * Returns a function that logs a line only if it differs from the previous one. For errors of work
 * that is repeated until it succeeds. An empty line is not logged: after it, the same error is
 * logged again.
 */
export function logChanges(log: (line: string) => void): (line: string) => void {
  let previous = "";
  return (line) => {
    if (line !== "" && line !== previous) log(line);
    previous = line;
  };
}

/** Number of lines that limitedLog() passes on each minute. */
const LINES_PER_MINUTE = 500;

/**
 * Returns a function that passes on a limited number of lines each minute, and then how many it
 * omitted. For lines that unknown clients cause, since these could displace all others.
 */
export function limitedLog(
  log: (line: string) => void,
  nowMs: () => number = () => performance.now(),
): (line: string) => void {
  let since = -Infinity;
  let lines = 0;
  return (line) => {
    const now = nowMs();
    if (now - since >= 60_000) {
      const omitted = lines - LINES_PER_MINUTE;
      if (omitted > 0) log(`${omitted} similar lines were omitted`);
      [since, lines] = [now, 0];
    }
    if (++lines <= LINES_PER_MINUTE) log(line);
  };
}

/** Advice that precedes any advice to erase `/var` of a node that has mounted it. */
export const COPY_VAR = 'copy the data in /var with "talosctl copy /var - > var.tar.gz"';

/** Returns the advice that precedes any advice to erase a device that the node cannot read. */
export function copyDevice(path: string): string {
  return `back up the device from a rescue system with "dd if=${path} of=copy.img"`;
}

/**
 * Quotes a word for a shell. Names and addresses come from the nodes, and must not become commands.
 */
export function shellWord(word: string): string {
  return /^[\w.:,/@=+-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`;
}
