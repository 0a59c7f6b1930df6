/** Shows the steps of a long command on one line each, and keeps the details in a log. */
import { formatDuration } from "$lib/text/mod.ts";

/** Where steps are shown. */
export interface StepsOutput {
  readonly write: (text: string) => void;
  /** Gets every line, including the details. */
  readonly log: (line: string) => void;
  /** The width of the terminal. Undefined if the output is a file or a pipe. */
  readonly columns?: number | undefined;
  /** Also shows the details. */
  readonly verbose: boolean;
}

/** Lines of a failed step that are shown. */
const LAST_LINES = 20;
/** Without a terminal, a step prints a dot after this many seconds. */
const DOT_SECONDS = 15;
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

interface Step {
  readonly heading: string;
  readonly details: string[];
  seconds: number;
}

/** Runs steps one after the other. */
export class Steps {
  #step: Step | undefined;

  constructor(readonly output: StepsOutput) {}

  /** Runs a step. `expected` is its usual duration. If it fails, its last details are shown. */
  async run<T>(title: string, expected: string, work: () => Promise<T>): Promise<T> {
    const { write, log, columns, verbose } = this.output;
    const step: Step = { heading: `${title} (${expected})`, details: [], seconds: 0 };
    const start = performance.now();
    log(step.heading);
    write(step.heading + (verbose ? "\n" : ""));
    this.#step = step;
    const timer = setInterval(() => this.#tick(step), 1000);
    const end = (result: string) => {
      const spent = formatDuration(Math.round((performance.now() - start) / 1000) * 1000);
      const heading = verbose ? title : columns ? CLEAR_LINE + step.heading : "";
      write(`${heading} ${result} after ${spent}\n`);
      log(`${title}: ${result} after ${spent}`);
    };
    try {
      const value = await work();
      end("done");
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
    log(line);
    if (verbose) write(`  ${line}\n`);
    this.#step?.details.push(line);
  };

  /** Shows a line to the user. */
  note(line: string): void {
    const { write, log, columns, verbose } = this.output;
    log(line);
    if (!this.#step || verbose) return write(`${line}\n`);
    write(`${columns ? CLEAR_LINE : "\n"}${line}\n${this.#step.heading}`);
  }

  #tick(step: Step): void {
    const { write, columns, verbose } = this.output;
    step.seconds++;
    if (verbose) return;
    if (!columns) return write(step.seconds % DOT_SECONDS === 0 ? "." : "");
    const text = progressText(step.details.at(-1) ?? "");
    const line = `${step.heading} ${formatDuration(step.seconds * 1000)}  ${text}`;
    write(CLEAR_LINE + line.slice(0, columns - 1));
  }
}
