/**
 * What a node does with each setting of Talos 1.x, as a page of the documentation. The results are
 * those of the parser, so the page cannot differ from it.
 */
import { stringify } from "yaml";
import { KINDS } from "./documents/merge.ts";
import { unsupportedField } from "./ignored.ts";
import { parseConfig } from "./parse.ts";
import type { SchemaNode } from "./schema/builder.ts";
import { document } from "./schema/document.ts";
import { type Unsupported, UNSUPPORTED_DOCUMENTS } from "./unsupported.ts";
import { NO_DNS_PROXY } from "./validate/host_rules.ts";
import { unsupported as unsupportedRule } from "./validate/value_rules.ts";

/**
 * The possible results, the mildest first. `accepted` means that a field has no effect and needs
 * none.
 */
const RESULTS = ["works", "accepted", "warning", "refused"] as const;
type Result = typeof RESULTS[number];

/** A field such as `machine.disks[].device` or `LinkConfig.mtu`, or a kind of documents. */
export interface Support {
  readonly path: string;
  /** The release of Talos that has added it. 1.12 also stands for earlier ones. */
  readonly since: string;
  readonly result: Result;
  /** What the message says besides the name. */
  readonly note: string;
}

/** Returns all fields and kinds of Talos 1.x with their release, each after its parent. */
export function talosSettings(): Map<string, string> {
  const text = Deno.readTextFileSync(new URL("testdata/fields_of_1_x.txt", import.meta.url));
  return new Map(
    text.split(/^# /m).slice(1).flatMap((section) => {
      const [since = "", ...paths] = section.trim().split("\n");
      return paths.map((path) => [path, since] as const);
    }),
  );
}

function parentOf(path: string): string {
  return path.replace(/(\[\]|\.\*)?(^|\.)[^.]+$/, "");
}

/** Returns the result for each setting whose parent works. The others share that of the parent. */
export function talosSupport(): Support[] {
  const found = new Map<string, Support>();
  for (const [path, since] of talosSettings()) {
    const parent = parentOf(path);
    if (parent !== "" && found.get(parent)?.result !== "works") continue;
    found.set(path, { path, since, ...isKnown(path) ? ofKnown(path) : ofUnknown(path) });
  }
  return [...found.values()].sort((a, b) => a.path < b.path ? -1 : 1);
}

/**
 * Returns the support for a field that the schema has. It has some fields only because Talos 0.9
 * had them, and a rule refuses those.
 */
function ofKnown(path: string): Pick<Support, "result" | "note"> {
  if (path.endsWith(".hostDNS.enabled")) {
    return {
      result: "warning",
      note: `not supported, ${NO_DNS_PROXY}; \`resolveMemberNames\` needs it`,
    };
  }
  const key = (one: string) => one.split(".").at(-1);
  const [, note] = Object.entries(unsupportedRule.requirements)
    .find(([field]) => key(field) === key(path)) ?? [];
  return note ? { result: "refused", note } : { result: "works", note: "" };
}

/** Splits a path into its kind, if it has one, and its keys. */
function partsOf(path: string): { kind: string | undefined; keys: string[] } {
  const keys = path.replaceAll("[]", ".[]").split(".");
  return { kind: /^[A-Z]/.test(path) ? keys.shift() : undefined, keys };
}

function isKnown(path: string): boolean {
  const { kind, keys } = partsOf(path);
  return schemaAt(kind, keys) !== undefined;
}

function schemaAt(kind: string | undefined, keys: readonly string[]): SchemaNode | undefined {
  let node: SchemaNode | undefined = kind
    ? KINDS.find((one) => one.kind === kind)?.schema
    : document;
  for (const key of keys) {
    if (node?.kind === "object") node = node.fields[key]?.node;
    else if (node?.kind === "list") node = node.item;
    else if (node?.kind === "map") node = node.value;
  }
  return node;
}

function ofUnknown(path: string): Pick<Support, "result" | "note"> {
  const { result, note } = supportFor(path, "any");
  const values = new Set([true, false, rowOf(path)?.nodeValue]);
  const accepted = [...values]
    .filter((value) => value !== undefined && supportFor(path, value).result === "accepted")
    .map((value) => `\`${stringify(value, { flow: true, lineWidth: 0 }).trim()}\``);
  if (result === "accepted" || accepted.length === 0) return { result, note };
  return { result, note: `${note}; accepted if set to ${accepted.join(" or ")}` };
}

/** Returns the row of unsupported.ts for a field or a kind, if there is one. */
function rowOf(path: string): Unsupported | undefined {
  const { kind = "", keys } = partsOf(path);
  const key = keys.at(-1);
  if (key === undefined) return UNSUPPORTED_DOCUMENTS[kind];
  const parent = schemaAt(kind, keys.slice(0, -1));
  return parent?.kind === "object" ? unsupportedField(parent.name, key) : undefined;
}

/** Returns what the parser says about a file that has only this setting. */
export function supportFor(path: string, value: unknown): Pick<Support, "result" | "note"> {
  const { kind, keys } = partsOf(path);
  const tree = keys.reduceRight<unknown>(
    (inner, key) => key === "[]" ? [inner] : { [key]: inner },
    keys.length > 0 || typeof value === "object" ? value : { any: "any" },
  ) as object;
  const main = { version: "v1alpha1", machine: {}, cluster: {} };
  const documents = kind
    ? [main, { apiVersion: "v1alpha1", kind, ...tree }]
    : [{ ...main, ...tree }];
  const text = documents.map((one) => JSON.stringify(one)).join("\n---\n");
  const { errors, unsupported = [], warnings } = parseConfig(text);
  const start = /^(unknown key "\S+":?|document "\w+" is) ?/;
  const found = [...errors, ...unsupported, ...warnings].find(({ message }) => start.test(message));
  if (!found) return { result: "accepted", note: "" };
  const result = warnings.includes(found) ? "warning" : "refused";
  return { result, note: found.message.replace(start, "") };
}

const INTRODUCTION = `<!-- deno-fmt-ignore-file -->

# Settings of Talos 1.x

<!-- Generated by lib/config/docs.ts: change the schema there, not this file. -->

This page shows how a node handles each field and document in Talos 1.12, and the document kinds
added in 1.13 and 1.14. A field that is not listed is handled like its parent. To check a whole
file, including its values, run this project's \`talosctl validate --config FILE --mode metal\`.
For the other differences, see
[Coming from Talos 1.x](../from-talos.md). The fields in the two tables are always accepted when
they are empty.
`;

export function supportMarkdown(): string {
  const all = talosSupport();
  const having = (result: Result) => all.filter((one) => one.result === result);
  const name = ({ path, since }: Support) => `\`${path}\`${since === "1.12" ? "" : ` (${since})`}`;
  const table = (result: Result) => [
    "| Setting | Message |\n|---|---|",
    ...having(result).map((one) => `| ${name(one)} | ${one.note} |`),
  ];
  return [
    INTRODUCTION,
    "## Refused\n",
    "Ignoring these could give the node a different disk, address or security setting than you",
    "intended, so the node rejects the file and keeps its current configuration.\n",
    ...table("refused"),
    "\n## Ignored with a warning\n",
    ...table("warning"),
    "\n## Accepted\n",
    "These have no effect. They cause no warning because generated files contain them.\n",
    ...having("accepted").map((one) => `- ${name(one)}`),
    "\n## Working\n",
    "The [reference](configuration.md) describes the fields and their limits, and",
    "[Coming from Talos 1.x](../from-talos.md#files-of-talos-1x) describes the documents. Some",
    "values are rejected, such as `up: false` and `vlanMode: 802.1ad`.\n",
    ...workingList(having("works")),
    "",
  ].join("\n");
}

/** Returns a line with the fields of each kind, and of each object near the top. */
function workingList(working: readonly Support[]): string[] {
  const isShown = (parent: string) =>
    parent !== "" && parent.split(".").length <= (/^[A-Z]/.test(parent) ? 1 : 3);
  return [...Map.groupBy(working, ({ path }) => parentOf(path))]
    .filter(([parent]) => isShown(parent))
    .map(([parent, fields]) =>
      `- \`${parent}\`: ${fields.map(({ path }) => path.split(".").at(-1)).join(", ")}`
    );
}
