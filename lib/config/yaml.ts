import {
  type Alias,
  Composer,
  type CST,
  type Document,
  isAlias,
  isCollection,
  isMap,
  isNode,
  isPair,
  isScalar,
  isSeq,
  Lexer,
  LineCounter,
  type Node,
  Parser,
  stringify,
  type YAMLMap,
} from "yaml";
import { UNKNOWN_ANCHOR, yamlReason } from "$lib/yaml_faults/mod.ts";
import type { Finding, Path } from "./finding.ts";

/** Maximum number of lexical tokens in a file. Bounds the memory that parsing takes. */
const MAX_TOKENS = 30_000;
/**
 * Maximum number of tokens in a file that this system has written, which may use more lines for the
 * same values.
 */
const MAX_OWN_TOKENS = 400_000;
/**
 * Maximum number of lines in a file. A text of 4 MiB with nothing but line breaks takes 700 MB to
 * parse, although it is a single token.
 */
const MAX_LINES = 100_000;
/** Maximum number of documents in one file. Each costs the parser far more than its text. */
const MAX_DOCUMENTS = 100;
/** Maximum nesting depth. The parser and everything that walks its result are recursive. */
const MAX_DEPTH = 200;

/**
 * Maximum number of syntax errors reported per document. Later ones mostly follow from the first.
 */
const MAX_SYNTAX_ERRORS = 10;

export interface YamlStream {
  readonly documents: readonly Document[];
  readonly lines: LineCounter;
  readonly errors: readonly Finding[];
}

/** Parses a stream of documents. Returns syntax errors as findings instead of throwing them. */
export function parseYaml(text: string, own: boolean = false): YamlStream {
  const lines = new LineCounter();
  // A broken file may have an error at every byte, and stack traces take most of the memory.
  const { stackTraceLimit } = Error;
  Error.stackTraceLimit = 0;
  try {
    if (!own && hasMoreLines(text, MAX_LINES)) {
      throw new SyntaxError(`the file has more than ${MAX_LINES} lines`);
    }
    // The reader looks for duplicate keys: the parser's own check is quadratic.
    const composer = new Composer({ uniqueKeys: false, prettyErrors: false, logLevel: "silent" });
    const tokens = boundedTokens(text, lines, own ? MAX_OWN_TOKENS : MAX_TOKENS);
    const documents = [...composer.compose(tokens, false, text.length)];
    return { documents, lines, errors: documents.flatMap((one) => syntaxErrors(one, lines)) };
  } catch (error) {
    if (!(error instanceof Error)) throw error;
    // The parser overflows the stack on deep nesting. A SyntaxError names one of our limits.
    const reason = error instanceof SyntaxError ? error.message : "the file cannot be parsed";
    const message = error instanceof RangeError ? TOO_DEEP : reason;
    return { documents: [], lines, errors: [{ path: [], message: `yaml: ${message}` }] };
  } finally {
    Error.stackTraceLimit = stackTraceLimit;
  }
}

function hasMoreLines(text: string, limit: number): boolean {
  let count = 1;
  for (let at = text.indexOf("\n"); at >= 0 && count <= limit; at = text.indexOf("\n", at + 1)) {
    count++;
  }
  return count > limit;
}

function syntaxErrors(document: Document, lines: LineCounter): Finding[] {
  return document.errors.slice(0, MAX_SYNTAX_ERRORS).map((error) => {
    const { line, col } = lines.linePos(error.pos[0]);
    return { path: [], message: `yaml: line ${line}: ${yamlReason(error)}`, line, column: col };
  });
}

/** The token that the lexer emits at the start of a document. */
const DOCUMENT = "\x02";

const TOO_DEEP = "nested too deeply";

/**
 * Yields the parser's tokens. Stops before a file that exceeds the limits is parsed.
 * @throws {SyntaxError} naming the exceeded limit
 */
function* boundedTokens(
  text: string,
  lines: LineCounter,
  maxTokens: number,
): Generator<CST.Token, void> {
  const parser = new Parser(lines.addNewLine);
  lines.addNewLine(0);
  let tokens = 0;
  let documents = 0;
  let flow = 0;
  let run = 0;
  for (const token of new Lexer().lex(text)) {
    if (++tokens > maxTokens) throw new SyntaxError(`the file has more than ${maxTokens} tokens`);
    if ((token === DOCUMENT || token === "---") && ++documents > MAX_DOCUMENTS) {
      throw new SyntaxError(`the file has more than ${MAX_DOCUMENTS} documents`);
    }
    if (token === "[" || token === "{") flow++;
    else if (token === "]" || token === "}") flow--;
    // "- - - x" and "? ? ? x" nest without brackets.
    if (token === "-" || token === "?" || token === ":") run++;
    else if (token[0] !== " ") run = 0;
    if (flow > MAX_DEPTH || run > MAX_DEPTH) throw new SyntaxError(TOO_DEEP);
    yield* parser.next(token);
  }
  yield* parser.end();
}

export interface Aliases {
  /** The node of each alias: the last anchor of that name before it. */
  readonly aliases: ReadonlyMap<Alias, Node>;
  /** Aliases without an anchor. */
  readonly unknown: readonly Finding[];
}

/** Resolves all aliases of a document in one pass. */
export function resolveAliases(document: Document, lines: LineCounter): Aliases {
  const anchors = new Map<string, Node>();
  const aliases = new Map<Alias, Node>();
  const unknown: Finding[] = [];
  const queue: unknown[] = [document.contents];
  while (queue.length > 0) {
    const node = queue.pop();
    if (isPair(node)) {
      queue.push(node.value, node.key);
    } else if (isAlias(node)) {
      const target = anchors.get(node.source);
      if (target) aliases.set(node, target);
      else if (unknown.length < 100) unknown.push(unknownAnchor(node, lines));
    } else if (isScalar(node) || isCollection(node)) {
      if (node.anchor) anchors.set(node.anchor, node);
      if (!isCollection(node)) continue;
      for (let i = node.items.length - 1; i >= 0; i--) queue.push(node.items[i]);
    }
  }
  return { aliases, unknown };
}

function unknownAnchor(alias: Alias, lines: LineCounter): Finding {
  const { line, col } = lines.linePos(alias.range?.[0] ?? 0);
  const message = `yaml: line ${line}: ${UNKNOWN_ANCHOR}`;
  return { path: [], message, line, column: col };
}

/** Returns the text of a mapping's key, or undefined when it is not a scalar. */
export function keyText(key: unknown): string | undefined {
  if (!isScalar(key)) return undefined;
  return typeof key.source === "string" ? key.source : String(key.value ?? "");
}

/** Returns whether a node has no value. */
export function isNull(yaml: unknown): boolean {
  if (yaml === null || yaml === undefined) return true;
  return isScalar(yaml) && yaml.value === null && yaml.type === "PLAIN";
}

/** Returns whether a key merges other mappings into its own. */
export function isMergeKey(key: unknown): boolean {
  return isScalar(key) && key.type === "PLAIN" && keyText(key) === "<<";
}

/** Returns the `kind` of a document that only later versions of Talos have. */
export function talos1Kind({ contents }: Document): string | undefined {
  if (!isMap(contents) || !contents.has("apiVersion") || contents.has("machine")) return undefined;
  const kind = contents.get("kind");
  return typeof kind === "string" ? kind : undefined;
}

/** Returns the first document with the top-level key `machine`. */
export function findConfig(documents: readonly Document[]): {
  readonly document?: Document & { contents: YAMLMap };
  readonly missing?: string;
} {
  let instead = "";
  for (const document of documents) {
    const contents = document.contents;
    if (contents === null || (isScalar(contents) && contents.value === null)) continue;
    const keys = isMap(contents) ? contents.items.map((item) => keyText(item.key)) : [];
    if (isMap(contents) && keys.includes("machine")) {
      return { document: Object.assign(document, { contents }) };
    }
    if (keys.includes("current-context")) instead = " (this file is a kubeconfig)";
    else if (keys.includes("contexts")) instead = " (this file is a talosconfig)";
    if (talos1Kind(document) !== undefined) continue;
    for (const key of ["kind", "version", "spec"]) {
      if (!keys.includes(key)) {
        return { missing: `not a machine configuration: missing "${key}"${instead}` };
      }
    }
  }
  return { missing: `no machine configuration found${instead}` };
}

export const MAX_CONFIG_BYTES = 4 * 1024 * 1024;

/** Maximum size of a configuration that may be parsed on the main thread; see `parseConfig`. */
export const INLINE_CONFIG_BYTES = 256 * 1024;

/**
 * Decodes a configuration from UTF-8, or from UTF-16 with a byte order mark.
 * @throws {SyntaxError} when it is neither, is too large, or contains control characters, which
 * YAML forbids
 */
export function configText(source: string | Uint8Array): string {
  const size = typeof source === "string" ? utf8Bytes(source) : source.byteLength;
  if (size > MAX_CONFIG_BYTES) {
    throw new SyntaxError(
      `Cannot read config: the file is larger than ${MAX_CONFIG_BYTES >> 20} MiB`,
    );
  }
  const text = typeof source === "string" ? source.replace(/^\uFEFF/, "") : decode(source);
  // deno-lint-ignore no-control-regex -- these are what the check is about
  const control = /[\x00-\x08\x0B\x0C\x0E-\x1F\x7F\uFFFE\uFFFF]/.exec(text);
  if (control) {
    const line = text.slice(0, control.index).split("\n").length;
    const code = control[0].charCodeAt(0).toString(16).padStart(4, "0");
    throw new SyntaxError(
      `Cannot read config: line ${line} contains the control character U+${code}`,
    );
  }
  return text;
}

/**
 * Returns the size in UTF-8, or only the length when that suffices to compare it with
 * `MAX_CONFIG_BYTES`.
 */
function utf8Bytes(text: string): number {
  if (text.length > MAX_CONFIG_BYTES) return text.length;
  return text.length * 3 <= MAX_CONFIG_BYTES ? text.length : new TextEncoder().encode(text).length;
}

function decode(bytes: Uint8Array): string {
  const mark = bytes[0] === 0xFF && bytes[1] === 0xFE
    ? "utf-16le"
    : bytes[0] === 0xFE && bytes[1] === 0xFF
    ? "utf-16be"
    : "utf-8";
  try {
    return new TextDecoder(mark, { fatal: true }).decode(bytes);
  } catch (cause) {
    throw new SyntaxError(`Cannot read config: not valid ${mark.toUpperCase()} text`, { cause });
  }
}

/** The type of the resource that contains the configuration of a node. */
const CONFIG_RESOURCE = /^machineconfigs?\./i;

/**
 * Returns the configuration in the output of `talosctl get machineconfig -o yaml` or `-o json`.
 * Returns any other text unchanged. Lines of YAML keep their numbers, comments and layout.
 * @throws {SyntaxError} when the output has the configurations of several nodes
 */
export function configOfResource(text: string): string {
  const { documents, errors, lines } = parseYaml(text);
  if (errors.length > 0) return text;
  const specs = documents.flatMap(({ contents }) => {
    const type = isMap(contents) ? contents.getIn(["metadata", "type"]) : undefined;
    if (!isMap(contents) || !CONFIG_RESOURCE.test(String(type))) return [];
    return contents.items.filter(({ key }) => keyText(key) === "spec");
  });
  const [spec] = specs;
  if (!spec) return text;
  if (specs.length > 1) {
    throw new SyntaxError(
      `Cannot read config: the file contains the configurations of ${specs.length} nodes; ` +
        "export it again with a single node in --nodes",
    );
  }
  const { key, value } = spec;
  const start = text.indexOf("\n", (key as Node).range?.[1]) + 1;
  // Newer releases write the configuration as one string.
  if (isScalar(value)) return "\n".repeat(lines.linePos(start).line - 1) + value.value;
  if (!isMap(value)) return text;
  if (value.flow || !value.range) return stringify(value.toJSON(), { lineWidth: 0 });
  const indent = lines.linePos(value.range[0]).col - 1;
  const block = text.slice(start, value.range[2]).split("\n");
  const shifted = block.map((line) => line.slice(Math.min(indent, line.search(/\S|$/))));
  return "\n".repeat(lines.linePos(start).line - 1) + shifted.join("\n");
}

/** Returns line and column of the value at `path`, or of its nearest existing parent. */
export function locate(
  document: Document,
  lines: LineCounter,
  path: Path,
): { readonly line: number; readonly column: number } {
  let node: unknown = document.contents;
  let offset = offsetOf(node) ?? 0;
  for (const part of path) {
    if (isAlias(node)) node = node.resolve(document);
    const next = child(node, part);
    if (!next) break;
    node = next.node;
    offset = next.offset ?? offset;
  }
  const { line, col } = lines.linePos(offset);
  return { line, column: col };
}

function child(
  node: unknown,
  part: string | number,
): { node: unknown; offset: number | undefined } | undefined {
  if (typeof part === "number") {
    if (!isSeq(node) || part >= node.items.length) return undefined;
    const item = node.items[part];
    return { node: item, offset: offsetOf(item) };
  }
  if (!isMap(node)) return undefined;
  const pair = node.items.find((item) => keyText(item.key) === part);
  if (!pair) return undefined;
  // Point at a single value itself, and at the key of a list or mapping.
  const place = isScalar(pair.value) ? offsetOf(pair.value) : offsetOf(pair.key);
  return { node: pair.value, offset: place };
}

function offsetOf(node: unknown): number | undefined {
  return isNode(node) ? node.range?.[0] : undefined;
}
