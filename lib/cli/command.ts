import { parseDuration } from "$lib/text/mod.ts";

/** The type of a flag's value, for help and completion. */
export type FlagKind = "bool" | "string" | "strings" | "stringArray" | "int" | "float" | "duration";

/** A flag of a command: its names, default and parser. */
export interface Flag<T> {
  readonly kind: FlagKind;
  readonly summary: string;
  readonly fallback: T;
  /** A single letter without the dash. */
  readonly short?: string;
  readonly required: boolean;
  /** Hides the flag in help and completion. */
  readonly hidden: boolean;
  /** Whether the flag can be repeated, so that a user can override the value of an alias. */
  readonly lastWins?: boolean;
  /** Whether an empty value has a meaning. By default, it is refused as an unset variable. */
  readonly allowsEmpty?: boolean;
  /** The accepted values, if limited. */
  readonly choices?: readonly string[];
  /** Values that completion suggests. Others are accepted too. */
  readonly examples?: readonly string[];
  /** The default to show in help when the actual one depends on the machine. */
  readonly shownFallback?: string;
  /**
   * Parses one occurrence. Lists are appended to `previous`.
   * @throws {Error} when `raw` is invalid
   */
  parse(raw: string, previous: T | undefined): T;
}

/** The flags of a command by camelCase name. Users write them in kebab-case. */
export type Flags = Readonly<Record<string, Flag<unknown>>>;

/** The values that `run` receives. */
export type Values<F extends Flags> = {
  readonly [K in keyof F]: F[K] extends Flag<infer T> ? T : never;
};

export interface FlagOptions<T> {
  readonly short?: string;
  readonly fallback?: T;
  readonly required?: boolean;
  readonly hidden?: boolean;
  readonly lastWins?: boolean;
  readonly allowsEmpty?: boolean;
  readonly choices?: readonly string[];
  readonly examples?: readonly string[];
  readonly shownFallback?: string;
}

function make<T>(
  kind: FlagKind,
  summary: string,
  fallback: T,
  options: FlagOptions<T>,
  parse: (raw: string, previous: T | undefined) => T,
): Flag<T> {
  return {
    kind,
    summary,
    fallback: options.fallback ?? fallback,
    required: options.required ?? false,
    hidden: options.hidden ?? false,
    ...(options.lastWins ? { lastWins: true } : {}),
    ...(options.allowsEmpty ? { allowsEmpty: true } : {}),
    ...(options.short === undefined ? {} : { short: options.short }),
    ...(options.choices === undefined ? {} : { choices: options.choices }),
    ...(options.examples === undefined ? {} : { examples: options.examples }),
    ...(options.shownFallback === undefined ? {} : { shownFallback: options.shownFallback }),
    parse,
  };
}

/** Splits at commas. Trims the items and removes empty ones. */
export function splitList(text: string): string[] {
  return text.split(",").map((item) => item.trim()).filter((item) => item !== "");
}

export const flag = {
  boolean: (summary: string, options: FlagOptions<boolean> = {}): Flag<boolean> =>
    make("bool", summary, false, options, parseBoolean),
  /** A boolean without a fixed default. Undefined when it is not given. */
  undecided: (summary: string, shownFallback: string): Flag<boolean | undefined> =>
    make<boolean | undefined>("bool", summary, undefined, { shownFallback }, parseBoolean),
  string: (summary: string, options: FlagOptions<string> = {}): Flag<string> =>
    make("string", summary, "", options, (raw) => raw),
  /** A list. The flag can be repeated or contain commas. */
  list: (summary: string, options: FlagOptions<readonly string[]> = {}): Flag<readonly string[]> =>
    make("strings", summary, [], options, (raw, previous) => [
      ...(previous ?? []),
      ...splitList(raw),
    ]),
  /** A list of strings that may contain commas. The flag is repeated for each. */
  repeated: (
    summary: string,
    options: FlagOptions<readonly string[]> = {},
  ): Flag<readonly string[]> =>
    make("stringArray", summary, [], options, (raw, previous) => [...(previous ?? []), raw]),
  int: (summary: string, options: FlagOptions<number> = {}): Flag<number> =>
    make("int", summary, 0, options, parseInteger),
  float: (summary: string, options: FlagOptions<number> = {}): Flag<number> =>
    make("float", summary, 0, options, parseFloatStrict),
  /** A Go duration such as `1m30s`, converted to milliseconds. */
  duration: (summary: string, options: FlagOptions<number> = {}): Flag<number> =>
    make("duration", summary, 0, options, parseDurationMs),
};

function parseBoolean(raw: string): boolean {
  if (["1", "t", "true", "T", "True", "TRUE"].includes(raw)) return true;
  if (["0", "f", "false", "F", "False", "FALSE"].includes(raw)) return false;
  throw new SyntaxError(`"${raw}" is not true or false`);
}

function parseInteger(raw: string): number {
  if (!/^[+-]?\d+$/.test(raw) || !Number.isSafeInteger(Number(raw))) {
    throw new SyntaxError(`"${raw}" is not an integer`);
  }
  return Number(raw);
}

function parseFloatStrict(raw: string): number {
  if (!/^[+-]?(\d+\.?\d*|\.\d+)$/.test(raw)) throw new SyntaxError(`"${raw}" is not a number`);
  return Number(raw);
}

/**
 * Converts a Go duration such as `1h2m3.5s` to milliseconds.
 * @throws {SyntaxError} when it is invalid
 */
export function parseDurationMs(raw: string): number {
  const ms = parseDuration(raw);
  if (ms === undefined) throw new SyntaxError(`"${raw}" is not a duration such as 30s or 1h30m`);
  return ms;
}

/** Converts `certFingerprint` to `cert-fingerprint`. */
export function kebab(name: string): string {
  return name.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`);
}

/** The number of positional arguments of a command, and their text in the usage line. */
export interface Arguments {
  /** Text in the usage line, such as `<service>` or `[path]`. */
  readonly usage: string;
  readonly min: number;
  readonly max: number;
  /** Whether an empty argument has a meaning. By default, it is refused as an unset variable. */
  readonly allowsEmpty?: boolean;
}

/** A suggestion of shell completion with its description. */
export interface Candidate {
  readonly value: string;
  readonly summary?: string;
}

/** The definition of a command. `S` is the type of the session that the program passes to it. */
export interface CommandSpec<F extends Flags, S> {
  /** Default: that of the entry. */
  readonly summary?: string;
  readonly description?: string;
  readonly args?: Arguments;
  readonly flags?: F;
  /** Runs the command. Throws on failure and never exits the process. */
  run(flags: Values<F>, session: S, args: readonly string[]): Promise<void>;
  /** Returns suggestions for the positional argument after `args`. */
  complete?(session: S, args: readonly string[]): Promise<readonly Candidate[]>;
}

/** A command or a group of commands. */
export interface Command<S> {
  readonly summary: string;
  readonly description: string;
  readonly args: Arguments;
  /** The flags of a group also apply to all commands in it. */
  readonly flags: Flags;
  readonly children: readonly Entry<S>[];
  run?(
    flags: Readonly<Record<string, unknown>>,
    session: S,
    args: readonly string[],
  ): Promise<void>;
  complete?(session: S, args: readonly string[]): Promise<readonly Candidate[]>;
}

/** Registers a command or group. Its file is loaded when it is needed. */
export interface Entry<S> {
  /** The name, followed by aliases. */
  readonly names: readonly [string, ...string[]];
  readonly hidden?: boolean;
  /**
   * The heading under which the help lists it. Headings are in the order of their first commands.
   */
  readonly section?: string;
  /** Default: that of the command. If set, lists of commands need not load its file. */
  readonly summary?: string;
  load(): Promise<Command<S>>;
}

/** Returns the summary of a command. Loads the command only if necessary. */
export async function summaryOf<S>({ summary, load }: Entry<S>): Promise<string> {
  return summary ?? (await load()).summary;
}

/** Thrown for an invalid command line. The program adds a pointer to the help. */
export class UsageError extends Error {
  override readonly name = "UsageError";
  /** `command` is the one to show help for. Default: the one that runs. */
  constructor(message: string, readonly command?: string) {
    super(message);
  }
}

/** Thrown for a command, a flag or an argument that the program does not have. */
export class UnknownWordError extends UsageError {
  constructor(readonly word: string, message: string, command?: string) {
    super(message, command);
  }
}

/** Thrown when the user interrupts the program. Nothing is printed. */
export class InterruptError extends Error {
  override readonly name = "InterruptError";
}

/** Thrown by a command that has printed its result, and reports it with this exit status. */
export class ExitStatus extends Error {
  override readonly name = "ExitStatus";

  constructor(readonly status: number) {
    super(`exit status ${status}`);
  }
}

export const NO_ARGS: Arguments = { usage: "", min: 0, max: 0 };

/** Requires exactly the arguments in `usage`, such as `<path>`. */
export function exactly(usage: string): Arguments {
  const count = usage.split(" ").length;
  return { usage, min: count, max: count };
}

/** Creates a command. Its flags determine the type of the values that `run` receives. */
export function command<F extends Flags, S>(spec: CommandSpec<F, S>): Command<S> {
  return {
    summary: spec.summary ?? "",
    description: spec.description ?? spec.summary ?? "",
    args: spec.args ?? NO_ARGS,
    flags: spec.flags ?? {},
    children: [],
    // The parser sets exactly the flags declared here, so the record has the shape of F.
    run: (flags, session, args) => spec.run(flags as Values<F>, session, args),
    ...(spec.complete
      ? { complete: (session: S, args: readonly string[]) => spec.complete!(session, args) }
      : {}),
  };
}

/** Creates a group of commands with common flags. */
export function group<S>(
  spec: { summary?: string; description?: string; flags?: Flags; children: readonly Entry<S>[] },
): Command<S> {
  return {
    summary: spec.summary ?? "",
    description: spec.description ?? spec.summary ?? "",
    args: NO_ARGS,
    flags: spec.flags ?? {},
    children: spec.children,
  };
}

/** Registers a command that is already loaded. */
export function entry<S>(names: readonly [string, ...string[]], made: Command<S>): Entry<S> {
  return { names, load: () => Promise.resolve(made) };
}
