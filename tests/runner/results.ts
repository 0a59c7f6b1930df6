/** Parses the output of `deno test`: the result and the duration of each file, and the totals. */

/** Numbers of tests. */
export interface Outcome {
  readonly passed: number;
  readonly failed: number;
  readonly skipped: number;
}

/** The result of one test file. */
export interface FileResult extends Outcome {
  readonly path: string;
  readonly seconds: number;
}

/** Returns the sum of several outcomes. */
export function total(outcomes: readonly Outcome[]): Outcome {
  const sum = (count: keyof Outcome) => outcomes.reduce((all, one) => all + one[count], 0);
  return { passed: sum("passed"), failed: sum("failed"), skipped: sum("skipped") };
}

/** Returns `sum` after the `first` outcome of a file in it is replaced by `again`. */
export function withRepetition(sum: Outcome, first: Outcome, again: Outcome): Outcome {
  const replace = (count: keyof Outcome) => sum[count] - first[count] + again[count];
  return { passed: replace("passed"), failed: replace("failed"), skipped: replace("skipped") };
}

/** Returns one line with the numbers and the duration of a file. */
export function describeFile({ path, passed, failed, skipped, seconds }: FileResult): string {
  const counts = [
    `${passed} passed`,
    ...failed > 0 ? [`${failed} failed`] : [],
    ...skipped > 0 ? [`${skipped} skipped`] : [],
  ];
  return `${seconds.toFixed(1).padStart(8)} s  ${path}: ${counts.join(", ")}`;
}

/** Returns the slowest files, longest duration first. */
export function slowest(files: readonly FileResult[], count: number): readonly FileResult[] {
  return files.toSorted((a, b) => b.seconds - a.seconds).slice(0, count);
}

/** Returns the totals in the last line of `deno test`, or undefined if it crashed before that. */
export function readSummary(output: string): Outcome | undefined {
  const match =
    /(?:ok|FAILED) \| (\d+) passed(?: \([^)]*\))? \| (\d+) failed(?: \([^)]*\))?(?: \| (\d+) ignored)?/
      .exec(plain(output));
  if (!match) return undefined;
  return { passed: Number(match[1]), failed: Number(match[2]), skipped: Number(match[3] ?? 0) };
}

/**
 * Returns the output of `deno test` without the lines that only announce a file or a passed test.
 */
export function withoutPassed(lines: readonly string[]): string {
  const plainLines = lines.map(plain);
  const errors = plainLines.indexOf(" ERRORS ");
  const isNoise = (line: string, index: number) =>
    (errors < 0 || index < errors) &&
    / \.\.\. ok \(\w+\)$|^running \d+ tests? from /.test(line.replace("µ", "u"));
  return plainLines.filter((line, index) => !isNoise(line, index)).join("\n").trim();
}

/** Returns why the test in this line was skipped, or undefined for other lines. */
export function readSkipReason(line: string): string | undefined {
  const title = /^(\S.*) \.\.\. ignored \(/.exec(plain(line))?.[1];
  return title && (/ \((?:skipped: )?(.+)\)$/.exec(title)?.[1] ?? title);
}

/** Maximum number of lines for the error of a test. */
const ERROR_LINES = 40;

/** The error of a test that failed only because an earlier test could not start the machine. */
const CONSEQUENCE = /^error: Error: Cannot test: /;

/**
 * Returns the errors that `deno test` prints after the tests, each with its test and file. Leaves
 * out tests that failed only because an earlier one did.
 */
export function readErrors(lines: readonly string[]): string {
  const plainLines = lines.map(plain);
  const first = plainLines.indexOf(" ERRORS ");
  if (first < 0) return "";
  const last = plainLines.indexOf(" FAILURES ", first);
  const errors: string[][] = [];
  for (const line of plainLines.slice(first + 1, last < 0 ? undefined : last)) {
    if (/^\S.* => \S+:\d+:\d+$|^\S+ \(uncaught error\)$/.test(line)) errors.push([]);
    errors.at(-1)?.push(line);
  }
  const shorten = (error: readonly string[]) =>
    error.length <= ERROR_LINES
      ? error
      : [...error.slice(0, ERROR_LINES), `[${error.length - ERROR_LINES} more lines]`];
  return errors
    .filter((error) => !CONSEQUENCE.test(error[1] ?? ""))
    .map((error) => shorten(error).join("\n").trimEnd())
    .join("\n\n");
}

function plain(text: string): string {
  // deno-lint-ignore no-control-regex
  return text.replace(/\x1b\[[0-9;]*m/g, "");
}

/** Results of tests. After an error outside of a test, the rest of its file is cancelled. */
const OUTCOMES = {
  ok: "passed",
  FAILED: "failed",
  ignored: "skipped",
  cancelled: "failed",
} as const;

/**
 * Splits the output of `deno test` by file. The time of a file starts at the end of the previous
 * one, so it includes loading the file.
 */
export class FileResults {
  #file: { path: string; passed: number; failed: number; skipped: number } | undefined;
  #began: number;
  #last: number;
  #isInStep = false;

  /** `startMs` is the start time of the run. */
  constructor(startMs: number) {
    this.#began = this.#last = startMs;
  }

  /**
   * Parses a line that was printed at `atMs`. Returns the result of the previous file if it has
   * ended.
   */
  read(line: string, atMs: number): FileResult | undefined {
    const text = plain(line);
    const path = /^running \d+ tests? from (?:\.\/)?(.+)$/.exec(text)?.[1];
    if (path !== undefined) {
      const ended = this.#end(this.#last);
      this.#file = { path, passed: 0, failed: 0, skipped: 0 };
      return ended;
    }
    // Steps of a test are indented by two spaces. After a minute Deno ends the line with the name,
    // and the result is on its own line.
    const result = /^(?:\S.* \.\.\.)? (ok|FAILED|ignored|cancelled) \(/.exec(text)
      ?.[1] as keyof typeof OUTCOMES;
    if (text.includes(" ...")) this.#isInStep = text.startsWith("  ");
    if (this.#file && result && !this.#isInStep) {
      this.#file[OUTCOMES[result]]++;
      this.#last = atMs;
    }
    if (this.#file && /^Uncaught error from \S+ FAILED$/.test(text)) this.#file.failed++;
    return undefined;
  }

  /** Returns the result of the last file. The run ended at `atMs`. */
  end(atMs: number): FileResult | undefined {
    return this.#end(atMs);
  }

  #end(atMs: number): FileResult | undefined {
    const file = this.#file;
    if (!file) return undefined;
    const seconds = (atMs - this.#began) / 1000;
    this.#began = atMs;
    this.#file = undefined;
    return { ...file, seconds };
  }
}
