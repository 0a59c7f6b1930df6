import type { Example, Field, ObjectNode, RawScalar, SchemaNode } from "./schema/builder.ts";
import { document, type RawConfig } from "./schema/document.ts";

export interface EncodeOptions {
  /** Adds the first line of each field's documentation as a comment. Default: true. */
  readonly comments?: boolean;
  /** Adds examples of absent fields, commented out. */
  readonly examples?: boolean;
}

/** Longer lines get no comment after them, because it would be off the screen. */
const LONG_LINE = 120;

/** Returns a configuration as YAML, with documentation as comments. */
export function encodeConfig(config: RawConfig, options: EncodeOptions = {}): string {
  const lines = objectLines(document, config as Record<string, unknown>, {
    comments: options.comments ?? true,
    examples: options.examples ?? false,
  });
  return `${lines.join("\n")}\n`;
}

/** Returns one field as it would appear in a file, for the documentation. */
export function encodeExample(key: string, field: Field, example: Example): string {
  const lines = fieldLines(key, field, example.value, { comments: false, examples: false });
  return `${lines.join("\n")}\n`;
}

type Options = Required<EncodeOptions>;
type Values = Readonly<Record<string, unknown>>;

function objectLines(schema: ObjectNode, values: Values, options: Options): string[] {
  const lines: string[] = [];
  for (const [key, field] of Object.entries(schema.fields)) {
    const value = values[key];
    if (value !== undefined) lines.push(...fieldLines(key, field, value, options));
  }
  if (options.examples) lines.push(...exampleLines(schema, values));
  return lines;
}

/** Returns the absent fields, commented out, each below its documentation. */
function exampleLines(schema: ObjectNode, values: Values): string[] {
  const lines: string[] = [];
  for (const [key, field] of Object.entries(schema.fields)) {
    const examples = field.examples ?? [];
    if (values[key] !== undefined || examples.length === 0) continue;
    lines.push("", `# # ${summary(field)}`);
    if (examples.some((example) => example.name)) lines.push("");
    for (const example of examples) {
      if (example.name) lines.push(`# # ${example.name}`);
      const shown = fieldLines(key, field, example.value, { comments: true, examples: false });
      // The field's own comment is already above.
      const body = shown[0]?.startsWith("# ") ? shown.slice(1) : stripSummary(shown, field);
      lines.push(...body.map((line) => (line === "" ? "#" : `# ${line}`)));
    }
  }
  return lines;
}

function stripSummary(lines: string[], field: Field): string[] {
  const [first = "", ...rest] = lines;
  const comment = ` # ${summary(field)}`;
  return [first.endsWith(comment) ? first.slice(0, -comment.length) : first, ...rest];
}

function fieldLines(key: string, field: Field, value: unknown, options: Options): string[] {
  const { node } = field;
  const comment = options.comments ? summary(field) : "";
  const lines = entryLines(key, node, value, options, comment);
  // Only an empty object has a single line.
  if (node.kind !== "object" || !options.examples || lines.length > 1) return lines;
  const shown = exampleLines(node, {}).slice(1);
  return shown.length === 0
    ? lines
    : [...commentLines(comment), `${inlineScalar(key)}: {}`, ...indent(shown)];
}

/** Returns the lines of a value below its key, or the text on the key's line when it is empty. */
function nodeLines(node: SchemaNode, value: unknown, options: Options): string[] | string {
  switch (node.kind) {
    case "scalar": {
      const written = node.scalar.write(value);
      return inlineScalar(written);
    }
    case "list": {
      const items = value as readonly unknown[];
      if (items.length === 0) return "[]";
      return items.flatMap((item) => itemLines(node.item, item, options));
    }
    case "map": {
      const entries = Object.entries(value as Values);
      if (entries.length === 0) return "{}";
      return entries.flatMap(([key, item]) => entryLines(key, node.value, item, options));
    }
    case "object": {
      const set = Object.values(value as Values).some((item) => item !== undefined);
      return set ? objectLines(node, value as Values, options) : "{}";
    }
  }
}

function itemLines(node: SchemaNode, item: unknown, options: Options): string[] {
  const body = nodeLines(node, item, options);
  if (typeof body === "string") return [`- ${body}`];
  const [first = "", ...rest] = body;
  return [`- ${first}`, ...rest.map((line) => (line === "" ? "" : `  ${line}`))];
}

function entryLines(
  key: string,
  node: SchemaNode,
  item: unknown,
  options: Options,
  comment = "",
): string[] {
  const name = inlineScalar(key);
  const written = node.kind === "scalar" ? node.scalar.write(item) : undefined;
  const block = typeof written === "string" ? blockScalar(written) : undefined;
  if (block) return [...commentLines(comment), `${name}: ${block.header}`, ...indent(block.lines)];
  const body = nodeLines(node, item, options);
  return typeof body === "string"
    ? [withComment(`${name}: ${body}`, comment)]
    : [...commentLines(comment), `${name}:`, ...indent(body)];
}

function commentLines(comment: string): string[] {
  return comment === "" ? [] : [`# ${comment}`];
}

function withComment(line: string, comment: string): string {
  return comment === "" || line.length > LONG_LINE ? line : `${line} # ${comment}`;
}

function indent(lines: readonly string[]): string[] {
  return lines.map((line) => (line === "" ? "" : `    ${line}`));
}

/** Returns the first line of a field's documentation. */
export function summary(field: Field): string {
  return field.doc.split("\n", 1)[0] ?? "";
}

/** Unquoted words that YAML 1.1 or 1.2 readers do not take as strings. */
const NON_STRING =
  /^(~|null|true|false|yes|no|on|off|y|n|[-+]?(\d[\d_]*(\.[\d_]*)?(e[-+]?\d+)?|\.\d+|\.inf)|0[xob][\da-f_]+|\.nan|\d{4}-\d{1,2}-\d{1,2}.*|[-+]?\d[\d_]*(:[0-5]?\d)+(\.\d*)?|<<|=)$/i;

/** Returns a value as YAML on one line. */
export function inlineScalar(value: string | number | boolean | RawScalar): string {
  if (typeof value === "object") return escaped(value.raw);
  if (typeof value !== "string") return String(value);
  return isUnquoted(value) ? value : escaped(JSON.stringify(value));
}

/** Reports whether a string needs no quotes. */
function isUnquoted(value: string): boolean {
  return value !== "" && value.length < 100_000 &&
    /^[A-Za-z0-9_./(\\<$^+~;=-]/.test(value) &&
    !/^(-|\.\.\.|---)(\s|$)/.test(value) &&
    /^[\x20-\x7E]*$/.test(value) &&
    !/: |:$| #|^\s|\s$/.test(value) &&
    !NON_STRING.test(value);
}

function escaped(json: string): string {
  // JSON is valid YAML except for a few characters that YAML requires to be escaped.
  return json.replace(
    /[\x7F-\x9F\u2028\u2029\uFEFF\uFFFE\uFFFF]/g,
    (char) => `\\u${char.charCodeAt(0).toString(16).padStart(4, "0")}`,
  );
}

/**
 * Returns a multi-line string as a literal block, or undefined when YAML cannot represent it as
 * one.
 */
function blockScalar(value: string): { header: string; lines: string[] } | undefined {
  if (
    !value.includes("\n") || /^[\s#]/.test(value) || /[^\t\n\x20-\x7E\u00A0-\uD7FF]/.test(value)
  ) {
    return undefined;
  }
  if (/[ \t]$/.test(value)) return undefined;
  const body = value.replace(/(?<!\n)\n+$/, "");
  const trailing = value.length - body.length;
  const lines = body.split("\n");
  if (trailing > 1) lines.push(...Array.from({ length: trailing - 1 }, () => ""));
  return { header: trailing === 0 ? "|-" : trailing === 1 ? "|" : "|+", lines };
}
