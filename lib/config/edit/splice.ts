import {
  type Alias,
  isAlias,
  isCollection,
  isMap,
  isNode,
  isPair,
  isScalar,
  isSeq,
  type Node,
  type Pair,
  stringify,
  type YAMLMap,
  type YAMLSeq,
} from "yaml";
import { isMergeKey, keyText } from "../yaml.ts";

/** A range of text and its replacement. */
export interface Splice {
  readonly start: number;
  readonly end: number;
  readonly text: string;
}

/**
 * Thrown for a change that needs more than replacing lines. The caller rewrites the document
 * instead.
 */
export class SpliceError extends Error {}

/** Returns the text with all replacements made. They may be in any order but must not overlap. */
export function applySplices(text: string, splices: readonly Splice[]): string {
  const ordered = [...splices].sort((a, b) => a.start - b.start || a.end - b.end);
  let result = "";
  let at = 0;
  for (const { start, end, text: replacement } of ordered) {
    if (start < at) throw new SpliceError("overlapping changes");
    result += text.slice(at, start) + replacement;
    at = end;
  }
  return result + text.slice(at);
}

/** Finds the smallest set of lines to replace so that a YAML node gets a new value. */
export class Splicer {
  readonly splices: Splice[] = [];
  readonly #text: string;
  readonly #step: number;
  readonly #aliases: ReadonlyMap<Alias, Node>;

  /** `aliases` are those of the document that have an anchor. */
  constructor(text: string, indent: number, aliases: ReadonlyMap<Alias, Node>) {
    this.#text = text;
    this.#step = indent;
    this.#aliases = aliases;
  }

  /**
   * Collects the changes in a block mapping, block sequence or scalar.
   *
   * @throws {SpliceError} for other nodes
   */
  change(node: Node, before: unknown, after: unknown): void {
    if (isMap(node) && !node.flow && isMapping(before) && isMapping(after)) {
      this.#changeMap(node, before, after);
    } else if (isSeq(node) && !node.flow && Array.isArray(before) && Array.isArray(after)) {
      this.#changeSeq(node, before, after);
    } else if (isScalar(node) && isInline(after) && !isBlockScalar(node)) {
      this.#replaceScalar(node, after);
    } else {
      throw new SpliceError("a change of kind");
    }
  }

  #changeMap(node: YAMLMap, before: Mapping, after: Mapping): void {
    const own = new Set<string>();
    let last: Pair | undefined;
    for (const pair of node.items) {
      if (isMergeKey(pair.key)) continue;
      const key = keyText(pair.key);
      if (key === undefined || own.has(key)) throw new SpliceError("an unsupported key");
      own.add(key);
      if (!Object.hasOwn(after, key)) this.#removePair(pair);
      else {
        last = pair;
        if (!equal(before[key], after[key])) this.#changePair(pair, before[key], after[key]);
      }
    }
    // A merged key can be given another value here, but not removed while it is merged.
    const merges = node.items.filter((pair) => isMergeKey(pair.key));
    const merged = Object.keys(before).filter((key) => !own.has(key));
    const keepsMerges = merged.every((key) => Object.hasOwn(after, key)) &&
      !merges.some(({ value }) => isAlias(value) && !this.#aliases.has(value));
    if (keepsMerges) last = node.items.findLast((pair) => pair === last || merges.includes(pair));
    else for (const pair of merges) this.#removePair(pair);
    const added = Object.keys(after).filter((key) =>
      !own.has(key) && !(keepsMerges && merged.includes(key) && equal(before[key], after[key]))
    );
    if (!last) throw new SpliceError("an empty map");
    const column = this.#column(startOf(node.items[0]));
    for (const key of added) this.#insertAfter(last, column, this.#lines({ [key]: after[key] }));
  }

  /** Changes the parts of a value that differ. Where that is not possible, replaces all of it. */
  #changePair(pair: Pair, before: unknown, after: unknown): void {
    const { value } = pair;
    const collections = isCollection(value) && !value.flow && value.items.length > 0 &&
      (isMapping(after) || Array.isArray(after)) &&
      Array.isArray(before) === Array.isArray(after) &&
      Object.keys(after).length > 0;
    if (isNode(value) && (collections || (isScalar(value) && this.#fits(value, after)))) {
      if (this.#tryChange(value, before, after)) return;
    }
    this.#replaceValue(pair, after);
  }

  #tryChange(node: Node, before: unknown, after: unknown): boolean {
    const count = this.splices.length;
    try {
      this.change(node, before, after);
      return true;
    } catch (error) {
      if (!(error instanceof SpliceError)) throw error;
      this.splices.length = count;
      return false;
    }
  }

  /** Reports whether a scalar can be replaced in place. */
  #fits(node: Node, after: unknown): boolean {
    const [start, end] = rangeOf(node);
    return isInline(after) && end > start && !isBlockScalar(node);
  }

  #replaceScalar(node: Node, after: unknown): void {
    const [start, end] = rangeOf(node);
    this.splices.push({ start, end, text: inline(after) });
  }

  /** Replaces the value after a key's colon. Keeps a comment on that line. */
  #replaceValue(pair: Pair, after: unknown): void {
    const key = this.#text.indexOf(":", endOf(pair.key)) + 1;
    const end = isNode(pair.value) ? endOf(pair.value) : key;
    const column = this.#column(startOf(pair));
    const [first = "", ...rest] = this.#lines({ k: after });
    const head = first.slice("k:".length);
    const block = indented(rest, column).map((line) => `\n${line}`).join("");
    const old = this.#text.slice(key, end);
    if (!old.includes("\n")) {
      const lineEnd = this.#lineEnd(end);
      // The comment after the old value stays on the key's line.
      this.splices.push({ start: key, end, text: head });
      if (block !== "") this.splices.push({ start: lineEnd, end: lineEnd, text: block });
    } else {
      this.splices.push({ start: key, end: this.#lineEnd(end), text: head + block });
    }
  }

  #removePair(pair: Pair): void {
    this.#removeLines(startOf(pair), endOfPair(pair));
  }

  #changeSeq(node: YAMLSeq, before: readonly unknown[], after: readonly unknown[]): void {
    if (after.length === 0 || node.items.length !== before.length) {
      throw new SpliceError("an empty list");
    }
    let head = 0;
    while (head < before.length && head < after.length && equal(before[head], after[head])) head++;
    let tail = 0;
    while (
      tail < before.length - head && tail < after.length - head &&
      equal(before[before.length - 1 - tail], after[after.length - 1 - tail])
    ) tail++;
    const old = before.length - head - tail;
    const fresh = after.length - head - tail;
    for (let i = head; i < head + Math.min(old, fresh); i++) {
      this.#changeItem(node.items[i], before[i], after[i]);
    }
    for (let i = head + fresh; i < head + old; i++) {
      const item = node.items[i];
      this.#removeLines(this.#dash(item), endOf(item));
    }
    const column = this.#column(this.#dash(node.items[0]));
    for (let i = head + old; i < head + fresh; i++) {
      const at = head + old - 1;
      const lines = this.#lines([after[i]]);
      if (at >= 0) this.#insertAfter(node.items[at], column, lines);
      else this.#insertBefore(this.#dash(node.items[0]), column, lines);
    }
  }

  #changeItem(item: unknown, before: unknown, after: unknown): void {
    if (isNode(item) && !isAlias(item) && this.#tryChange(item, before, after)) return;
    this.#dash(item);
    const start = startOf(item);
    const text = this.#lines(after).join(`\n${" ".repeat(this.#column(start))}`);
    this.splices.push({ start, end: endOf(item), text });
  }

  #insertAfter(item: unknown, column: number, lines: readonly string[]): void {
    const end = this.#lineEnd(isPair(item) ? endOfPair(item) : endOf(item));
    const text = indented(lines, column).map((line) => `\n${line}`).join("");
    this.splices.push({ start: end, end, text });
  }

  #insertBefore(offset: number, column: number, lines: readonly string[]): void {
    const start = this.#lineStart(offset);
    if (this.#text.slice(start, offset).trim() !== "") throw new SpliceError("no line of its own");
    const text = indented(lines, column).map((line) => `${line}\n`).join("");
    this.splices.push({ start, end: start, text });
  }

  /** Removes whole lines, including the comment directly above that describes them. */
  #removeLines(from: number, to: number): void {
    let start = this.#lineStart(from);
    const margin = this.#text.slice(start, from);
    if (margin.trim() !== "") throw new SpliceError("no line of its own");
    while (start > 0) {
      const above = this.#lineStart(start - 1);
      const line = this.#text.slice(above, start);
      if (!line.startsWith(`${margin}# `) || line.startsWith(`${margin}# #`)) break;
      start = above;
    }
    // Includes the line end before, so that lines can be added after the removed ones.
    const end = this.#lineEnd(to);
    if (start > 0) this.splices.push({ start: start - 1, end, text: "" });
    else this.splices.push({ start, end: Math.min(this.#text.length, end + 1), text: "" });
  }

  #lines(value: unknown): string[] {
    const options = { indent: this.#step, lineWidth: 0, aliasDuplicateObjects: false };
    return stringify(value, options).trimEnd().split("\n");
  }

  #dash(item: unknown): number {
    const dash = this.#text.lastIndexOf("-", startOf(item) - 1);
    if (dash < 0 || this.#text.slice(dash + 1, startOf(item)).trim() !== "") {
      throw new SpliceError("no dash");
    }
    return dash;
  }

  #column(offset: number): number {
    return offset - this.#lineStart(offset);
  }

  #lineStart(offset: number): number {
    return this.#text.lastIndexOf("\n", offset - 1) + 1;
  }

  #lineEnd(offset: number): number {
    const end = this.#text.indexOf("\n", offset);
    return end < 0 ? this.#text.length : end;
  }
}

/** Adds `column` spaces to each line that is not empty. */
function indented(lines: readonly string[], column: number): string[] {
  return lines.map((line) => line === "" ? "" : " ".repeat(column) + line);
}

function isInline(value: unknown): boolean {
  return typeof value !== "object" || value === null;
}

/** Returns a single value on one line, quoted if necessary. */
function inline(value: unknown): string {
  return typeof value === "string" && value.includes("\n")
    ? JSON.stringify(value)
    : stringify(value, { lineWidth: 0 }).trimEnd();
}

function rangeOf(node: unknown): readonly [number, number] {
  const range = isNode(node) ? node.range : undefined;
  if (!range) throw new SpliceError("no place in the text");
  return [range[0], range[1]];
}

function startOf(node: unknown): number {
  if (isPair(node)) return startOf(node.key);
  if (isMap(node) && !node.flow && node.items.length > 0) return startOf(node.items[0]);
  return rangeOf(node)[0];
}

function endOfPair(pair: Pair): number {
  return endOf(isNode(pair.value) ? pair.value : pair.key);
}

/**
 * Returns the end of a node's last value. The range of a block would include the comments after
 * it.
 */
function endOf(node: unknown): number {
  if (isCollection(node) && !node.flow && node.items.length > 0) {
    const last = node.items.at(-1);
    return isPair(last) ? endOfPair(last) : endOf(last);
  }
  const [start, end] = rangeOf(node);
  return isBlockScalar(node) && end > start ? end - 1 : end;
}

/** Reports whether a node is a string on lines of its own, after `|` or `>`. */
function isBlockScalar(node: unknown): boolean {
  return isScalar(node) && (node.type === "BLOCK_LITERAL" || node.type === "BLOCK_FOLDED");
}

/** A mapping of JSON values. */
export type Mapping = Readonly<Record<string, unknown>>;

export function isMapping(value: unknown): value is Mapping {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Reports whether two JSON values are equal. The order of keys does not matter. */
export function equal(a: unknown, b: unknown): boolean {
  if (a === b) return true;
  if (Array.isArray(a) && Array.isArray(b)) {
    return a.length === b.length && a.every((item, i) => equal(item, b[i]));
  }
  if (!isMapping(a) || !isMapping(b)) return Number.isNaN(a) && Number.isNaN(b);
  const keys = Object.keys(a);
  return keys.length === Object.keys(b).length &&
    keys.every((key) => Object.hasOwn(b, key) && equal(a[key], b[key]));
}
