/** Splits a machine configuration into the settings that patches can share. */
import { LINK_KINDS } from "$lib/config/documents/links.ts";
import { documentId, isDocument } from "$lib/config/documents/patch.ts";
import { VOLUME_KINDS } from "$lib/config/documents/volumes.ts";
import { isReplaced } from "$lib/config/edit/merge.ts";
import type { Mapping } from "$lib/config/edit/splice.ts";
import {
  hasSecret,
  isMapping,
  isUnder,
  manifestUrls,
  parseConfig,
  parsePatch,
  type Path,
  replaceSecrets,
} from "$lib/config/mod.ts";

/** A scalar, a whole document, or a whole list, because patches can only append to lists. */
export interface Setting {
  /** The path in the main document with dots, or the kind and name of another document. */
  readonly id: string;
  /** Undefined for a document. */
  readonly path?: readonly string[];
  readonly value: unknown;
  /** The documents that have to come before this one. */
  readonly after: readonly unknown[];
  readonly isSecret: boolean;
}

/** The order of these documents decides the node's address, and the layout of its disks. */
const ORDERED_KINDS = [...LINK_KINDS, ...VOLUME_KINDS].map(({ kind }) => kind);

/** Returns the settings of a valid configuration. */
export function settingsOf(text: string): Setting[] {
  const secrets = secretPlaces(text);
  const values = parsePatch(text).map(({ value }) => value);
  const main = leaves(values.find((value) => !isDocument(value)), []).map(({ path, value }) => {
    const isMarked = secrets.paths.some((one) => isUnder(one, path) || isUnder(path, one));
    const hasUrl = [value].flat().some((item) => secrets.urls.includes(String(item)));
    const isSecret = isMarked || hasUrl || hasSecret(value, path);
    return { id: path.join("."), path, value, after: [], isSecret };
  });
  const documents = values.filter(isDocument);
  const isSecretDocument = (one: Mapping) =>
    secrets.documents.has(documentId(one)) || hasSecret(one, []);
  return [
    ...main,
    ...documents.map((value, i) => {
      const after = documents.slice(0, i)
        .filter(({ kind }) => kind === value.kind && ORDERED_KINDS.includes(String(kind)));
      return {
        id: documentId(value).trim(),
        value,
        after,
        isSecret: [...after, value].some(isSecretDocument),
      };
    }),
  ];
}

function leaves(value: unknown, path: string[]): { path: string[]; value: unknown }[] {
  if (value === null) return [];
  const isSplit = isMapping(value) && Object.keys(value).length > 0 && !isReplaced(path.join("."));
  if (!isSplit) return [{ path, value }];
  return Object.entries(value).flatMap(([key, item]) => leaves(item, [...path, key]));
}

/**
 * Returns the fields that the schema marks as secret, the IDs of the documents that set one, and
 * the manifest URLs, which can have a token in their path.
 */
function secretPlaces(text: string): { paths: Path[]; documents: Set<string>; urls: string[] } {
  const { raw, origins = [] } = parseConfig(text);
  const paths: Path[] = [];
  replaceSecrets(raw!, (value, path) => {
    paths.push(path);
    return value;
  });
  const documents = paths
    .flatMap((path) => origins.findLast((origin) => isUnder(path, origin.path)) ?? [])
    .map(({ document }) => documentId(document.toJS()));
  return { paths, documents: new Set(documents), urls: manifestUrls(raw!) };
}

/** Whether a value says nothing, like `registries: {}`. */
export function isEmpty(value: unknown): boolean {
  return value === "" || typeof value === "object" && Object.keys(value ?? {}).length === 0;
}
