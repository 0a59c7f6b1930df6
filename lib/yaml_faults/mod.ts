/**
 * Describes mistakes in YAML without quoting the text. The messages of the parser contain the part
 * that it could not read, and that may be a key or a password.
 *
 * @module
 */
import { type Document, type ErrorCode, isAlias, type ToJSOptions, visit } from "yaml";

const QUOTE_IT = "put the value in single quotes";

const REASONS: Readonly<Record<ErrorCode, string>> = {
  ALIAS_PROPS: "an alias cannot have an anchor or a tag",
  BAD_ALIAS: `invalid alias or anchor name; for a literal * or &, ${QUOTE_IT}`,
  BAD_COLLECTION_TYPE: "the YAML tag does not match the value's type",
  BAD_DIRECTIVE: "the line starts with % but is not a valid directive",
  BAD_DQ_ESCAPE: `invalid backslash escape sequence; ${QUOTE_IT}`,
  BAD_INDENT: "the indentation is wrong, or a bracket is not closed",
  BAD_PROP_ORDER: "an anchor or a tag is in the wrong place",
  BAD_SCALAR_START: `a value starts with a reserved character; ${QUOTE_IT}`,
  BLOCK_AS_IMPLICIT_KEY: 'a key is indented too far, or an unquoted value contains ": "',
  BLOCK_IN_FLOW: "block syntax is not allowed inside brackets",
  DUPLICATE_KEY: "duplicate key",
  IMPOSSIBLE: "internal parser error",
  KEY_OVER_1024_CHARS: "a key is longer than 1024 characters",
  MISSING_CHAR: "missing colon, comma, dash, space, closing quote or closing bracket",
  MULTILINE_IMPLICIT_KEY: "a key spans multiple lines; check the colons and the indentation",
  MULTIPLE_ANCHORS: "a value has multiple anchors",
  MULTIPLE_DOCS: "there is more than one document",
  MULTIPLE_TAGS: "a value has multiple tags",
  NON_STRING_KEY: "a key is not a string",
  RESOURCE_EXHAUSTION: "the document is nested too deeply",
  TAB_AS_INDENT: "the indentation contains a tab; use spaces",
  TAG_RESOLVE_FAILED:
    `the tag is unknown or does not match its value; for a literal !, ${QUOTE_IT}`,
  UNEXPECTED_TOKEN: "unexpected text; after | or >, the value must start on the next line",
};

export const UNKNOWN_ANCHOR =
  `an alias refers to an undefined anchor; for a literal *, ${QUOTE_IT}`;

/** Returns what an error of the parser means, without its place. */
export function yamlReason({ code }: { readonly code: ErrorCode }): string {
  return `${REASONS[code]} (${code})`;
}

/** Returns the first mistake in a document of `text`, with its line and column. */
export function yamlFault(document: Document, text: string): string | undefined {
  const [error] = document.errors;
  if (error) return `${placeIn(text, error.pos[0])}: ${yamlReason(error)}`;
  const offset = firstUnknownAlias(document);
  return offset === undefined ? undefined : `${placeIn(text, offset)}: ${UNKNOWN_ANCHOR}`;
}

/**
 * Returns the value of a document of `text`. Parse it with the log level `error` or `silent`,
 * because warnings quote the text, too.
 * @throws {SyntaxError} that begins with `prefix`, and has no part of the text
 */
export function yamlValue(
  document: Document,
  text: string,
  prefix = "",
  options: ToJSOptions = {},
): unknown {
  const fault = yamlFault(document, text);
  if (fault) throw new SyntaxError(prefix + fault);
  try {
    return document.toJS(options);
  } catch {
    throw new SyntaxError(
      `${prefix}the document has too many aliases, or a merge key (<<) does not refer to a mapping`,
    );
  }
}

function firstUnknownAlias(document: Document): number | undefined {
  const anchors = new Set<string>();
  const offsets: number[] = [];
  visit(document, {
    Node(_key, node) {
      if (isAlias(node) && !anchors.has(node.source)) offsets.push(node.range?.[0] ?? 0);
      if (node.anchor) anchors.add(node.anchor);
    },
  });
  return offsets[0];
}

/** Formats an offset as `line 2, column 7`. */
export function placeIn(text: string, offset: number): string {
  const before = text.slice(0, offset);
  return `line ${before.split("\n").length}, column ${offset - before.lastIndexOf("\n")}`;
}
