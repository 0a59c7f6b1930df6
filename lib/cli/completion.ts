import { printable } from "$lib/text/mod.ts";
import { type Candidate, type Flag, type Flags, kebab, summaryOf } from "./command.ts";
import { parse } from "./parse.ts";
import { locate, type Located, type Program } from "./program.ts";

/** Suggestions for a shell, and whether it should add file names. */
export interface Completion {
  readonly candidates: readonly Candidate[];
  readonly files: boolean;
}

const NOTHING: Completion = { candidates: [], files: false };

/** Returns suggestions for the last of `words`, which may be empty. */
export async function complete<S>(
  program: Program<S>,
  words: readonly string[],
): Promise<Completion> {
  const typed = words.at(-1) ?? "";
  const before = words.slice(0, -1);
  if (before[0] === "help") return await helpTopics(program, before.slice(1), typed);
  let at: Located<S>;
  try {
    at = await locate(program, before);
  } catch {
    return NOTHING;
  }
  const flags = { ...at.inherited, ...at.command.flags };
  const [, name = "", value = ""] = /^(--[\w-]+=)(.*)$/s.exec(typed) ?? [];
  const assigned = valueFlag(name.slice(0, -1), flags);
  if (assigned) {
    const { candidates, files } = await valuesOf(program, at, assigned, value);
    return { candidates: withPrefix(name, candidates), files };
  }
  const found = valueFlag(before.at(-1) ?? "", flags);
  // The flag without a value is the last word, which the parser would reject.
  if (found) return await valuesOf(program, { ...at, rest: at.rest.slice(0, -1) }, found, typed);
  if (typed.startsWith("-")) return { candidates: flagCandidates(flags, typed), files: false };
  if (at.command.children.length > 0) return await childCandidates(at, typed);
  return await argumentCandidates(program, at, typed);
}

/** Returns the commands that `help` can describe after `before`. */
async function helpTopics<S>(
  program: Program<S>,
  before: readonly string[],
  typed: string,
): Promise<Completion> {
  try {
    return await childCandidates(await locate(program, before), typed);
  } catch {
    return NOTHING;
  }
}

type NamedFlag = readonly [name: string, flag: Flag<unknown>];

function valueFlag(word: string, flags: Flags): NamedFlag | undefined {
  if (!word.startsWith("-")) return undefined;
  return Object.entries(flags).find(([name, flag]) =>
    flag.kind !== "bool" && (word === `--${kebab(name)}` || word === `-${flag.short}`)
  );
}

async function valuesOf<S>(
  program: Program<S>,
  at: Located<S>,
  [name, flag]: NamedFlag,
  typed: string,
): Promise<Completion> {
  const fixed = (flag.choices ?? flag.examples)?.map((value) => ({ value }));
  // Suggest the last item of a list.
  const items = flag.kind === "strings" ? typed.slice(0, typed.lastIndexOf(",") + 1) : "";
  try {
    const known = fixed ?? await program.completeFlag?.(sessionOf(program, at).session, name);
    if (known) {
      const others = known.filter(({ value }) => !items.split(",").includes(value));
      const candidates = withPrefix(items, matching(others, typed.slice(items.length)));
      return { candidates, files: false };
    }
  } catch {
    return NOTHING;
  }
  return { candidates: [], files: flag.kind === "string" || flag.kind === "stringArray" };
}

function withPrefix(prefix: string, candidates: readonly Candidate[]): Candidate[] {
  return candidates.map((candidate) => ({ ...candidate, value: prefix + candidate.value }));
}

/** Returns a session for an incomplete command line, and its arguments. */
function sessionOf<S>(
  program: Program<S>,
  at: Located<S>,
): { session: S; args: readonly string[] } {
  const optional = Object.fromEntries(
    Object.entries({ ...at.inherited, ...at.command.flags })
      .map(([name, flag]) => [name, { ...flag, required: false }]),
  );
  const parsed = parse(at.rest, optional, { usage: "", min: 0, max: Infinity });
  return { session: program.session(parsed), args: parsed.args };
}

function flagCandidates(flags: Flags, typed: string): Candidate[] {
  const shown = Object.entries(flags)
    .filter(([, flag]) => !flag.hidden)
    .map(([name, flag]) => ({ value: `--${kebab(name)}`, summary: flag.summary }));
  return matching([...shown, { value: "--help", summary: "show help" }], typed);
}

async function childCandidates<S>(at: Located<S>, typed: string): Promise<Completion> {
  const children = at.command.children.filter((child) => !child.hidden);
  const candidates = await Promise.all(
    children.filter((child) => child.names[0].startsWith(typed))
      .map(async (child) => ({ value: child.names[0], summary: await summaryOf(child) })),
  );
  return { candidates, files: false };
}

async function argumentCandidates<S>(
  program: Program<S>,
  at: Located<S>,
  typed: string,
): Promise<Completion> {
  if (!at.command.complete) return { candidates: [], files: at.command.args.max > 0 };
  try {
    const { session, args } = sessionOf(program, at);
    const candidates = await at.command.complete(session, args);
    return { candidates: matching(candidates, typed), files: false };
  } catch {
    // Suggest nothing instead of printing an error, for example when a node is unreachable.
    return NOTHING;
  }
}

function matching(candidates: readonly Candidate[], typed: string): Candidate[] {
  return candidates.filter(({ value }) => value.startsWith(typed));
}

/**
 * Formats suggestions for the completion scripts: one per line, then `:files` or `:none`. Leaves
 * out names with control characters, which may come from a node.
 */
export function completionLines({ candidates, files }: Completion): string {
  const lines = candidates.filter(({ value }) => printable(value) === value)
    .map(({ value, summary }) => summary ? `${value}\t${printable(summary)}` : value);
  return [...lines, files ? ":files" : ":none"].join("\n") + "\n";
}

/** The shells with a completion script. */
export const SHELLS = ["bash", "fish", "zsh"] as const;
/** One of {@link SHELLS}. */
export type Shell = typeof SHELLS[number];

/**
 * Returns the script that adds completion for `program` to a shell. It calls the program itself
 * (`<program> __complete <words>`), so it never becomes outdated.
 */
export function completionScript(shell: Shell, program: string): string {
  return { bash, fish, zsh }[shell](program);
}

function bash(program: string): string {
  return `# bash completion for ${program}
_${program}_complete() {
  local line files=0 cut= word=\${COMP_WORDS[COMP_CWORD]}
  local before=\${COMP_LINE:0:COMP_POINT}
  local -a answers=() words=()
  # Bash splits words at "=" and ":" and replaces only the last part.
  read -r -a words <<< "$before"
  case "$before" in *[[:space:]]) words+=("") ;; esac
  local typed=\${words[\${#words[@]}-1]}
  case "$word" in *[!=:]*) ;; *) word= ;; esac
  case "$typed" in *"$word") cut=\${typed%"$word"} ;; esac
  while IFS= read -r line; do
    case "$line" in
      :files) files=1; continue ;;
      :none) continue ;;
    esac
    line=\${line%%$'\\t'*}
    line=\${line#"$cut"}
    # A name from a node must not become a command.
    case "$line" in *[!A-Za-z0-9_./:=@%+,-]*) printf -v line %q "$line" ;; esac
    answers+=("$line")
  done < <("\${words[0]}" __complete -- "\${words[@]:1}" 2>/dev/null)
  COMPREPLY=("\${answers[@]}")
  if [ "$files" = 1 ]; then
    compopt -o filenames 2>/dev/null
    while IFS= read -r line; do COMPREPLY+=("$line"); done < <(compgen -f -- "$word")
  fi
}
complete -F _${program}_complete ${program}
`;
}

function zsh(program: string): string {
  return `#compdef ${program}
_${program}() {
  local line files=0
  local -a answers
  for line in "\${(@f)$("\${words[1]}" __complete -- "\${(@)words[2,CURRENT]}" 2>/dev/null)}"; do
    case "$line" in
      :files) files=1 ;;
      :none|'') ;;
      *$'\\t'*) answers+=("\${\${line%%$'\\t'*}//:/\\\\:}:\${line#*$'\\t'}") ;;
      *) answers+=("\${line//:/\\\\:}") ;;
    esac
  done
  (( \${#answers} )) && _describe '${program}' answers
  (( files )) && _files
  return 0
}
if [ "$funcstack[1]" = "_${program}" ]; then
  _${program} "$@"
else
  compdef _${program} ${program}
fi
`;
}

function fish(program: string): string {
  return `# fish completion for ${program}
function __${program}_complete
  set -l words (commandline -opc) (commandline -ct)
  for line in ($words[1] __complete -- $words[2..-1] 2>/dev/null)
    switch $line
      case ':files'
        __fish_complete_path (commandline -ct)
      case ':none'
      case '*'
        echo $line
    end
  end
end
complete -c ${program} -f -a '(__${program}_complete)'
`;
}
