/** Reads the values of a configuration by its schema. */
import {
  type Alias,
  type Document,
  isAlias,
  isCollection,
  isMap,
  isScalar,
  isSeq,
  type LineCounter,
  type Node,
  type YAMLMap,
  type YAMLSeq,
} from "yaml";
import { editDistance } from "$lib/text/mod.ts";
import { mergeDocuments, type Origin } from "./documents/merge.ts";
import { type Finding, formatPath, type Path, shorten } from "./finding.ts";
import { isSatisfied, mayIgnoreKey, unsupportedField } from "./ignored.ts";
import { UNSUPPORTED_FIELDS } from "./unsupported.ts";
import {
  anyValue,
  type Field,
  mapping,
  type ObjectNode,
  type ScalarText,
  type ScalarType,
  type SchemaNode,
  untypedValue,
  zeroOf,
} from "./schema/builder.ts";
import {
  document as schema,
  type MachineConfig,
  type RawConfig,
  schemaPaths,
} from "./schema/document.ts";
import {
  configText,
  findConfig,
  isMergeKey,
  isNull,
  keyText,
  parseYaml,
  resolveAliases,
  talos1Kind,
} from "./yaml.ts";

export interface ParsedConfig {
  readonly text: string;
  /** Absent when there are errors. Use `validateConfig` to check the values. */
  readonly config?: MachineConfig;
  /** The values that could be read in spite of errors. */
  readonly raw?: RawConfig;
  /** The YAML document, with comments. */
  readonly document?: Document;
  readonly lines?: LineCounter;
  /** The settings that come from further documents. */
  readonly origins?: readonly Origin[];
  /** Whether the settings of Kubernetes are in further documents, as Talos 1.14 writes them. */
  readonly isSplit?: boolean;
  readonly errors: readonly Finding[];
  /** Problems such as harmless unknown keys. They do not prevent loading. */
  readonly warnings: readonly Finding[];
  /** Keys and documents that `config` lacks, and that must not be ignored. They fail validation. */
  readonly unsupported?: readonly Finding[];
}

export interface ParseOptions {
  /**
   * Set for files that this system wrote with `encodeConfig`. They may have more lines than
   * others, so that every accepted configuration can be read again.
   */
  readonly own?: boolean;
}

/**
 * Parses a machine configuration. Returns all errors with path, line and column.
 *
 * Files up to `INLINE_CONFIG_BYTES` need less than a second and 64 MiB whatever they contain.
 * Parse larger ones (up to `MAX_CONFIG_BYTES`) in a Worker with a heap limit unless they are
 * trusted.
 */
export function parseConfig(
  source: string | Uint8Array,
  options: ParseOptions = {},
): ParsedConfig {
  let text: string;
  try {
    text = configText(source);
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw error;
    return { text: "", errors: [{ path: [], message: error.message }], warnings: [] };
  }
  const { documents, lines, errors } = parseYaml(text, options.own);
  if (errors.length > 0) return { text, errors, warnings: [] };
  const { document, missing } = findConfig(documents);
  if (!document) {
    return {
      text,
      errors: [{ path: [], message: missing ?? "no machine configuration found" }],
      warnings: [],
    };
  }
  const read = (node: ObjectNode, one: Document, path: Path) => {
    const { aliases, unknown } = resolveAliases(one, lines);
    const reader = new Reader({ aliases, lines });
    const value = reader.read(node, one.contents, path);
    const { errors, warnings, unsupported } = reader;
    return { value, errors: [...unknown, ...errors].sort(byPlace), warnings, unsupported };
  };
  const main = read(schema, document, []);
  const further = mergeDocuments(main.value as RawConfig, {
    documents,
    main: document,
    lines,
    read,
  });
  const { raw, origins } = further;
  const found = [...main.errors, ...missingSections(raw, main.errors), ...further.errors];
  const { machine, cluster } = raw;
  return {
    text,
    raw,
    document,
    lines,
    origins,
    isSplit: documents.some((one) => talos1Kind(one) === "KubeClusterConfig"),
    errors: found,
    warnings: [...main.warnings, ...further.warnings].sort(byPlace),
    unsupported: [...main.unsupported, ...further.unsupported].sort(byPlace),
    ...(machine && cluster && found.length === 0 ? { config: { ...raw, machine, cluster } } : {}),
  };
}

function byPlace(a: Finding, b: Finding): number {
  return (a.line ?? 0) - (b.line ?? 0) || (a.column ?? 0) - (b.column ?? 0);
}

function missingSections(raw: RawConfig, errors: readonly Finding[]): Finding[] {
  const findings: Finding[] = [];
  for (const section of ["machine", "cluster"] as const) {
    const known = errors.some((error) => error.path[0] === section);
    if (raw[section] === undefined && !known) {
      findings.push({ path: [section], message: `the configuration has no "${section}" section` });
    }
  }
  return findings;
}

const MAX_FINDINGS = 500;
/** Maximum number of values read through aliases. Stops "billion laughs" files. */
export const MAX_ALIASED = 5_000;

/** Maximum depth of a value without a schema. */
const MAX_PATH = 50;

/** Flags that Kubernetes takes several times, and in which a comma is a part of the value. */
const UNJOINABLE_FLAGS = ["oidc-required-claim", "tls-sni-cert-key"];

interface Entry {
  readonly key: Node;
  readonly value: unknown;
}

/** Reads YAML nodes into plain values by a schema, and collects errors and warnings. */
class Reader {
  readonly errors: Finding[] = [];
  readonly warnings: Finding[] = [];
  readonly unsupported: Finding[] = [];
  readonly #aliases: ReadonlyMap<Alias, Node>;
  readonly #lines: LineCounter;
  #insideAlias = 0;
  #aliased = 0;

  constructor(source: { aliases: ReadonlyMap<Alias, Node>; lines: LineCounter }) {
    this.#aliases = source.aliases;
    this.#lines = source.lines;
  }

  /**
   * Returns the value of `yaml`, or undefined if there is none. Adds an error if it does not match
   * `schema`.
   */
  read(schema: SchemaNode, yaml: unknown, path: Path): unknown {
    if (isAlias(yaml)) {
      this.#insideAlias++;
      try {
        return this.read(schema, this.#aliases.get(yaml), path);
      } finally {
        this.#insideAlias--;
      }
    }
    if (this.#insideAlias > 0 && !this.#mayRead(1, yaml, path)) return undefined;
    if (isNull(yaml)) return undefined;
    switch (schema.kind) {
      case "scalar":
        return this.#scalar(schema.scalar, yaml, path, false);
      case "list":
        return this.#list(schema.item, yaml, path);
      case "map":
        return this.#map(schema.value, yaml, path);
      case "object":
        return this.#object(schema, yaml, path);
    }
  }

  #scalar(type: ScalarType, yaml: unknown, path: Path, secret: boolean): unknown {
    if (type === anyValue) return this.#untyped(yaml, path);
    if (type === mapping) {
      if (!isMap(yaml)) return this.#mismatch("expected a mapping", yaml, path);
      return JSON.stringify(this.#untyped(yaml, path));
    }
    if (isSeq(yaml) && path.at(-2) === "extraArgs" && typeof path.at(-1) === "string") {
      return this.#flagValues(type, yaml, path);
    }
    if (!isScalar(yaml)) {
      const remedy = path.at(-2) === "extraArgs" ? "; use a single string, such as a=b,c=d" : "";
      return this.#mismatch(`expected ${type.name}`, yaml, path, remedy);
    }
    const scalar = scalarText(yaml);
    const value = type.read(scalar);
    if (value !== undefined) return value;
    // Key material must not appear in a message.
    const got = secret || type.name === "base64"
      ? ""
      : `, got ${JSON.stringify(shorten(scalar.text))}`;
    this.#error(
      path,
      yaml,
      `${formatPath(path)}: expected ${type.name}${got}${remedy(type, scalar)}`,
    );
    return undefined;
  }

  /**
   * Joins a list of values for a flag with commas, as our configuration has them. Talos 1.13
   * repeats the flag for each item.
   */
  #flagValues(type: ScalarType, yaml: YAMLSeq, path: Path): string | undefined {
    if (yaml.items.length > 1 && UNJOINABLE_FLAGS.includes(String(path.at(-1)))) {
      return this.#mismatch("expected one value", yaml, path, "; this flag cannot be repeated");
    }
    return this.#list({ kind: "scalar", scalar: type }, yaml, path)?.join() || undefined;
  }

  /** Reads a part of a `mapping`. Each value counts as aliased if an alias leads to it. */
  #untyped(given: unknown, path: Path, isAliased = this.#insideAlias > 0): unknown {
    const yaml = isAlias(given) ? this.#aliases.get(given) : given;
    isAliased ||= isAlias(given);
    if (isNull(yaml) || isAliased && !this.#mayRead(1, yaml, path)) return null;
    // An alias can refer to a value that contains it.
    if (path.length > MAX_PATH) return this.#error(path.slice(0, 3), yaml, "nested too deeply");
    if (isScalar(yaml)) return untypedValue(scalarText(yaml));
    const below = (key: string | number, one: unknown) =>
      this.#untyped(one, [...path, key], isAliased);
    if (isSeq(yaml)) return yaml.items.map((item, i) => below(i, item));
    const entries = [...this.#entries(yaml, path) ?? []];
    return Object.fromEntries(entries.map(([key, { value }]) => [key, below(key, value)]));
  }

  #list(item: SchemaNode, yaml: unknown, path: Path): unknown[] | undefined {
    if (!isSeq(yaml)) {
      const remedy = isScalar(yaml) && item.kind === "scalar" ? "; put it in square brackets" : "";
      return this.#mismatch("expected a list", yaml, path, remedy);
    }
    return yaml.items.map((entry, i) => this.read(item, entry, [...path, i]) ?? zeroOf(item));
  }

  #map(value: SchemaNode, yaml: unknown, path: Path): Record<string, unknown> | undefined {
    const entries = this.#entries(yaml, path);
    if (!entries) return undefined;
    const read = [...entries].map(([key, entry]): [string, unknown] => [
      key,
      isNull(entry.value) ? zeroOf(value) : this.read(value, entry.value, [...path, key]),
    ]);
    // Unlike an assignment, fromEntries makes `__proto__` an ordinary key.
    return Object.fromEntries(read.filter(([, one]) => one !== undefined));
  }

  #object(schema: ObjectNode, yaml: unknown, path: Path): unknown {
    const entries = this.#entries(yaml, path);
    if (!entries) return undefined;
    for (const key of entries.keys()) {
      if (!Object.hasOwn(schema.fields, key)) this.#unknownKey(schema, entries, path, key);
    }
    const result: [string, unknown][] = [];
    for (const [key, field] of Object.entries(schema.fields)) {
      const entry = entries.get(key);
      // Leave out an invalid value so that the default applies. Its zero, such as `false`, may
      // differ from the default.
      const value = (entry && this.#field(field, entry.value, [...path, key])) ??
        (field.always ? zeroOf(field.node) : undefined);
      if (value !== undefined) result.push([key, value]);
    }
    return Object.fromEntries(result);
  }

  #unknownKey(schema: ObjectNode, siblings: Map<string, Entry>, path: Path, key: string): void {
    const { key: yaml, value } = siblings.get(key) as Entry;
    // Only single values are read through an alias, because nothing here limits the work.
    const target = isAlias(value) ? this.#aliases.get(value) : undefined;
    if (isSatisfied(schema.name, key, isScalar(target) ? target : value)) return;
    const later = UNSUPPORTED_FIELDS[schema.name] ?? {};
    const remedy = unsupportedField(schema.name, key)?.advice;
    // Searching for similar names is slow, so further keys count as similar without a search.
    const searches = this.warnings.length + this.unsupported.length < 100;
    const isInMain = path[0] === undefined || !/^[A-Z]/.test(String(path[0]));
    const meant = !remedy && searches
      ? suggest(key, Object.keys(schema.fields)) ?? (isInMain ? onlyPlaceOf(key) : undefined)
      : undefined;
    const hint = remedy ? `: ${remedy}` : meant ? ` (did you mean "${meant}"?)` : "";
    const isHidden = mayBeSecret(schema, key, !isNull(value));
    const message = isHidden
      ? `unknown key in ${formatPath(path) || "the document"} (not shown because it may be a ` +
        "secret)"
      : `unknown key "${formatPath([...path, key])}"${hint}`;
    const place = encryptionPath(schema, path, key);
    if (place) return this.#error(place, yaml, message);
    const resemblesField = () =>
      !searches || meant !== undefined || FIELD_NAMES.has(key) ||
      suggest(key, Object.keys(later)) !== undefined;
    const isHarmless = mayIgnoreKey({ object: schema.name, key, value, resemblesField });
    const into = isHarmless ? this.warnings : this.unsupported;
    if (into.length >= MAX_FINDINGS) return;
    // A node shows the path, too.
    into.push({ path: [...path, isHidden ? "-" : key], message, ...this.#place(yaml) });
  }

  #field(field: Field, yaml: unknown, path: Path): unknown {
    if (field.secret && field.node.kind === "scalar" && isScalar(yaml)) {
      return this.#scalar(field.node.scalar, yaml, path, true);
    }
    return this.read(field.node, yaml, path);
  }

  /** Returns the keys of a mapping, including merge keys. A duplicate key is an error. */
  #entries(yaml: unknown, path: Path): Map<string, Entry> | undefined {
    if (!isMap<Node, unknown>(yaml)) {
      return this.#mismatch("expected a mapping", yaml, path);
    }
    const entries = new Map<string, Entry>();
    const merged: unknown[] = [];
    for (const { key: keyNode, value } of yaml.items) {
      const key = keyText(isAlias(keyNode) ? this.#aliases.get(keyNode) : keyNode);
      if (key === undefined) {
        this.#error(path, keyNode, `${formatPath(path)}: keys must be strings`);
      } else if (isMergeKey(keyNode)) {
        merged.push(value);
      } else if (entries.has(key)) {
        const first = this.#place(entries.get(key)?.key);
        const name = JSON.stringify(shorten(key));
        const where = first.line === undefined ? "" : ` at line ${first.line}`;
        this.#error([...path, key], keyNode, `mapping key ${name} already defined${where}`);
      } else {
        entries.set(key, { key: keyNode, value });
      }
    }
    for (const source of merged) this.#merge(source, entries, path);
    return entries;
  }

  /** Adds the keys that `<<` refers to, also in merged mappings. Existing keys take precedence. */
  #merge(source: unknown, into: Map<string, Entry>, path: Path): void {
    const queue = [source];
    while (queue.length > 0) {
      const next = queue.pop();
      const target = isAlias(next) ? this.#aliases.get(next) : next;
      if (!isCollection(target)) continue;
      // The collection counts, too. Otherwise, any number of empty ones would be allowed.
      if (!this.#mayRead(target.items.length + 1, next, path)) return;
      if (isSeq(target)) {
        queue.push(...target.items.toReversed());
        continue;
      }
      const merged: unknown[] = [];
      for (const { key: keyNode, value } of (target as YAMLMap<Node, unknown>).items) {
        const key = keyText(keyNode);
        if (isMergeKey(keyNode)) merged.push(value);
        else if (key !== undefined && !into.has(key)) into.set(key, { key: keyNode, value });
      }
      queue.push(...merged.toReversed());
    }
  }

  /**
   * Counts values that are read through aliases. Returns false, and reports it once, if there are
   * too many.
   */
  #mayRead(count: number, yaml: unknown, path: Path): boolean {
    const before = this.#aliased;
    this.#aliased += count;
    if (this.#aliased <= MAX_ALIASED) return true;
    if (before <= MAX_ALIASED) this.#error(path, yaml, "the document uses too many YAML aliases");
    return false;
  }

  #mismatch(expected: string, yaml: unknown, path: Path, remedy: string = ""): undefined {
    const got = isMap(yaml) ? "a mapping" : isSeq(yaml) ? "a list" : "a single value";
    const where = path.length === 0 ? "config" : formatPath(path);
    this.#error(path, yaml, `${where}: ${expected}, got ${got}${remedy}`);
    return undefined;
  }

  #place(yaml: unknown): { line?: number; column?: number } {
    const range = (yaml as { range?: readonly number[] } | undefined)?.range;
    if (!range) return {};
    const { line, col } = this.#lines.linePos(range[0] ?? 0);
    return { line, column: col };
  }

  #error(path: Path, yaml: unknown, message: string): void {
    if (this.errors.length < MAX_FINDINGS) {
      this.errors.push({ path, message, ...this.#place(yaml) });
    }
  }
}

/**
 * Returns the path to report for an unknown key that is meant to encrypt a disk, such as
 * `systemDisksEncryption` in the guide of 0.9. Ignoring it would install the machine without
 * encryption, which cannot be added later.
 */
function encryptionPath({ name }: ObjectNode, path: Path, key: string): Path | undefined {
  if (name === "SystemDiskEncryptionConfig") return path;
  return name === "MachineSection" && /encr/i.test(key)
    ? [...path, "systemDiskEncryption"]
    : undefined;
}

/** The names of all fields, also of later versions of Talos, wherever they belong. */
const FIELD_NAMES: ReadonlySet<string> = new Set([
  ...[...schemaPaths()].map(({ key }) => key),
  ...Object.values(UNSUPPORTED_FIELDS).flatMap((fields) => Object.keys(fields)),
]);

/**
 * Whether an unknown key may be a part of a secret. It then has no value, as in `{token:SECRET}` or
 * `{password: SEC,RET}`, or it stands beside secret fields and does not look like a name.
 */
function mayBeSecret({ fields }: ObjectNode, key: string, hasValue: boolean): boolean {
  if (FIELD_NAMES.has(key)) return false;
  const looksRandom = /\d/.test(key) || key.length > 40;
  const isBesideSecret = Object.values(fields).some(({ secret }) => secret);
  if (hasValue && !(looksRandom && isBesideSecret)) return false;
  return key.length > 64 || Object.keys(fields).every((name) => editDistance(key, name) > 2);
}

/** Returns the path of the field with this name, if there is only one. */
function onlyPlaceOf(key: string): string | undefined {
  const [place, ...others] = [...schemaPaths()].filter((one) => one.key === key);
  return others.length === 0 ? place?.path : undefined;
}

/** Returns how to correct a value in another format, such as a number or boolean in quotes. */
function remedy(type: ScalarType, { text, plain }: ScalarText): string {
  if (!plain && type.read({ text, plain: true }) !== undefined) return "; remove the quotes";
  if (type.name === "base64" && text.includes("-----BEGIN")) return "; base64-encode the PEM data";
  const days = type.name === "duration" ? /^(\d+)d$/.exec(text)?.[1] : undefined;
  if (days !== undefined) return `; use ${24 * Number(days)}h`;
  if (type.name === "size" && text === "100%") return "; omit the size to use the rest of the disk";
  const isWithoutUnit = type.name === "duration" && /^\d+$/.test(text);
  return isWithoutUnit ? `; add a unit, such as ${text}s` : "";
}

const TYPED_TAG = /^tag:yaml\.org,2002:(int|float|bool|null)$/;

function scalarText(
  yaml: { source?: string; value: unknown; type?: string; tag?: string },
): ScalarText {
  // The parser decodes `!!binary`, which some programs write for texts with special characters.
  const text = yaml.value instanceof Uint8Array
    ? new TextDecoder().decode(yaml.value)
    : yaml.source ?? String(yaml.value ?? "");
  if (yaml.tag !== undefined) return { text, plain: TYPED_TAG.test(yaml.tag) };
  return { text, plain: yaml.type === "PLAIN" };
}

/** Returns the entry of `known` that `key` is probably a misspelling of. */
export function suggest(key: string, known: readonly string[]): string | undefined {
  if (key.length > 64) return undefined;
  const lower = key.toLowerCase();
  let best: string | undefined;
  let bestScore = Math.max(2, Math.floor(key.length / 3)) + 1;
  for (const candidate of known) {
    const other = candidate.toLowerCase();
    const related = Math.min(other.length, lower.length) >= 3 &&
      (other.startsWith(lower) || lower.startsWith(other) || lower.endsWith(other));
    const score = related ? 1.5 : editDistance(lower, other);
    if (score < bestScore && score < candidate.length) {
      best = candidate;
      bestScore = score;
    }
  }
  return best;
}
