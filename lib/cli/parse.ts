import { Command as Commander, CommanderError, InvalidArgumentError, Option } from "commander";
import { editDistance, messageOf } from "$lib/text/mod.ts";
import {
  type Arguments,
  type Flag,
  type Flags,
  kebab,
  splitList,
  UnknownWordError,
  UsageError,
} from "./command.ts";
import { repeatedFlag } from "./options.ts";

export interface Parsed {
  readonly flags: Readonly<Record<string, unknown>>;
  readonly args: readonly string[];
  /** Names of the flags that appear on the command line. */
  readonly given: ReadonlySet<string>;
  readonly help: boolean;
}

/**
 * Parses `tokens`. Checks required flags and the arguments unless help is requested.
 * @throws {UsageError} with the message for the user
 */
export function parse(tokens: readonly string[], flags: Flags, args: Arguments): Parsed {
  const { rest, assigned } = rewriteForCommander(tokens, flags);
  const commander = commanderFor(flags);
  try {
    commander.parse(rest, { from: "user" });
  } catch (error) {
    throw usageError(error, flags);
  }
  const options = commander.opts<Record<string, unknown>>();
  const given = new Set(assigned.keys());
  const values: Record<string, unknown> = {};
  for (const [name, flag] of Object.entries(flags)) {
    const written = writtenValue(name, options);
    if (written !== undefined) given.add(name);
    values[name] = assigned.get(name) ?? written ?? flag.fallback;
  }
  const help = options.help === true;
  if (!help) {
    checkRequired(flags, given);
    checkCount(commander.args, args, tokens);
    checkNotEmpty(commander.args, args);
  }
  return { flags: values, args: commander.args, given, help };
}

/**
 * Returns the value of a flag as it was written. Commander treats `--no-x` as the negation of `x`,
 * but here it is a separate flag.
 */
function writtenValue(name: string, options: Record<string, unknown>): unknown {
  if (!kebab(name).startsWith("no-")) return options[name];
  const positive = name.slice(2, 3).toLowerCase() + name.slice(3);
  return options[positive] === false ? true : undefined;
}

function commanderFor(flags: Flags): Commander {
  const commander = new Commander()
    .exitOverride()
    .helpOption(false)
    .allowExcessArguments()
    .showSuggestionAfterError(false)
    .configureOutput({ writeErr: () => {}, writeOut: () => {} })
    .addOption(new Option("-h, --help"))
    .argument("[args...]");
  for (const [name, flag] of Object.entries(flags)) commander.addOption(optionFor(name, flag));
  return commander.action(() => {});
}

function optionFor(name: string, flag: Flag<unknown>): Option {
  const short = flag.short ? `-${flag.short}, ` : "";
  const option = new Option(
    `${short}--${kebab(name)}${flag.kind === "bool" ? "" : " <value>"}`,
    flag.summary,
  );
  if (flag.kind !== "bool") {
    option.argParser((raw: string, previous: unknown) => {
      const isRepeated = previous !== undefined && !Array.isArray(previous);
      if (isRepeated && !flag.lastWins) throw repeatedFlag(kebab(name));
      if (isEmpty(flag, raw) && !flag.allowsEmpty) {
        throw new UsageError(`--${kebab(name)} is empty: give it a value, or omit it`);
      }
      return parseValue(flag, raw, previous);
    });
  }
  return option;
}

/** A list such as `"$FIRST,$SECOND"` is also empty if it has only commas. */
function isEmpty({ kind }: Flag<unknown>, raw: string): boolean {
  return kind === "strings" ? splitList(raw).length === 0 : raw.trim() === "";
}

function parseValue(flag: Flag<unknown>, raw: string, previous: unknown): unknown {
  try {
    const value = flag.parse(raw, previous);
    const items = (Array.isArray(value) ? value : [value]).map(String);
    const wrong = flag.choices && items.find((item) => !flag.choices?.includes(item));
    if (flag.choices && wrong !== undefined) {
      const near = didYouMean(wrong, flag.choices);
      throw new SyntaxError(`"${wrong}" is not one of ${flag.choices.join(", ")}${near}`);
    }
    return value;
  } catch (error) {
    throw new InvalidArgumentError(messageOf(error));
  }
}

/**
 * Rewrites tokens that commander does not support. Moves booleans to `assigned`, because its own
 * have no values. Replaces `-n=x` by `--nodes=x`, because it would read `=x` as the value.
 */
function rewriteForCommander(
  tokens: readonly string[],
  flags: Flags,
): { rest: string[]; assigned: Map<string, boolean> } {
  const byName = new Map<string, { readonly name: string; readonly flag: Flag<unknown> }>();
  for (const [name, flag] of Object.entries(flags)) {
    byName.set(`--${kebab(name)}`, { name, flag });
    if (flag.short) byName.set(`-${flag.short}`, { name, flag });
  }
  const rest: string[] = [];
  const assigned = new Map<string, boolean>();
  const left = [...tokens];
  for (let token = left.shift(); token !== undefined; token = left.shift()) {
    if (token === "--") {
      rest.push(token, ...left);
      break;
    }
    if (/^-[^-][^=]/.test(token) && byName.get(token.slice(0, 2))?.flag.kind === "bool") {
      // `-kf=false` is `-k -f=false`. Commander would not find the value.
      left.unshift(token.slice(0, 2), `-${token.slice(2)}`);
      continue;
    }
    const split = token.indexOf("=");
    const found = byName.get(split < 0 ? token : token.slice(0, split));
    if (found?.flag.kind === "bool") {
      const value = split < 0 || booleanValue(found.name, found.flag, token.slice(split + 1));
      if (assigned.get(found.name) === !value) {
        throw new UsageError(`flag --${kebab(found.name)} is set to both true and false`);
      }
      assigned.set(found.name, value);
      continue;
    }
    rest.push(found && split >= 0 ? `--${kebab(found.name)}${token.slice(split)}` : token);
    const takesNext = split < 0 && found !== undefined;
    if (takesNext) rest.push(...left.splice(0, 1));
  }
  return { rest, assigned };
}

function booleanValue(name: string, flag: Flag<unknown>, raw: string): boolean {
  try {
    return flag.parse(raw, undefined) === true;
  } catch (error) {
    throw new UsageError(`invalid argument for flag --${kebab(name)}: ${messageOf(error)}`);
  }
}

function checkRequired(flags: Flags, given: ReadonlySet<string>): void {
  const missing = Object.entries(flags)
    .filter(([name, flag]) => flag.required && !given.has(name))
    .map(([name]) => `"${kebab(name)}"`)
    .sort();
  if (missing.length > 0) throw new UsageError(`required flag(s) ${missing.join(", ")} not set`);
}

function checkCount(
  words: readonly string[],
  { usage, min, max }: Arguments,
  tokens: readonly string[],
): void {
  const count = words.length;
  if (count >= min && count <= max) return;
  const wanted = usage === "" ? "" : `: ${usage}`;
  if (count < min && min !== max) {
    throw new UsageError(`requires at least ${min} arg(s), only received ${count}${wanted}`);
  }
  const accepted = min === max ? `${min}` : `at most ${max}`;
  const hint = count > max ? detachedValue(tokens) : "";
  throw new UnknownWordError(
    words[max] ?? "",
    `accepts ${accepted} arg(s), received ${count}${wanted}${hint}`,
  );
}

function checkNotEmpty(words: readonly string[], { usage, allowsEmpty }: Arguments): void {
  const index = words.findIndex((word) => word.trim() === "");
  if (index < 0 || allowsEmpty) return;
  throw new UsageError(`argument ${index + 1} is empty; expected ${usage}`);
}

/**
 * Returns a question for the end of a message if tokens contain `--wait false` for `--wait=false`.
 */
function detachedValue(tokens: readonly string[]): string {
  const at = tokens.findIndex((token, i) =>
    (token === "true" || token === "false") && tokens[i - 1]?.startsWith("--")
  );
  return at < 0 ? "" : `, did you mean "${tokens[at - 1]}=${tokens[at]}"?`;
}

/** Converts an error of commander to the words of talosctl 0.9. */
function usageError(error: unknown, flags: Flags): UsageError {
  if (!(error instanceof CommanderError)) return new UsageError(messageOf(error));
  const quoted = /'([^']*)'/.exec(error.message)?.[1] ?? "";
  const long = /--[\w-]+/.exec(quoted)?.[0] ?? quoted;
  switch (error.code) {
    case "commander.unknownOption": {
      const names = Object.entries(flags).filter(([, f]) => !f.hidden).map(([n]) =>
        `--${kebab(n)}`
      );
      return quoted.startsWith("--")
        ? new UnknownWordError(
          long,
          `unknown flag: ${quoted.split("=")[0]}${didYouMean(long, names)}`,
        )
        : new UnknownWordError(
          quoted.slice(0, 2),
          `unknown shorthand flag: '${quoted.slice(1, 2)}' in ${quoted}`,
        );
    }
    case "commander.optionMissingArgument":
      return new UsageError(`flag needs an argument: ${long}`);
    case "commander.invalidArgument": {
      const reason = error.message.slice(error.message.indexOf(" is invalid. ") + 13);
      return new UsageError(`invalid argument for flag ${long}: ${reason}`);
    }
    default:
      return new UsageError(error.message.replace(/^error: /, ""));
  }
}

/**
 * Returns a question for the end of an error message, with the name that starts with `typed` or
 * differs from it in at most two letters. Empty when there is none.
 */
export function didYouMean(typed: string, names: readonly string[]): string {
  const longer = names.filter((name) => typed !== "" && name.startsWith(typed));
  const similar = names.filter((name) =>
    editDistance(typed, name) < Math.min(3, typed.length, name.length)
  );
  const [closest] = (longer.length > 0 ? longer : similar)
    .sort((a, b) => editDistance(typed, a) - editDistance(typed, b));
  return closest === undefined ? "" : `, did you mean "${closest}"?`;
}

/** Returns `value` if it is one of `choices`. @throws {UsageError} otherwise */
export function oneOf<T extends string>(what: string, value: string, choices: readonly T[]): T {
  const found = choices.find((choice) => choice === value);
  if (found !== undefined) return found;
  const near = didYouMean(value, choices);
  throw new UsageError(`unknown ${what} "${value}" (use ${choices.join(", ")})${near}`);
}
