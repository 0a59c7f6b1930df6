/** Manual pages in the format of man(7). */
import type { Flags } from "./command.ts";
import {
  allCommands,
  flagRows,
  globalFlags,
  type Program,
  type Resolved,
  usageLine,
} from "./program.ts";

/** The footer of the pages. */
export interface ManualSource {
  readonly version: string;
  /** Such as `2026-01-31`. */
  readonly date: string;
}

/** Returns a page for the program and for each visible command, by the name of its file. */
export async function manPages<S>(
  program: Program<S>,
  source: ManualSource,
): Promise<Map<string, string>> {
  const commands = await allCommands(program);
  return new Map(commands.map((at) => [`${pageName(at)}.1`, page(at, commands, source)]));
}

function pageName<S>({ path }: Resolved<S>): string {
  return path.join("-");
}

function page<S>(at: Resolved<S>, all: readonly Resolved<S>[], source: ManualSource): string {
  const isParent = (one: Resolved<S>, child: Resolved<S>) =>
    one.path.join(" ") === child.path.slice(0, -1).join(" ");
  const link = (to: Resolved<S>) => `.BR ${escaped(pageName(to))} (1)`;
  const sections: Record<string, readonly string[]> = {
    "NAME": [`${escaped(pageName(at))} \\- ${escaped(at.summary)}`],
    "SYNOPSIS": [escaped(usageLine(at))],
    "DESCRIPTION": paragraphs(at.command.description || at.summary),
    "ALIASES": at.aliases.length > 0 ? [escaped(at.aliases.join(", "))] : [],
    "COMMANDS": all.filter((one) => isParent(at, one))
      .flatMap((child) => [".TP", link(child), escaped(child.summary)]),
    "OPTIONS": options(at.command.flags, at.path.at(-1)),
    "GLOBAL OPTIONS": options(globalFlags(at)),
    "SEE ALSO": all.filter((one) => isParent(one, at)).map(link),
  };
  return [
    `.TH ${pageName(at).toUpperCase()} 1 ${source.date} "${at.path[0]} ${source.version}"`,
    // Hyphenation would change the names of commands and flags.
    ...[".nh", ".ad l"],
    ...Object.entries(sections)
      .flatMap(([title, lines]) => lines.length > 0 ? [`.SH ${title}`, ...lines] : []),
    "",
  ].join("\n");
}

function options(flags: Flags, helpFor?: string): string[] {
  return flagRows(flags, helpFor)
    .flatMap(([name, summary]) => [".TP", `\\fB${escaped(name.trim())}\\fR`, escaped(summary)]);
}

/** Paragraphs with indented lines are examples or tables, and keep their line breaks. */
function paragraphs(text: string): string[] {
  return text.trim().split(/\n{2,}/).flatMap((paragraph, index) => [
    ...index > 0 ? [".PP"] : [],
    ...paragraph.includes("\n ") || paragraph.startsWith(" ")
      ? [".nf", escaped(paragraph), ".fi"]
      : [escaped(paragraph)],
  ]);
}

/** Characters that roff would interpret, or replace by others that a shell does not understand. */
const SPECIAL: Readonly<Record<string, string>> = {
  "\\": "\\e",
  "-": "\\-",
  "'": "\\(aq",
  "`": "\\(ga",
  "~": "\\(ti",
  "^": "\\(ha",
};

function escaped(text: string): string {
  const unicode = (one: string) =>
    `\\[u${one.codePointAt(0)!.toString(16).toUpperCase().padStart(4, "0")}]`;
  return text.replace(/[\\\-'`~^]|\P{ASCII}/gu, (one) => SPECIAL[one] ?? unicode(one))
    .replace(/^\./gm, "\\&.");
}
