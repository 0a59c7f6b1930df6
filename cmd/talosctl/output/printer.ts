import { LiveTable, type Output, tabulate } from "$lib/cli/mod.ts";
import { printableLines } from "$lib/text/mod.ts";
import { commandFor, messageFor, type NamedCluster } from "./commands.ts";
import { wrapped } from "./wrap.ts";

type Row = readonly string[];

/** With `colored` if stdout shows colors. */
export interface ColorOutput extends Output {
  colored?(line: string, color: keyof typeof COLORS): void;
}

interface Terminal {
  /** Whether stdout and stderr are terminals. */
  readonly out: boolean;
  readonly err: boolean;
  readonly colors?: boolean;
  /** Returns the current width. Only called if stderr is a terminal. */
  readonly columns?: () => number;
}

const COLORS = { red: "\x1b[1;31m", yellow: "\x1b[1;33m" } as const;

/**
 * Returns output functions that replace control characters on those streams that are terminals,
 * since most text comes from nodes and pods. On a terminal, stderr is also wrapped.
 */
export function safeOutput(
  { out, err }: Output,
  terminal: Terminal,
): ColorOutput {
  const decoder = new TextDecoder();
  const text = (data: string | Uint8Array): string =>
    typeof data === "string" ? data : decoder.decode(data, { stream: true });
  return {
    out: terminal.out ? (data) => out(printableLines(text(data))) : out,
    err: terminal.err ? (data) => err(wrapped(printableLines(data), terminal.columns?.())) : err,
    ...terminal.out && terminal.colors
      ? { colored: (line, color) => out(`${COLORS[color]}${printableLines(line)}\x1b[0m\n`) }
      : {},
  };
}

/** Formats an object for `--output`. */
export type Encode = (value: object) => string;

/** Returns the format for a value of `--output`, or undefined for a table. */
export async function encoding(mode: string): Promise<Encode | undefined> {
  if (mode === "json") return (value) => `${JSON.stringify(value, null, 4)}\n`;
  if (mode !== "yaml") return undefined;
  const { stringify } = await import("yaml");
  // Readers of YAML 1.1 take an unquoted MAC address for a number, and "yes" for a boolean.
  const options = { indent: 4, lineWidth: 0, compat: "yaml-1.1" };
  return (value) => `---\n${stringify(value, options)}`;
}

export class Printer {
  /** Prints each row of a table as an object in this format. */
  encode: Encode | undefined;

  constructor(
    readonly output: ColorOutput,
    private readonly cluster: () => NamedCluster | undefined = () => undefined,
  ) {}

  /**
   * Makes the quoted commands in a message select the cluster in use. Notes and errors get this
   * automatically. Stdout does not, because it also carries data such as logs.
   */
  readonly withCluster = (message: string): string => {
    const cluster = this.cluster();
    return cluster ? messageFor(cluster, message) : message;
  };

  /** Like `withCluster()`, for a command line without quotes around it. */
  command(line: string): string {
    const cluster = this.cluster();
    return cluster ? commandFor(cluster, line) : line;
  }

  /** Prints a line to stdout. Only a terminal gets the color. */
  line(text: string, color?: keyof typeof COLORS): void {
    if (color && this.output.colored) this.output.colored(text, color);
    else this.output.out(`${text}\n`);
  }

  /** Prints a line for people: to stdout, unless that is reserved for objects. */
  text(line: string): void {
    if (this.encode) this.output.err(`${line}\n`);
    else this.line(line);
  }

  /** Writes to stdout without changes. */
  write(data: string | Uint8Array): void {
    this.output.out(data);
  }

  /** Prints a table to stdout. The first row is the header. */
  table(rows: readonly Row[], padding?: number): void {
    const [header = [], ...rest] = rows;
    const { encode } = this;
    this.output.out(
      encode ? rest.map((row) => encode(rowObject(header, row))).join("") : tabulate(rows, padding),
    );
  }

  /**
   * Prints names and values to stdout. A row with an empty name adds a value to the previous one.
   */
  record(rows: readonly Row[]): void {
    this.output.out(this.encode?.(recordObject(rows)) ?? tabulate(rows));
  }

  /** Prints the header of a table and returns a function that prints a row. */
  liveTable(header: Row, widths: readonly number[]): (...cells: string[]) => void {
    const table = new LiveTable(widths);
    if (!this.encode) this.output.out(table.row(...header));
    return (...cells) =>
      this.output.out(this.encode?.(rowObject(header, cells)) ?? table.row(...cells));
  }

  /**
   * Prints what a command has done on these nodes to stderr, where scripts of Talos 0.9 ignore it.
   */
  result(answers: readonly { readonly node: string }[], text: string): void {
    this.note(`${answers.map(({ node }) => node).join(", ")}: ${text}`);
  }

  /** Prints a line to stderr: progress and remarks. */
  note(text: string): void {
    this.output.err(`${this.withCluster(text)}\n`);
  }
}

/** Returns a table row as an object. */
export function rowObject(header: readonly string[], row: readonly string[]): object {
  return Object.fromEntries(header.map((name, column) => [keyOf(name), row[column] ?? ""]));
}

/** Returns names and values as an object. Several values become a list. */
export function recordObject(rows: readonly (readonly string[])[]): object {
  const entries: [string, string | string[]][] = [];
  for (const [name = "", value = ""] of rows) {
    const last = entries.at(-1);
    if (name === "" && last) last[1] = [last[1], value].flat();
    else entries.push([keyOf(name), value]);
  }
  return Object.fromEntries(entries);
}

/** Converts a column name to a key: `LAST CHANGE` to `lastChange`, `SIZE(GB)` to `sizeGb`. */
export function keyOf(name: string): string {
  const words = name.toLowerCase().split(/[^a-z0-9]+/).filter((word) => word !== "");
  return words.map((word, i) => i === 0 ? word : word[0]?.toUpperCase() + word.slice(1)).join("");
}
