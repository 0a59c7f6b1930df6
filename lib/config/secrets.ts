/**
 * Hides a configuration's secrets: the fields that the schema marks as `secret`, and whatever the
 * rule in `$lib/text` recognizes in any other value or map key.
 */
import { base64, isNamedSecret, maskSecrets, REDACTED } from "$lib/text/mod.ts";
import { unifiedDiff } from "./edit/diff.ts";
import { encodeConfig } from "./encode.ts";
import type { Path } from "./finding.ts";
import type { Field, SchemaNode } from "./schema/builder.ts";
import { document, type RawConfig } from "./schema/document.ts";

/** A value or a map key that is, or contains, a secret. */
export interface FoundSecret {
  readonly value: string;
  /** The value without its secrets. `REDACTED` if all of it is secret. */
  readonly masked: string;
  /** Its map keys are masked, too. */
  readonly path: Path;
  /** The enclosing field with `secret: true`, if there is one. */
  readonly field: Field | undefined;
}

type Replacer = (found: FoundSecret) => string;

interface Place {
  readonly path: Path;
  readonly field?: Field | undefined;
  /** The names that the user has chosen on the way here, such as a flag or a header. */
  readonly names: readonly string[];
}

/** Returns a copy in which the result of `instead` replaces each value or key with a secret. */
export function redactConfig(config: RawConfig, instead: Replacer): RawConfig {
  return walk(document, config, { path: [], names: [] }, instead) as RawConfig;
}

/** Like `redactConfig()`, but only for the non-empty values of the schema's secret fields. */
export function replaceSecrets(
  config: RawConfig,
  instead: (value: string, path: Path, field: Field) => string,
): RawConfig {
  return redactConfig(
    config,
    ({ value, path, field }) => field ? instead(value, path, field) : value,
  );
}

/** Whether a value that has no schema contains a secret. `names` are the keys that lead to it. */
export function hasSecret(value: unknown, names: readonly string[]): boolean {
  const masked = walk(undefined, value, { path: [], names }, ({ masked }) => masked);
  return JSON.stringify(masked) !== JSON.stringify(value) ||
    names.some((name) => maskSecrets(name) !== name);
}

/** @param node undefined within a value that is in another program's format */
function walk(
  node: SchemaNode | undefined,
  value: unknown,
  place: Place,
  instead: Replacer,
): unknown {
  if (value === undefined || value === null) return value;
  if (typeof value !== "object") return redactScalar(value, place, instead);
  if (Array.isArray(value)) {
    const item = node?.kind === "list" ? node.item : undefined;
    return value.map((one, i) => walk(item, one, { ...place, path: [...place.path, i] }, instead));
  }
  if (node?.kind !== "object") {
    return walkMap(node?.kind === "map" ? node.value : undefined, value, place, instead);
  }
  const fields: Readonly<Record<string, Field>> = node.fields;
  return Object.fromEntries(
    Object.entries(value).map(([key, item]) => {
      const own = fields[key];
      // A volume or a registry may be named "secrets", which says nothing about its settings.
      const below = { path: [...place.path, key], field: place.field ?? (own?.secret && own) };
      return [key, own ? walk(own.node, item, { ...below, names: [] }, instead) : item];
    }),
  );
}

function walkMap(
  node: SchemaNode | undefined,
  map: object,
  place: Place,
  instead: Replacer,
): object {
  const entries = new Map<string, unknown>();
  for (const [key, item] of Object.entries(map)) {
    const masked = maskSecrets(key);
    const path = [...place.path, masked];
    const shown = masked === key ? key : instead({ value: key, masked, path, field: undefined });
    // Kubernetes writes a variable as `{name: PASSWORD, value: ...}`.
    const name = key === "value" && "name" in map ? String(map.name) : key;
    const below = { ...place, path, names: [...place.names, name] };
    // Keys that differ only in their secrets must not replace each other.
    const unique = entries.has(shown) ? `${shown} (${entries.size + 1})` : shown;
    entries.set(unique, walk(node, item, below, instead));
  }
  return Object.fromEntries(entries);
}

function redactScalar(scalar: unknown, { path, field, names }: Place, instead: Replacer): unknown {
  const value = String(scalar);
  const isSecret = field !== undefined || names.some((name) => isNamedSecret(name, value));
  if (isSecret && value !== "") return instead({ value, masked: REDACTED, path, field });
  const masked = maskSecrets(value);
  return masked === value ? scalar : instead({ value, masked, path, field });
}

const CHANGED = " (changed)";

/** Returns a unified diff of two configurations. Secrets are hidden, and marked if they changed. */
export function configDiff(current: RawConfig, next: RawConfig): string {
  const former = new Map<string, string[]>();
  const before = redactConfig(current, (found) => {
    const values = former.get(placeOf(found)) ?? [];
    values.push(found.value);
    former.set(placeOf(found), values);
    return found.masked;
  });
  const after = redactConfig(next, (found) => {
    const old = former.get(placeOf(found))?.shift() ?? found.value;
    return old === found.value ? found.masked : found.masked + CHANGED;
  });
  return unifiedDiff(encodeRedacted(before), encodeRedacted(after));
}

/** Ignores list positions, because inserting an item moves the secrets after it. */
function placeOf({ path, masked }: FoundSecret): string {
  return JSON.stringify([...path.filter((part) => typeof part === "string"), masked]);
}

/** Encodes a configuration whose secrets are masked. The masks stay readable in base64 fields. */
export function encodeRedacted(config: RawConfig): string {
  return [REDACTED + CHANGED, REDACTED].reduce(
    (text, mark) => text.replaceAll(base64(mark), `"${mark}"`),
    encodeConfig(config, { comments: false }),
  );
}

/** Whether a message must not quote the value at `path`, judging by the path alone. */
export function isSecretPath(path: Path): boolean {
  let node: SchemaNode | undefined = document;
  for (const part of path) {
    if (node?.kind === "object") {
      const field: Field | undefined = node.fields[part];
      if (field?.secret) return true;
      node = field?.node;
    } else if (node?.kind === "map") {
      if (node.value.kind === "scalar" && isNamedSecret(String(part), REDACTED)) return true;
      node = node.value;
    } else node = node?.kind === "list" ? node.item : undefined;
  }
  // A private key may have been pasted in place of a certificate.
  return node?.kind === "scalar" && node.scalar.name === "base64";
}
