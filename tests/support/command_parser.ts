/** Finds the talosctl commands that a user might paste, and parses them without running them. */
import { execute, ExitStatus } from "$lib/cli/mod.ts";
import { denoHost } from "../../cmd/talosctl/host.ts";
import { talosctl } from "../../cmd/talosctl/program.ts";

/** Stands for a part of a string that is known only at run time. */
export const VALUE = "\u{fffc}";

/** Returns the strings in a source file, with concatenations joined. Needs `deno test`. */
export function stringsIn(path: string, code: string): string[] {
  const found: string[] = [];
  const visit = (
    node: Deno.lint.Literal | Deno.lint.TemplateLiteral | Deno.lint.BinaryExpression,
  ) => {
    if (isConcatenation(node.parent)) return;
    const isAdvice = path.startsWith("lib/problems/") && isAdviceArgument(node);
    found.push(isAdvice ? adviceCommand(textOf(node)) : textOf(node));
  };
  const create = () => ({ Literal: visit, TemplateLiteral: visit, BinaryExpression: visit });
  Deno.lint.runPlugin({ name: "strings", rules: { collect: { create } } }, path, code);
  return found;
}

function isConcatenation(node: Deno.lint.Node): node is Deno.lint.BinaryExpression {
  return node.type === "BinaryExpression" && node.operator === "+";
}

/** Whether a string is the first argument of `talosctl()` from lib/problems. */
function isAdviceArgument(node: Deno.lint.Node & { parent: Deno.lint.Node }): boolean {
  const { parent } = node;
  if (parent.type !== "CallExpression" || parent.arguments[0] !== node) return false;
  return parent.callee.type === "Identifier" && parent.callee.name === "talosctl";
}

function adviceCommand(words: string): string {
  return `"talosctl ${words.replace(/\{\w+\}/g, VALUE)}"`;
}

function textOf(node: Deno.lint.Node): string {
  if (node.type === "Literal" && typeof node.value === "string") return node.value;
  if (node.type === "TemplateLiteral") return node.quasis.map(({ cooked }) => cooked).join(VALUE);
  if (isConcatenation(node)) return textOf(node.left) + textOf(node.right);
  return VALUE;
}

const QUOTED = /(["'`])((?:sudo |dist\/)?talosctl .*?)\1/g;
/** An example in a help text, a string that is only a command, or a command after a colon. */
const UNQUOTED = /(?:^ *|: )((?:sudo |dist\/)?talosctl .*)$/gm;

/** Returns the commands in a message or a help text. */
export function commandsIn(text: string): string[] {
  const joined = text.replace(/\\\n\s*/g, "");
  const quoted = [...joined.matchAll(QUOTED)].map(([, , line = ""]) => line);
  const unquoted = [...joined.matchAll(UNQUOTED)].map(([, line = ""]) => line);
  return [...quoted, ...unquoted].flatMap(talosctlCalls);
}

/** Returns the calls of talosctl in a line of a shell script, without redirections. */
export function talosctlCalls(line: string): string[] {
  return line.replace(/\s#.*$/, "").split(/ (?:\||&&) /)
    .map((command) => command.trim().replace(/^(\w+=\S+ |sudo )*(dist\/)?/, ""))
    .map((command) => command.replace(/ >>? ?\S+$/, ""))
    .filter((command) => command.startsWith("talosctl "));
}

/** What a run-time value can be: a word or a number, a duration, a command, or optional flags. */
const SAMPLES = ["1", "1s", "reboot", ""];

/** Returns why a shell or talosctl would reject a command, or undefined if both accept it. */
export async function parseFault(command: string): Promise<string | undefined> {
  const unquoted = command.replace(/'[^']*'|"[^"]*"/g, "");
  if (/<\w|\.\.\.|[[\]]/.test(unquoted)) return "write placeholders in capitals, such as FILE";
  const errors: string[] = [];
  for (const sample of SAMPLES) errors.push(await usageError(command.replaceAll(VALUE, sample)));
  return errors.includes("") ? undefined : errors[0];
}

/** Returns the first line that talosctl prints if it rejects a command, or an empty string. */
async function usageError(command: string): Promise<string> {
  const [, ...args] = (command.match(/(?:'[^']*'|"[^"]*"|\S)+/g) ?? [])
    .map((word) => word.replace(/'([^']*)'|"([^"]*)"/g, "$1$2"));
  let printed = "";
  const output = { out: () => {}, err: (text: string) => void (printed += text) };
  // The session is created after the arguments are parsed, and before the command runs.
  const session = () => {
    throw new ExitStatus(0);
  };
  const program = { ...talosctl(output, denoHost({ HOME: "/nonexistent" }, output)), session };
  return await execute(program, args, output) === 0 ? "" : printed.split("\n")[0] ?? "";
}
