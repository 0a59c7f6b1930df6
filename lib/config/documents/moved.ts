/** Kinds whose fields are those of the main document, which Talos 1.14 has moved. */
import { isDeepStrictEqual } from "node:util";
import { valueAt } from "../edit/merge.ts";
import type { Path } from "../finding.ts";
import type { Fields, ObjectNode, SchemaNode, Value } from "../schema/builder.ts";
import { document as schema } from "../schema/document.ts";
import {
  alreadySet,
  childNode,
  type DocumentKind,
  documentKind,
  type Draft,
  field,
} from "./kind.ts";

/** The settings of the model, such as `cluster.proxy.mode`, by their keys in a document. */
type Places = Readonly<Record<string, string>>;

/** Returns the places of fields that have the same names in a section of the model. */
export function under(section: string, ...keys: string[]): Places {
  return Object.fromEntries(keys.map((key) => [key, `${section}.${key}`]));
}

function nodeAt(path: Path): SchemaNode {
  return path.reduce<SchemaNode>(childNode, schema);
}

/**
 * Sets a value that is at `key` in the document, unless it is empty. The main document may have
 * other entries of the same mapping. @throws {DocumentError} if it has another value
 */
export function move(draft: Draft, place: string | Path, value: unknown, ...key: Path): void {
  const path = typeof place === "string" ? place.split(".") : place;
  const { kind } = nodeAt(path);
  const parent = nodeAt(path.slice(0, -1));
  if (kind === "map" || kind === "object") {
    for (const [name, one] of Object.entries(value ?? {})) {
      move(draft, [...path, name], one, ...key, name);
    }
    return;
  }
  const isEmpty = (one: unknown) =>
    one === undefined || parent.kind !== "map" && (one === "" || isDeepStrictEqual(one, []));
  if (isEmpty(value)) return;
  const former = draft.get(path);
  if (!isEmpty(former) && !isDeepStrictEqual(former, value)) throw alreadySet(path, key);
  draft.replace(path, value, ...key);
}

/** Defines a kind by its places. `mergeOthers` translates the `others` of its fields. */
export function movedKind<F extends Fields>(
  kind: string,
  places: Places,
  others: F = {} as F,
  mergeOthers?: (draft: Draft, document: Value<ObjectNode<F>>) => void,
): DocumentKind {
  const moved = Object.entries(places).map(([key, place]) => [key, place.split(".")] as const);
  const fields = Object.fromEntries(moved.map(([key, path]) => [key, field(nodeAt(path))]));
  return {
    ...documentKind<F>(kind, { ...fields, ...others }, (draft, document) => {
      for (const [key, path] of moved) move(draft, path, valueAt(document, [key]), key);
      mergeOthers?.(draft, document);
    }),
    writers: moved.filter(([, path]) => nodeAt(path).kind === "scalar").map(([key, path]) => (
      { settings: [path], fields: (config) => ({ [key]: valueAt(config, path) }) }
    )),
  };
}
