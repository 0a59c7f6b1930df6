/** Flags of scripts that need no commands or help, or that pass their flags on. */
import { parseArgs, type ParseArgsConfig } from "node:util";
import { UsageError } from "./command.ts";

/** Returns the error for a second occurrence of a flag that takes one value. */
export function repeatedFlag(name: string): UsageError {
  return new UsageError(`flag --${name} can only be given once`);
}

/**
 * Like `parseArgs()` of Node.js, which would keep only the last value of a repeated flag.
 * @throws {UsageError} for such a flag
 */
export function parseOptions<T extends ParseArgsConfig>(
  config: T,
): ReturnType<typeof parseArgs<T>> {
  const seen = new Set<string>();
  for (const token of parseArgs({ ...config as ParseArgsConfig, tokens: true }).tokens) {
    if (token.kind !== "option") continue;
    const { type, multiple } = config.options?.[token.name] ?? {};
    if (type === "string" && !multiple && seen.has(token.name)) throw repeatedFlag(token.name);
    seen.add(token.name);
  }
  return parseArgs(config);
}

/**
 * Returns `args` after those of the `defaults`, by name without dashes, that `args` does not set.
 */
export function withDefaults(
  defaults: Readonly<Record<string, string>>,
  args: readonly string[],
): string[] {
  const given = new Set(args.map((word) => word.split("=")[0]));
  const unset = Object.entries(defaults).filter(([name]) => !given.has(`--${name}`));
  return [...unset.flatMap(([name, value]) => [`--${name}`, value]), ...args];
}
