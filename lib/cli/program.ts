import { formatDuration, messageOf } from "$lib/text/mod.ts";
import {
  type Candidate,
  type Command,
  type Entry,
  ExitStatus,
  type Flag,
  type Flags,
  InterruptError,
  kebab,
  NO_ARGS,
  summaryOf,
  UnknownWordError,
  UsageError,
} from "./command.ts";
import { didYouMean, parse, type Parsed } from "./parse.ts";

/** A command with its path from the program, as needed for help. */
export interface Resolved<S> {
  /** Names from the program to the command, such as `["talosctl", "config", "add"]`. */
  readonly path: readonly string[];
  readonly aliases: readonly string[];
  readonly summary: string;
  readonly command: Command<S>;
  /** Flags of the program and of the groups above. */
  readonly inherited: Flags;
}

async function helpText<S>(at: Resolved<S>): Promise<string> {
  return `${at.command.description || at.summary}\n\n${await usageText(at)}`;
}

async function usageText<S>(at: Resolved<S>): Promise<string> {
  const name = at.path.join(" ");
  const parts = [`Usage:\n  ${usageLine(at)}`];
  if (at.aliases.length > 0) {
    parts.push(`Aliases:\n  ${[at.path.at(-1), ...at.aliases].join(", ")}`);
  }
  const children = await commandSections(at.command.children);
  parts.push(...children);
  const own = flagLines(at.command.flags, at.path.at(-1) ?? "");
  parts.push(`Flags:\n${own}`);
  if (at.path.length > 1) parts.push(`Global Flags:\n${flagLines(globalFlags(at))}`);
  if (children.length > 0) {
    parts.push(`Use "${name} [command] --help" for more information about a command.`);
  }
  return parts.join("\n\n") + "\n";
}

/** Returns the inherited flags, except those that the command defines itself. */
export function globalFlags<S>({ inherited, command }: Resolved<S>): Flags {
  return Object.fromEntries(Object.entries(inherited).filter(([name]) => !(name in command.flags)));
}

/** Returns the synopsis of a command, such as `talosctl logs <service> [flags]`. */
export function usageLine<S>({ path, command: { run, args: { usage } } }: Resolved<S>): string {
  return [...path, ...run ? [usage, "[flags]"] : ["[command]"]].filter(Boolean).join(" ");
}

async function commandSections<S>(children: readonly Entry<S>[]): Promise<string[]> {
  const shown = children.filter((child) => !child.hidden);
  const widest = Math.max(0, ...shown.map((child) => child.names[0].length));
  const line = async (child: Entry<S>) =>
    `  ${child.names[0].padEnd(widest)} ${await summaryOf(child)}`;
  const sections = Map.groupBy(shown, ({ section = "Available Commands" }) => section);
  return await Array.fromAsync(
    sections,
    async ([title, some]) => [`${title}:`, ...await Array.fromAsync(some, line)].join("\n"),
  );
}

/** Returns names and summaries of the flags, including `--help` for the command's own flags. */
export function flagRows(flags: Flags, helpFor?: string): [string, string][] {
  const rows = Object.entries(flags)
    .filter(([, flag]) => !flag.hidden)
    .map(([name, flag]): [string, string] => [flagName(name, flag), flagSummary(flag)]);
  if (helpFor !== undefined) rows.push(["  -h, --help", `help for ${helpFor}`]);
  return rows.sort(([a], [b]) => a.slice(6) < b.slice(6) ? -1 : 1);
}

function flagLines(flags: Flags, helpFor?: string): string {
  const rows = flagRows(flags, helpFor);
  const widest = Math.max(0, ...rows.map(([left]) => left.length));
  return rows.map(([left, right]) => `${left.padEnd(widest)}   ${right}`).join("\n");
}

function flagName(name: string, flag: Flag<unknown>): string {
  const short = flag.short ? `  -${flag.short}, ` : "      ";
  const type = flag.kind === "bool" ? "" : ` ${flag.kind}`;
  return `${short}--${kebab(name)}${type}`;
}

function flagSummary(flag: Flag<unknown>): string {
  if (flag.shownFallback) return `${flag.summary} (default: ${flag.shownFallback})`;
  const shown = shownFallback(flag);
  return shown === "" ? flag.summary : `${flag.summary} (default ${shown})`;
}

function shownFallback(flag: Flag<unknown>): string {
  const value = flag.fallback;
  if (flag.kind === "duration") return value === 0 ? "" : formatDuration(Number(value));
  if (Array.isArray(value)) return value.length === 0 ? "" : `[${value.join(",")}]`;
  if (typeof value === "string") return value === "" ? "" : `"${value}"`;
  return value ? String(value) : "";
}

export interface Output {
  out(text: string | Uint8Array): void;
  err(text: string): void;
}

/** A program: its name, global flags, commands, and the session for them. */
export interface Program<S> {
  readonly name: string;
  readonly description: string;
  readonly globals: Flags;
  readonly commands: readonly Entry<S>[];
  /** @param command its names, such as `config add`. Absent during shell completion. */
  session(globals: Parsed, command?: string): S;
  /** Returns warnings about the flags of a command, such as `config add`, before it runs. */
  warnings?(command: string, parsed: Parsed): readonly string[];
  /** Returns a better message than "unknown" for a word after a command, such as `--debug`. */
  explain?(command: string, word: string): Promise<string | undefined>;
  /** Returns suggestions for the value of a flag, or undefined if there are none for this flag. */
  completeFlag?(session: S, name: string): Promise<readonly Candidate[] | undefined>;
  /** Called after a command has succeeded or failed. It may throw an error to report. */
  close?(session: S): void | Promise<void>;
  /** Returns the text to print for the error message of a command that has run. */
  errorMessage?(session: S, message: string): Promise<string>;
}

/** A command with the tokens that are not parsed yet. */
export interface Located<S> extends Resolved<S> {
  /** The tokens without the names of the command. */
  readonly rest: readonly string[];
}

/**
 * Finds the command that `tokens` names.
 * @throws {UsageError} when it is unknown
 */
export async function locate<S>(
  program: Program<S>,
  tokens: readonly string[],
): Promise<Located<S>> {
  let at: Located<S> = {
    path: [program.name],
    aliases: [],
    summary: program.description,
    command: rootOf(program),
    inherited: {},
    rest: tokens,
  };
  while (at.command.children.length > 0) {
    const names = at.command.children.flatMap((child) => child.names);
    const index = firstWord(at.rest, { ...at.inherited, ...at.command.flags }, names);
    const word = at.rest[index];
    if (word === undefined) return at;
    const child = at.command.children.find(({ names }) => names.includes(word));
    if (!child) {
      const known = at.command.children.filter((c) => !c.hidden).flatMap((c) => c.names);
      const where = at.path.join(" ");
      const near = didYouMean(word, known);
      throw new UnknownWordError(word, `unknown command "${word}" for "${where}"${near}`, where);
    }
    at = {
      path: [...at.path, child.names[0]],
      aliases: child.names.slice(1),
      summary: await summaryOf(child),
      command: await child.load(),
      inherited: { ...at.inherited, ...at.command.flags },
      rest: at.rest.toSpliced(index, 1),
    };
  }
  return at;
}

/** Returns the program as a group of commands. */
function rootOf<S>(program: Program<S>): Command<S> {
  return {
    summary: program.description,
    description: program.description,
    args: NO_ARGS,
    flags: program.globals,
    children: program.commands,
  };
}

/**
 * Returns the index of the first token that is neither a flag nor its value, or -1. The flags of a
 * command may precede its name. They are not known yet, so a word after one is its value unless it
 * is in `names`.
 */
function firstWord(tokens: readonly string[], flags: Flags, names: readonly string[]): number {
  const takesValue = new Set<string>();
  const known = new Set(["--help", "-h"]);
  for (const [name, flag] of Object.entries(flags)) {
    const written = [`--${kebab(name)}`, ...flag.short ? [`-${flag.short}`] : []];
    for (const one of written) (flag.kind === "bool" ? known : takesValue).add(one);
  }
  const mayTakeValue = (token: string, next = "-"): boolean =>
    /^--[^=]+$|^-[^-]$/.test(token) && !known.has(token) && !next.startsWith("-") &&
    !names.includes(next);
  for (let index = 0; index < tokens.length; index++) {
    const token = tokens[index] ?? "";
    if (token === "--") return -1;
    if (takesValue.has(token) || mayTakeValue(token, tokens[index + 1])) index++;
    else if (!token.startsWith("-") || token === "-") return index;
  }
  return -1;
}

/** Exit code after an interrupt: 128 + SIGINT. */
const INTERRUPTED = 130;

/**
 * Runs the command in `tokens` and prints errors. Returns the exit code: 0, 1 after an error, 130
 * after an interrupt.
 */
export async function execute<S>(
  program: Program<S>,
  tokens: readonly string[],
  output: Output,
): Promise<number> {
  let at: Located<S> | undefined;
  let session: S | undefined;
  try {
    const words = tokens[0] === "help" ? [...tokens.slice(1), "--help"] : tokens;
    at = await locate(program, words);
    const flags = { ...at.inherited, ...at.command.flags };
    refuseCommandAsFlag(at, flags);
    const parsed = parse(at.rest, flags, at.command.args);
    if (parsed.help || !at.command.run) {
      output.out(await helpText(at));
      return 0;
    }
    const command = at.path.slice(1).join(" ");
    const warnings = program.warnings?.(command, parsed) ?? [];
    for (const warning of warnings) output.err(`warning: ${warning}\n`);
    session = program.session(parsed, command);
    await runIn(program, session, at.command, parsed);
    return 0;
  } catch (error) {
    if (error instanceof InterruptError) return INTERRUPTED;
    if (error instanceof ExitStatus) return error.status;
    const text = errorText(error);
    const message = (session && await program.errorMessage?.(session, text)) ?? text;
    if (error instanceof UsageError) {
      const command = error.command ?? (at?.path ?? [program.name]).join(" ");
      const explain = (word = "") =>
        program.explain?.(command.slice(program.name.length + 1), word);
      // An unknown flag may belong to a subcommand that is missing, too.
      const explained = error instanceof UnknownWordError &&
        (await explain(at?.rest[0]?.replace(/^-.*/, "")) ?? await explain(error.word));
      // On its own line, so that scripts can still match the message.
      output.err(`${explained || message}\nSee "${command} --help".\n`);
    } else output.err(`${message}\n`);
    return 1;
  }
}

/** @throws {UsageError} that names the command for a flag such as `--version` */
function refuseCommandAsFlag<S>({ path, command, rest }: Located<S>, flags: Flags): void {
  const known = new Set(Object.keys(flags).map(kebab));
  for (const { names: [name], hidden } of command.children) {
    if (hidden || known.has(name) || !rest.includes(`--${name}`)) continue;
    throw new UsageError(`unknown flag: --${name}, did you mean "${[...path, name].join(" ")}"?`);
  }
}

/**
 * Returns the message of an error. Rewords those of file operations, such as
 * `File exists (os error 17): open '/tmp/x'`.
 */
function errorText(error: unknown): string {
  const message = messageOf(error).trimEnd();
  const [, reason, path] = /^([^:]+) \(os error \d+\): \w+ '([^']+)'/.exec(message) ?? [];
  return path === undefined ? message : `Cannot use "${path}": ${reason?.toLowerCase()}`;
}

/**
 * Runs a command in its own session. An error of the command takes precedence over one of closing
 * the session.
 */
async function runIn<S>(
  program: Program<S>,
  session: S,
  command: Command<S>,
  parsed: Parsed,
): Promise<void> {
  try {
    await command.run?.(parsed.flags, session, parsed.args);
  } catch (error) {
    // The command's own error is the one to report, so ignore errors of closing.
    await (async () => await program.close?.(session))().catch(() => {});
    throw error;
  }
  await program.close?.(session);
}

/** Returns the help of a program and its visible commands as a Markdown page. */
export async function commandReference<S>(program: Program<S>): Promise<string> {
  const parts = [`# ${program.name}\n`];
  for (const at of await allCommands(program)) {
    parts.push(`## ${at.path.join(" ")}\n\n\`\`\`text\n${await helpText(at)}\`\`\`\n`);
  }
  return parts.join("\n");
}

/** Returns the program and all its visible commands. */
export async function allCommands<S>(program: Program<S>): Promise<Resolved<S>[]> {
  return await Array.fromAsync(commandsUnder(await locate(program, [])));
}

/** Yields a command and all visible commands below it. */
async function* commandsUnder<S>(at: Resolved<S>): AsyncGenerator<Resolved<S>> {
  yield at;
  const shown = (entry: Entry<S>): boolean => !entry.hidden;
  for (const child of at.command.children.filter(shown)) {
    const [name, ...aliases] = child.names;
    yield* commandsUnder({
      path: [...at.path, name],
      aliases,
      summary: await summaryOf(child),
      command: await child.load(),
      inherited: { ...at.inherited, ...at.command.flags },
    });
  }
}
