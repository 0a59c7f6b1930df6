/**
 * A framework for command line programs: typed flags, commands that are loaded on demand, help,
 * suggestions for typing errors, tables and shell completion.
 *
 * @example A program with one command
 * ```ts
 * import { command, entry, execute, flag } from "$lib/cli/mod.ts";
 *
 * const hello = command({
 *   summary: "Greet",
 *   flags: { loud: flag.boolean("Shout") },
 *   async run(flags, say: (text: string) => void) {
 *     say(flags.loud ? "HELLO" : "hello");
 *   },
 * });
 * const lines: string[] = [];
 * const program = {
 *   name: "greeter",
 *   description: "Greets",
 *   globals: {},
 *   commands: [entry(["hello"], hello)],
 *   session: () => (text: string) => void lines.push(text),
 * };
 * const code = await execute(program, ["hello", "--loud"], { out: () => {}, err: () => {} });
 * if (code !== 0 || lines[0] !== "HELLO") throw new Error("the greeter is broken");
 * ```
 *
 * @module
 */
export {
  type Arguments,
  type Candidate,
  type Command,
  command,
  type CommandSpec,
  type Entry,
  entry,
  exactly,
  ExitStatus,
  type Flag,
  flag,
  type FlagOptions,
  type Flags,
  group,
  InterruptError,
  kebab,
  parseDurationMs,
  splitList,
  UsageError,
  type Values,
} from "./command.ts";
export { complete, completionLines, completionScript, type Shell, SHELLS } from "./completion.ts";
export { manPages } from "./man.ts";
export { parseOptions, withDefaults } from "./options.ts";
export { commandReference, execute, type Output, type Program } from "./program.ts";
export { didYouMean, oneOf, parse, type Parsed } from "./parse.ts";
export { Steps, type StepsOutput } from "./steps.ts";
export { LiveTable, tabulate } from "./table.ts";
export { formatDuration } from "$lib/text/mod.ts";
