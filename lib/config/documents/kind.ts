/** What a kind of documents is: its schema, and how it becomes settings of the one model. */
import { valueAt } from "../edit/merge.ts";
import { formatPath, type Path } from "../finding.ts";
import {
  type Field,
  type Fields,
  object,
  type ObjectNode,
  optional,
  scalar,
  type ScalarType,
  type SchemaNode,
  text,
  type Value,
  zeroOf,
} from "../schema/builder.ts";
import { document as schema, type MachineConfig, type RawConfig } from "../schema/document.ts";

/** Returns a field of a document. The reference describes the setting that it becomes. */
export function field<N extends SchemaNode>(node: N): Field<N, false> {
  return optional(node, { doc: "" });
}

/** Returns a field with a single value. */
export function single<T>(type: ScalarType<T>): Field<ReturnType<typeof scalar<T>>, false> {
  return field(scalar(type));
}

/** A kind of documents of Talos 1.x. */
export interface DocumentKind {
  readonly kind: string;
  readonly schema: ObjectNode;
  /** @throws {DocumentError} */
  mergeInto(draft: Draft, document: unknown): void;
  readonly writers?: readonly Writer[];
}

/** The way back from the model to a document, for the commands that change a setting. */
export interface Writer {
  readonly settings: readonly Path[];
  /** Returns the fields of the document that have these settings. */
  readonly fields: (config: MachineConfig) => Readonly<Record<string, unknown>>;
}

/** Defines a kind. With the field `name`, a file can have one document for each name. */
export function documentKind<F extends Fields>(
  kind: string,
  fields: F,
  mergeInto: (draft: Draft, document: Value<ObjectNode<F>>) => void,
): DocumentKind {
  const all = { apiVersion: single(text), kind: single(text), ...fields };
  return { kind, schema: object(`${kind}Document`, "", all), mergeInto };
}

/** Why a document cannot be used. `key` is the place in the document. */
export class DocumentError extends Error {
  constructor(readonly key: Path, message: string) {
    super(message);
  }
}

/** Returns the error for a setting that two documents have. */
export function alreadySet(path: Path, key: Path): DocumentError {
  return new DocumentError(
    key,
    `${formatPath(path)} is already set elsewhere in this file; remove one of the two settings`,
  );
}

/** Returns a value that a document must have. @throws {DocumentError} */
export function required<T>(value: T | undefined, ...key: Path): T {
  if (value === undefined || value === "") throw new DocumentError(key, "required");
  return value;
}

/** The configuration while documents are merged into it. */
export class Draft {
  /** The place in the model of each interface that a document has named. */
  readonly links = new Map<string, Path>();
  readonly config: RawConfig;

  constructor(
    /** The settings of the main document alone. */
    readonly main: RawConfig,
    /** Receive places in the current document: of a new setting, and of a warning. */
    readonly on: { set(path: Path, key: Path): void; warn(key: Path, message: string): void },
  ) {
    this.config = structuredClone(main);
  }

  /** Returns the value at a place in the model. */
  get(path: Path): unknown {
    return valueAt(this.config, path);
  }

  /**
   * Sets a value that is at `key` in the document. Does nothing for undefined.
   * @throws {DocumentError} if the model has another value there
   */
  set(path: Path, value: unknown, ...key: Path): void {
    if (value === undefined) return;
    const former = this.get(path);
    const isSet = Array.isArray(former) ? former.length > 0 : Boolean(former);
    if (isSet && former !== value) throw alreadySet(path, key);
    this.replace(path, value, ...key);
  }

  /** Adds an item to a list, and returns its place. */
  add(path: Path, item: unknown, ...key: Path): Path {
    const place = [...path, (this.get(path) as unknown[] | undefined)?.length ?? 0];
    this.replace(place, item, ...key);
    return place;
  }

  /** Sets a value, and creates the objects above it with the fields that they must have. */
  replace(path: Path, value: unknown, ...key: Path): void {
    let node: SchemaNode = schema;
    for (const [index, part] of path.entries()) {
      node = childNode(node, part);
      const isLast = index === path.length - 1;
      if (!isLast && this.get(path.slice(0, index + 1)) !== undefined) continue;
      const made = !isLast
        ? zeroOf(node)
        : node.kind === "object"
        ? { ...zeroOf(node) as object, ...withoutUndefined(value as object) }
        : value;
      // Unlike an assignment, this makes `__proto__` an ordinary key.
      const property = { value: made, enumerable: true, writable: true, configurable: true };
      Object.defineProperty(this.get(path.slice(0, index)), part, property);
    }
    this.on.set(path, key);
  }
}

/** Returns the schema of a field, an item or an entry. */
export function childNode(node: SchemaNode, part: string | number): SchemaNode {
  if (node.kind === "list") return node.item;
  if (node.kind === "map") return node.value;
  const child = node.kind === "object" ? node.fields[part]?.node : undefined;
  if (!child) throw new TypeError(`Cannot set "${part}": the schema has no such field`);
  return child;
}

function withoutUndefined(value: object): object {
  return Object.fromEntries(Object.entries(value).filter(([, item]) => item !== undefined));
}
