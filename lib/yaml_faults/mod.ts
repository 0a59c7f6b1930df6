/**
 * Describes mistakes in YAML without quoting the text. The messages of the parser contain the part
 * that it could not read, and that may be a key or a password.
 *
 * @module
 */
import { type Document, type ErrorCode, isAlias, type ToJSOptions, visit } from "yaml";

const QUOTE_IT = "put the value in single quotes";

const REASONS: Readonly<Record<ErrorCode, string>> = {
  ALIAS_PROPS: "an alias has an anchor or a tag",
  BAD_ALIAS: `an alias or an anchor has no valid name; if * or & is text, ${QUOTE_IT}`,
  BAD_COLLECTION_TYPE: "the tag does not fit its value",
  BAD_DIRECTIVE: "the line begins with %, but is no valid directive",
  BAD_DQ_ESCAPE: `a backslash begins no valid escape sequence; ${QUOTE_IT}`,
  BAD_INDENT: "the indentation is wrong, or a bracket is not closed",
  BAD_PROP_ORDER: "an anchor or a tag is in the wrong place",
  BAD_SCALAR_START: `a value begins with a reserved character; ${QUOTE_IT}`,
  BLOCK_AS_IMPLICIT_KEY: 'a key is indented too far, or a value without quotes contains ": "',
  BLOCK_IN_FLOW: "a block is inside of brackets",
  DUPLICATE_KEY: "a key is there twice",
  IMPOSSIBLE: "the parser cannot go on",
  KEY_OVER_1024_CHARS: "a key has more than 1024 characters",
  MISSING_CHAR: "a colon, a comma, a dash, a space, or a closing quote or bracket is missing",
  MULTILINE_IMPLICIT_KEY: "a key has several lines; check the colons and the indentation",
  MULTIPLE_ANCHORS: "a value has several anchors",
  MULTIPLE_DOCS: "there is more than one document",
  MULTIPLE_TAGS: "a value has several tags",
  NON_STRING_KEY: "a key is not a string",
  RESOURCE_EXHAUSTION: "it is nested too deeply",
  TAB_AS_INDENT: "the indentation has a tab; use spaces",
  TAG_RESOLVE_FAILED: `the tag is unknown or does not fit its value; if ! is text, ${QUOTE_IT}`,
  UNEXPECTED_TOKEN: "unexpected text; after | or >, a value begins on the next line",
};

export const UNKNOWN_ANCHOR = `an alias has no anchor; if * is text, ${QUOTE_IT}`;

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
    throw new SyntaxError(`${prefix}it has too many aliases, or << has no mapping`);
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
