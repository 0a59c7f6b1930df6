import { JSONPatch } from "json-p3";
import {
  type Alias,
  type Document,
  isAlias,
  isCollection,
  isMap,
  isScalar,
  isSeq,
  type Node,
  parseAllDocuments,
  type YAMLMap,
} from "yaml";
import { yamlFault, yamlValue } from "$lib/yaml_faults/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { MAX_ALIASED } from "../parse.ts";
import { documentId, documentsIn, isDocument, withDocument } from "../documents/patch.ts";
import { configText, findConfig, isMergeKey, keyText, parseYaml, resolveAliases } from "../yaml.ts";
import { multierror } from "../finding.ts";
import { childOf, isDeletion, merged } from "./merge.ts";
import { correctNumbers } from "./numbers.ts";
import { applySplices, equal, isMapping, type Mapping, SpliceError, Splicer } from "./splice.ts";

/**
 * One operation of a JSON patch (RFC 6902), or `merge` for a strategic merge patch: a part of a
 * configuration, or a further document, in `value`.
 */
export interface PatchOperation {
  readonly op: "add" | "remove" | "replace" | "move" | "copy" | "test" | "merge";
  readonly path: string;
  readonly from?: string;
  readonly value?: unknown;
}

const OPERATIONS = ["add", "remove", "replace", "move", "copy", "test", "merge"];

/** A strategic merge patch has at least one of these keys. */
const CONFIG_KEYS = ["machine", "cluster", "debug", "persist"];

/**
 * Parses a patch in JSON or YAML: a list of operations, or a part of a configuration. Several
 * documents are applied one after the other, and empty ones are skipped.
 * @throws {SyntaxError} naming the invalid part
 */
export function parsePatch(text: string): PatchOperation[] {
  const documents = [...parseAllDocuments(text, { logLevel: "silent" })];
  const filled = documents.filter(({ contents, errors }) =>
    errors.length > 0 || !(contents === null || (isScalar(contents) && contents.value === null))
  );
  return filled.flatMap((document) => operationsOf(document, text));
}

const NO_PATCH = "Cannot read patch: expected a list of operations";

function operationsOf(document: Document, text: string): PatchOperation[] {
  const [cause] = document.errors;
  if (cause?.code === "DUPLICATE_KEY") {
    const line = cause.linePos?.[0].line;
    throw new SyntaxError(
      `Cannot read patch: duplicate key at line ${line}; merge the two entries`,
    );
  }
  const fault = yamlFault(document, text);
  if (fault) throw new SyntaxError(`Cannot read patch: not valid JSON or YAML: ${fault}`);
  correctNumbers(document.contents);
  const patch = yamlValue(document, text, "Cannot read patch: ", { maxAliasCount: 1_000 });
  if (
    isDocument(patch) || isMapping(patch) && CONFIG_KEYS.some((key) => Object.hasOwn(patch, key))
  ) {
    return [{ op: "merge", path: "", value: patch }];
  }
  if (isMapping(patch) && Object.keys(patch).length === 0) return [];
  if (!Array.isArray(patch)) throw new SyntaxError(NO_PATCH);
  return patch.map(checkOperation);
}

function checkOperation(operation: unknown, i: number): PatchOperation {
  const fault = (what: string) => new SyntaxError(`Cannot read patch: operation ${i} ${what}`);
  if (typeof operation !== "object" || operation === null) throw fault("is not a mapping");
  const { op, path, from } = operation as Record<string, unknown>;
  if (typeof op !== "string" || !OPERATIONS.includes(op)) {
    throw fault(
      `has an invalid "op" (${JSON.stringify(op)}); expected one of ${OPERATIONS.join(", ")}`,
    );
  }
  if (typeof path !== "string" || !/^(\/|$)/.test(path)) {
    throw fault('needs a "path" that starts with "/"');
  }
  if (op === "merge" && path !== "" && path !== "/") {
    throw fault(`has "path": ${JSON.stringify(path)}, but merge only applies to the root`);
  }
  if ((op === "move" || op === "copy") && typeof from !== "string") {
    throw fault('is missing "from"');
  }
  if (["add", "replace", "test", "merge"].includes(op) && !Object.hasOwn(operation, "value")) {
    throw fault('is missing "value"');
  }
  return operation as PatchOperation;
}

/**
 * Returns the patched value. Unlike RFC 6902, `replace` adds a missing key to a mapping: so did
 * Talos 0.9, and scripts depend on it. `add` creates a missing list for its first item.
 * @throws {SyntaxError} when an operation does not apply
 */
function applyOperations(value: unknown, patch: readonly PatchOperation[]): unknown {
  let result = copyOf(value);
  for (const operation of patch) {
    const { op, path } = operation;
    if (op === "merge") {
      result = merged(result, copyOf(operation.value), "");
      continue;
    }
    if (op === "add" || op === "replace") fillEmptyKey(result, path);
    const adapted = copyOf(adaptedTo(result, operation));
    try {
      // "copy" makes two places share a value, so separate them again.
      result = copyOf(new JSONPatch([adapted] as never).apply(result as never));
    } catch (cause) {
      const reason = messageOf(cause).replace(/ \(\w+:\d+\)$/, "");
      throw new SyntaxError(`Cannot apply patch: ${op} ${path}: ${reason}`, { cause });
    }
  }
  return result;
}

/**
 * Rewrites an operation that relies on the extensions of applyOperations() as one that RFC 6902
 * allows.
 */
function adaptedTo(value: unknown, operation: PatchOperation): PatchOperation {
  const { op, path } = operation;
  if (op === "replace" && isMissingKey(value, path)) return { ...operation, op: "add" };
  const list = /^(.+)\/-$/.exec(path)?.[1];
  return op === "add" && list !== undefined && isMissingKey(value, list)
    ? { op, path: list, value: [operation.value] }
    : operation;
}

/** Returns the keys in a JSON pointer. */
export function keysOf(pointer: string): string[] {
  return pointer.split("/").slice(1).map((key) => key.replaceAll("~1", "/").replaceAll("~0", "~"));
}

/** Returns whether the last part of a JSON pointer is a missing key of an existing mapping. */
function isMissingKey(value: unknown, pointer: string): boolean {
  const keys = keysOf(pointer);
  const last = keys.pop();
  const parent = keys.reduce(childOf, value);
  return last !== undefined && isMapping(parent) && !Object.hasOwn(parent, last);
}

/** Makes the parent of the last key a mapping or list if it has no value, as in `sysctls:`. */
function fillEmptyKey(value: unknown, pointer: string): void {
  const keys = keysOf(pointer);
  const last = keys.pop();
  const name = keys.pop();
  const parent = keys.reduce(childOf, value);
  if (name === undefined || !isMapping(parent) || parent[name] !== null) return;
  (parent as Record<string, unknown>)[name] = last === "-" || last === "0" ? [] : {};
}

/** Copies a JSON value. Unlike structuredClone(), no two parts of the copy are the same object. */
function copyOf(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(copyOf);
  if (!isMapping(value)) return value;
  return Object.fromEntries(Object.entries(value).map(([key, item]) => [key, copyOf(item)]));
}

/** Maximum number of rounds in which lines are replaced. */
const MAX_ROUNDS = 20;

/**
 * Returns the text of a configuration with the patch applied. Changes only the affected lines, so
 * comments and layout are kept elsewhere. An alias whose anchor changes is replaced by its value.
 * @throws {SyntaxError} when the patch does not apply; no part of it is applied then
 */
export function applyPatch(source: string, patch: readonly PatchOperation[]): string {
  const text = configText(source);
  // New lines end like the others.
  const endsInCrlf = text.includes("\r\n") && !/(^|[^\r])\n/.test(text);
  return endsInCrlf
    ? patched(text.replaceAll("\r\n", "\n"), patch).replaceAll("\n", "\r\n")
    : patched(text, patch);
}

function patched(text: string, patch: readonly PatchOperation[]): string {
  const isForDocument = ({ op, value }: PatchOperation) => op === "merge" && isDocument(value);
  let result = patchedMain(text, patch.filter((one) => !isForDocument(one)));
  for (const { value } of patch.filter(isForDocument)) {
    if (!isDocument(value)) continue;
    const id = documentId(value);
    const before = documentsIn(result).get(id)?.value;
    const after = isDeletion(value) ? undefined : merged(before, value, String(value.kind));
    result = withDocument(result, id, after as Mapping | undefined);
  }
  return result;
}

function patchedMain(text: string, patch: readonly PatchOperation[]): string {
  const after = applyOperations(open(text).value, patch);
  let result = text;
  // A changed anchor changes its aliases too. The next round gives them their own value.
  for (let round = 0; round < MAX_ROUNDS; round++) {
    const now = open(result);
    if (equal(now.value, after)) {
      if (round === 0 || !now.hasUnknownAliases) return result;
      break;
    }
    const next = spliced(result, now, after);
    if (next === undefined) break;
    result = next;
  }
  return rewritten(text, after);
}

/**
 * Merges three versions: returns `other` with the changes from `base` to `changed`. Keeps the
 * comments and the other changes in `other`. If both have changed a value, that of `changed` is
 * used. A list is one value.
 * @throws {SyntaxError} when a text is not a configuration
 */
export function mergeChanges(base: string, changed: string, other: string): string {
  const patch: PatchOperation[] = [];
  const compare = (keys: readonly string[], before: unknown, after: unknown, there: unknown) => {
    if (equal(before, after) || equal(after, there)) return;
    if (isMapping(before ?? {}) && isMapping(after) && isMapping(there)) {
      for (const key of new Set([...Object.keys(before ?? {}), ...Object.keys(after)])) {
        // An empty key, as in `sysctls:`, is the same as a missing one.
        const [a, b, c] = [before, after, there].map((value) => childOf(value, key) ?? undefined);
        compare([...keys, key], a, b, c);
      }
      return;
    }
    const path = keys.map((key) => `/${key.replaceAll("~", "~0").replaceAll("/", "~1")}`).join("");
    patch.push(after === undefined ? { op: "remove", path } : { op: "add", path, value: after });
  };
  compare([], open(base).value, open(changed).value, open(other).value);
  let result = applyPatch(other, patch);
  // A further document is one value.
  const before = documentsIn(base);
  const after = documentsIn(changed);
  for (const id of new Set([...before.keys(), ...after.keys()])) {
    const value = after.get(id)?.value;
    if (!equal(before.get(id)?.value, value)) result = withDocument(result, id, value);
  }
  return result;
}

/** A parsed configuration and its value. */
interface Opened {
  readonly documents: readonly Document[];
  readonly document: Document & { contents: Node };
  readonly value: unknown;
  /** The aliases that have an anchor. */
  readonly aliases: ReadonlyMap<Alias, Node>;
  readonly hasUnknownAliases: boolean;
}

/** Parses a configuration. @throws {SyntaxError} */
function open(text: string): Opened {
  const { documents, errors, lines } = parseYaml(text);
  if (errors.length > 0) throw new SyntaxError(`Cannot patch config: ${multierror(errors)}`);
  const { document, missing } = findConfig(documents);
  if (!document) throw new SyntaxError(`Cannot patch config: ${missing}`);
  const { aliases, unknown } = resolveAliases(document, lines);
  const value = new Values(aliases).of(document.contents);
  return { documents, document, value, aliases, hasUnknownAliases: unknown.length > 0 };
}

/** Converts YAML nodes to JSON values, with the values of aliases and merged mappings (`<<`). */
class Values {
  #aliased = 0;
  #insideAlias = 0;

  constructor(readonly aliases: ReadonlyMap<Alias, Node>) {}

  of(node: unknown): unknown {
    if (isAlias(node)) {
      this.#insideAlias++;
      const value = this.of(this.aliases.get(node));
      this.#insideAlias--;
      return value;
    }
    if (this.#insideAlias > 0 && ++this.#aliased > MAX_ALIASED) {
      throw new SyntaxError("Cannot patch config: the document uses too many YAML aliases");
    }
    if (isSeq(node)) return node.items.map((item) => this.of(item));
    if (isMap(node)) return this.#mapping(node);
    return isScalar(node) ? node.value : undefined;
  }

  #mapping({ items }: YAMLMap): unknown {
    const entries = new Map(
      items.filter(({ key }) => !isMergeKey(key))
        .map(({ key, value }) => [keyText(key) ?? String(key), this.of(value)]),
    );
    // A mapping's own keys take precedence, then those of the first merge.
    for (const { value } of items.filter(({ key }) => isMergeKey(key))) {
      for (const merged of [this.of(value)].flat().filter(isMapping)) {
        for (const [key, item] of Object.entries(merged)) {
          if (!entries.has(key)) entries.set(key, item);
        }
      }
    }
    return Object.fromEntries(entries);
  }
}

/** Replaces single lines. Returns undefined when that is not possible. */
function spliced(
  text: string,
  { document, value, aliases }: Opened,
  after: unknown,
): string | undefined {
  try {
    const splicer = new Splicer(text, indentOf(text, document.contents), aliases);
    splicer.change(document.contents, value, after);
    const result = applySplices(text, splicer.splices);
    // Fails if the result is not a configuration.
    open(result);
    return result;
  } catch (error) {
    if (error instanceof SpliceError || error instanceof SyntaxError) return undefined;
    throw error;
  }
}

/**
 * Changes the parsed document and prints it again. Loses the layout, and also the comments if there
 * are aliases.
 */
function rewritten(text: string, after: unknown): string {
  const { documents, document, value, aliases } = open(text);
  if (aliases.size > 0) document.contents = document.createNode(after) as Node;
  else assign(document, [], value, after);
  const indent = 4;
  return documents.map((one, i) => {
    const text = one.toString({ indent, lineWidth: 0 });
    return i > 0 && !text.startsWith("---") ? `---\n${text}` : text;
  }).join("");
}

function assign(
  document: Document,
  path: readonly (string | number)[],
  before: unknown,
  after: unknown,
): void {
  if (equal(before, after)) return;
  if (
    !isMapping(before) || !isMapping(after) || (path.length > 0 && !isMap(document.getIn(path)))
  ) {
    document.setIn(path, document.createNode(after));
    return;
  }
  for (const key of Object.keys(before)) {
    if (!Object.hasOwn(after, key)) document.deleteIn([...path, key]);
  }
  for (const [key, value] of Object.entries(after)) {
    assign(document, [...path, key], before[key], value);
  }
}

/** Returns the indentation of the first nested key. */
function indentOf(text: string, contents: Node): number {
  if (!isMap(contents)) return 4;
  for (const { value } of contents.items) {
    if (!isCollection(value) || value.flow || !value.range) continue;
    const start = value.range[0];
    const column = start - (text.lastIndexOf("\n", start - 1) + 1);
    if (column >= 2) return Math.min(column, 8);
  }
  return 4;
}
