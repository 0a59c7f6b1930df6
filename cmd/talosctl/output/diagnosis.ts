/** Prints a diagnosis in a few lines. */
import {
  type Diagnosis,
  type DiagnosisWithHistory,
  type Explanation,
  type Finding,
  quotation,
} from "$lib/diagnosis/mod.ts";
import { problemType } from "$lib/problems/mod.ts";
import { printable, quoted } from "$lib/text/mod.ts";
import { QUOTED_COMMAND } from "./commands.ts";

/** Number of causes that are explained, and of the consequences and nodes that are named. */
const MAX_SHOWN = 3;
const WIDTH = 100;
const LABEL_WIDTH = 10;
const MAX_EVENT_LENGTH = 300;

/** Explains the first causes that matter, and gives each other one a line. */
export function diagnosisLines({ nodes, causes }: Diagnosis, { all = false } = {}): string[] {
  // Of the causes with the same remedy, such as two images of one registry, one is enough.
  const worthABlock = causes.filter(({ code, remedy, headline, starting }, at) => {
    if (headline !== undefined) return at === 0 || !starting;
    return causes.findIndex((one) => one.code === code && one.remedy === remedy) === at;
  });
  const shown = all ? causes : worthABlock.slice(0, MAX_SHOWN);
  const where = (some: readonly string[]) => placeText(some, nodes, all);
  const heading = (cause: Finding) =>
    isAboutNodes(cause) ? `${where(cause.nodes)}: ${title(cause)}` : title(cause);
  const blocks = shown.map((cause) => [
    `${heading(cause)} [${cause.code}]`,
    ...row("What", [detailText(cause)], detailUnit(cause)),
    ...row("Log", cause.log ?? []),
    ...row("Since", sinceLines(cause)),
    ...row("Changes", changeLines(cause)),
    ...row(
      "Effects",
      limited(
        cause.consequences.map((one) =>
          !isAboutNodes(one) || one.nodes.join() === cause.nodes.join()
            ? title(one)
            : `${title(one)} on ${where(one.nodes)}`
        ),
        all,
      ),
    ),
    ...row("Cause", cause.causeKnown ? [] : ["unknown"]),
    ...row("Hint", cause.hint === undefined ? [] : [cause.hint]),
    ...row("To do", problemType(cause.code).isHistory ? [] : [cause.remedy], WORD_OR_QUOTATION),
  ]);
  const others = causes.filter((cause) => !shown.includes(cause)).map((cause) =>
    `  ${heading(cause)}${cause.confirmed ? "" : " (new)"}`
  );
  if (others.length > 0) blocks.push(["Other problems (use --all for details):", ...others]);
  return blocks.flatMap((block, at) => at === 0 ? block : ["", ...block]).map(printable);
}

/** Gives each event that is over one line. Without `all`, it shortens the list and the lines. */
export function historyLines(
  { nodes, history }: DiagnosisWithHistory,
  { all = false } = {},
): string[] {
  const texts = history.map((event) => {
    const when = `${span(event.ageSeconds ?? 0)} ago on ${placeText(event.nodes, nodes, all)}`;
    // With many spaces, a worker could make the terminal show its text as a line of ours.
    const text = `${when}: ${title(event)}: ${detailText(event)}`.replace(/\s+/g, " ");
    return all || text.length <= MAX_EVENT_LENGTH ? text : `${text.slice(0, MAX_EVENT_LENGTH)}...`;
  });
  return limited(texts, all).map((text) => printable(`Earlier: ${text}`));
}

/** Names some of the nodes. Of several, only those that do not answer get their host names. */
function placeText(some: readonly string[], nodes: Diagnosis["nodes"], all: boolean): string {
  const names = some.map((name) => {
    const { hostname = "", answers = true } = nodes.find(({ node }) => node === name) ?? {};
    const isKnown = hostname !== "" && hostname !== name;
    return isKnown && (some.length === 1 || !answers) ? `${name} (${hostname})` : name;
  });
  return limited(names, all).join(", ");
}

/** Returns the facts of a problem, marked as a quotation if a worker or a pod can write them. */
function detailText({ code, detail, quotedFrom }: Finding): string {
  if (quotedFrom !== undefined) return quotation({ node: quotedFrom }, detail);
  return problemType(code).quotesPods ? quoted(detail) : detail;
}

/** Whether a worker or a pod has written the detail of a finding. */
export function isForeignText({ code, quotedFrom }: Finding): boolean {
  return quotedFrom !== undefined || Boolean(problemType(code).quotesPods);
}

/** A headline names the node itself if that matters. */
function isAboutNodes({ code, headline, nodes }: Finding): boolean {
  return headline === undefined && nodes.length > 0 && !problemType(code).isClusterWide;
}

function title({ code, summary, subject, headline }: Finding): string {
  if (headline !== undefined) return headline;
  if (code === "service.down") return `${subject} is down`;
  return subject === "" ? summary : `${summary} (${subject})`;
}

function changeLines({ changes, uncheckedSecrets }: Explanation): string[] {
  return [
    ...changes.map((one) => `${one.description}, ${span(one.secondsBefore)} earlier`),
    ...uncheckedSecrets ? [`not checked for changes: ${uncheckedSecrets.join(", ")}`] : [],
  ];
}

function sinceLines({ since, ageSeconds = 0, mayBeOlder, confirmed }: Explanation): string[] {
  if (since === undefined) return [];
  const caveat = confirmed ? "" : "; this is new and may resolve on its own";
  return [`${ageText(ageSeconds, mayBeOlder)}, ${since}${caveat}`];
}

function ageText(seconds: number, mayBeOlder = false): string {
  if (!mayBeOlder) return `${span(seconds)} ago`;
  return seconds < 1 ? "unknown, first noticed just now" : `at least ${span(seconds)} ago`;
}

function limited(items: readonly string[], all: boolean): readonly string[] {
  if (all || items.length <= MAX_SHOWN + 1) return items;
  return [...items.slice(0, MAX_SHOWN), `and ${items.length - MAX_SHOWN} more`];
}

const WORD = /\S+/g;
/**
 * Advice has its commands in double quotes. Each stays on one line, so that it can be pasted. A
 * path that `shellWord()` has quoted can contain double quotes, too.
 */
const WORD_OR_QUOTATION = /"(?: '(?:[^']|'\\'')*'|[^"])*"\S*|\S+/g;
const WORD_OR_COMMAND = new RegExp(`${QUOTED_COMMAND.source}\\S*|\\S+`, "g");

/** Keeps our own commands on one line. Others could use a long line to imitate our layout. */
function detailUnit(finding: Finding): RegExp {
  return isForeignText(finding) || finding.detail.includes("“") ? WORD : WORD_OR_COMMAND;
}

/** Returns the lines of a label and its texts. Never splits a match of `unit`. */
function row(label: string, texts: readonly string[], unit = WORD): string[] {
  const lines = texts.flatMap((text) => {
    const parts: string[] = [];
    for (const word of text.match(unit) ?? []) {
      const joined = `${parts.at(-1)} ${word}`;
      if (parts.length > 0 && joined.length <= WIDTH - LABEL_WIDTH - 2) {
        parts[parts.length - 1] = joined;
      } else parts.push(word);
    }
    return parts;
  });
  return lines.map((line, at) => `  ${(at === 0 ? `${label}:` : "").padEnd(LABEL_WIDTH)}${line}`);
}

/** Formats a duration with its largest unit. */
function span(seconds: number): string {
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 2 * 3_600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 2 * 86_400) return `${Math.floor(seconds / 3_600)} h`;
  return `${Math.floor(seconds / 86_400)} days`;
}
