/** Shows the steps of a long command on one line each, and keeps the details in a log. */
import { formatDuration } from "$lib/text/mod.ts";

/** Where steps are shown. */
export interface StepsOutput {
  readonly write: (text: string) => void;
  /** Gets every line, including the details. */
  readonly log?: (line: string) => void;
  /** The width of the terminal. Undefined if the output is a file or a pipe. */
  readonly columns?: number | undefined;
  /** Also shows the details. */
  readonly verbose: boolean;
  /** Interval of the progress lines in a file or a pipe. Default: a minute. */
  readonly reportMs?: number;
}

/** Lines of a failed step that are shown. */
const LAST_LINES = 20;
const REPORT_MS = 60_000;
const REDRAW_MS = 1_000;
const CLEAR_LINE = "\r\x1b[K";

/** Lines of talosctl and mkimage that a user must see even if the step succeeds. */
const NOTE = /^(warning|accelerator: tcg|renamed|Cannot |interrupted|waiting for another|--\w)/i;

/**
 * Returns a detail as progress. What follows "waiting for X:" is the last failed attempt, which is
 * normal while a node starts.
 */
export function progressText(detail: string): string {
  return detail.replace(/^\s*([\d.]+ s\s+)?/, "").replace(
    /^(waiting for [^:]*|bootstrapping):.*/,
    "$1",
  );
}

interface RunningStep {
  readonly title: string;
  readonly heading: string;
  readonly details: string[];
  readonly start: number;
  /** Whether the cursor is at the usual duration. */
  isOpen: boolean;
}

/** The end of a step whose work has returned a value. */
export interface StepResult {
  /** Set if the work has not reached its goal, but the command can continue in another way. */
  readonly hasFailed?: boolean;
  /** The duration of work that had begun in the background before the step. */
  readonly durationMs?: number;
}

function spent({ start }: RunningStep, durationMs = performance.now() - start): string {
  return formatDuration(Math.round(durationMs / 1000) * 1000);
}

export class Steps {
  #step: RunningStep | undefined;

  constructor(readonly output: StepsOutput) {}

  /** Runs a step. `expected` is its usual duration. If it fails, its last details are shown. */
  async run<T>(
    title: string,
    expected: string,
    work: () => Promise<T>,
    resultOf: (value: T) => StepResult = () => ({}),
  ): Promise<T> {
    const { write, log, columns, verbose, reportMs = REPORT_MS } = this.output;
    const heading = `${title} (${expected})`;
    const step: RunningStep = {
      title,
      heading,
      details: [],
      start: performance.now(),
      isOpen: !verbose,
    };
    log?.(heading);
    write(heading + (verbose ? "\n" : ""));
    this.#step = step;
    const timer = setInterval(() => this.#tick(step), columns ? REDRAW_MS : reportMs);
    const end = (result: string, durationMs?: number) => {
      const start = !step.isOpen ? `${title}:` : columns ? CLEAR_LINE + heading : "";
      write(`${start} ${result} after ${spent(step, durationMs)}\n`);
      log?.(`${title}: ${result} after ${spent(step, durationMs)}`);
    };
    try {
      const value = await work();
      const { hasFailed, durationMs } = resultOf(value);
      end(hasFailed ? "failed" : "done", durationMs);
      return value;
    } catch (error) {
      end("failed");
      if (!verbose) { for (const line of step.details.slice(-LAST_LINES)) write(`  ${line}\n`); }
      throw error;
    } finally {
      clearInterval(timer);
      this.#step = undefined;
    }
  }

  /** Records a line of the current step, or of work in the background. */
  readonly detail = (line: string): void => {
    const { write, log, verbose } = this.output;
    if (NOTE.test(line)) return this.note(line);
    log?.(line);
    if (verbose) write(`  ${line}\n`);
    this.#step?.details.push(line);
  };

  /** Shows a line to the user. */
  note(line: string): void {
    const { write, log, columns } = this.output;
    log?.(line);
    const step = this.#step;
    if (!step?.isOpen) return write(`${line}\n`);
    write(columns ? `${CLEAR_LINE}${line}\n${step.heading}` : `\n${line}\n`);
    if (!columns) step.isOpen = false;
  }

  #tick(step: RunningStep): void {
    const { write, columns, verbose } = this.output;
    if (verbose) return;
    const text = `${spent(step)}  ${progressText(step.details.at(-1) ?? "")}`.trimEnd();
    if (columns) {
      // In a narrow terminal, the progress matters more than the end of the heading.
      const fits = step.heading.length + text.length + 1 < columns;
      const heading = fits ? step.heading : step.title;
      return write(CLEAR_LINE + `${heading} ${text}`.slice(0, columns - 1));
    }
    write(`${step.isOpen ? "\n" : ""}  ${text}\n`);
    step.isOpen = false;
  }
}
