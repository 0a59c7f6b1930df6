/** Merges the further documents of a file into the one model, so that no other code knows them. */
import { type Document, isMap, type LineCounter } from "yaml";
import { type Finding, formatPath, type Path, shorten } from "../finding.ts";
import { isDocumentSatisfied, mayIgnoreDocument } from "../ignored.ts";
import { UNSUPPORTED_DOCUMENTS } from "../unsupported.ts";
import type { ObjectNode } from "../schema/builder.ts";
import type { RawConfig } from "../schema/document.ts";
import { isNull, locate } from "../yaml.ts";
import { COMPONENT_KINDS } from "./components.ts";
import { FIREWALL_KINDS } from "./firewall.ts";
import { HOST_KINDS } from "./host.ts";
import { KEY_KINDS } from "./keys.ts";
import { DocumentError, type DocumentKind, Draft, required } from "./kind.ts";
import { KUBERNETES_KINDS } from "./kubernetes.ts";
import { LINK_KINDS } from "./links.ts";
import { SYSTEM_KINDS } from "./system.ts";
import { VOLUME_KINDS } from "./volumes.ts";

/** The supported kinds, in the order in which their documents are merged. */
export const KINDS: readonly DocumentKind[] = [
  ...HOST_KINDS,
  ...LINK_KINDS,
  ...FIREWALL_KINDS,
  ...VOLUME_KINDS,
  ...SYSTEM_KINDS,
  ...KUBERNETES_KINDS,
  ...COMPONENT_KINDS,
  ...KEY_KINDS,
];

/** A setting of the model that comes from a further document, and its key there. */
export interface Origin {
  readonly path: Path;
  readonly document: Document;
  readonly key: Path;
}

/** Findings by their effect, as in `ParsedConfig`. */
export type Findings = Record<"errors" | "warnings" | "unsupported", Finding[]>;

/** The documents of a file. */
export interface DocumentFile {
  readonly documents: readonly Document[];
  /** The one with `machine` and `cluster`. */
  readonly main: Document;
  readonly lines: LineCounter;
  /** Reads a document by a schema. `path` begins the paths of the findings. */
  read(schema: ObjectNode, document: Document, path: Path): Findings & { readonly value: unknown };
}

/** A document of a supported kind. `index` is its position in the file. */
interface Supported {
  readonly kind: DocumentKind;
  readonly index: number;
  readonly document: Document;
  readonly value: { readonly apiVersion?: string; readonly name?: string };
}

/**
 * Returns `raw` with the settings of all further documents. If one of them cannot be used, none is:
 * a node that has saved such a file must not start with half of a network.
 */
export function mergeDocuments(
  raw: RawConfig,
  file: DocumentFile,
): Findings & { readonly raw: RawConfig; readonly origins: readonly Origin[] } {
  const found: Findings = { errors: [], warnings: [], unsupported: [] };
  const supported = file.documents.flatMap((document, index) =>
    document === file.main || isNull(document.contents)
      ? []
      : readDocument(file, index, found) ?? []
  );
  const unmerged = () => {
    found.errors.push(...lostEncryption(file));
    return { ...found, raw, origins: [] };
  };
  if (supported.length === 0 || !raw.machine) return unmerged();
  const origins: Origin[] = [];
  let current: Supported;
  const findingAt = (key: Path, what: string): Finding => ({
    path: ["documents", current.index, ...key],
    message: `${formatPath([current.kind.kind, ...key])}: ${what}`,
    ...locate(current.document, file.lines, key),
  });
  const draft = new Draft(raw, {
    set: (path, key) => void origins.push({ path, key, document: current.document }),
    warn: (key, what) => void found.warnings.push(findingAt(key, what)),
  });
  const seen = new Set<string>();
  for (current of supported.sort((a, b) => KINDS.indexOf(a.kind) - KINDS.indexOf(b.kind))) {
    try {
      checkHeader(current, seen);
      current.kind.mergeInto(draft, current.value);
    } catch (error) {
      if (!(error instanceof DocumentError)) throw error;
      found.unsupported.push(findingAt(error.key, error.message));
    }
  }
  const isUsable = found.errors.length === 0 && found.unsupported.length === 0;
  return isUsable ? { ...found, raw: draft.config, origins } : unmerged();
}

/** Returns errors that keep a node from creating its volumes without the encryption in the file. */
function lostEncryption({ documents, lines }: DocumentFile): Finding[] {
  const encrypts = ({ contents }: Document) =>
    isMap(contents) && contents.get("kind") === "VolumeConfig" &&
    contents.items.some(({ key }) => /encr/i.test(String(key)));
  return documents.filter(encrypts).slice(0, 1).map((document) => ({
    path: ["machine", "systemDiskEncryption"],
    message: "VolumeConfig.encryption: not applied because a document has an error",
    isConsequence: true,
    ...locate(document, lines, []),
  }));
}

function checkHeader({ kind: { kind, schema }, value }: Supported, seen: Set<string>): void {
  if (value.apiVersion !== "v1alpha1") throw new DocumentError(["apiVersion"], "expected v1alpha1");
  const id = `${kind} ${"name" in schema.fields ? required(value.name, "name") : ""}`;
  if (seen.has(id)) {
    throw new DocumentError([], "this document appears twice in the file; merge the two");
  }
  seen.add(id);
}

/** Returns a document if it is supported and readable. Adds its findings to `found`. */
function readDocument(file: DocumentFile, index: number, found: Findings): Supported | undefined {
  const document = file.documents[index]!;
  const { contents } = document;
  const name = isMap(contents) ? contents.get("kind") : undefined;
  const kind = KINDS.find((known) => known.kind === name);
  if (!kind) {
    if (typeof name === "string" && isDocumentSatisfied(name, contents)) return undefined;
    const [effect, path, message] = otherDocument(name, index);
    found[effect].push({ path, message, ...locate(document, file.lines, []) });
    return undefined;
  }
  const { value, errors, warnings, unsupported } = file.read(kind.schema, document, [kind.kind]);
  const placed = (one: Finding) => ({ ...one, path: ["documents", index, ...one.path.slice(1)] });
  const faults = [...errors, ...unsupported].slice(0, MAX_FINDINGS);
  found.warnings.push(...warnings.slice(0, MAX_FINDINGS).map(placed));
  found.unsupported.push(...faults.map(placed));
  return faults.length > 0
    ? undefined
    : { kind, index, document, value: value as Supported["value"] };
}

/** Maximum number of findings about one document. */
const MAX_FINDINGS = 10;

function otherDocument(
  kind: unknown,
  index: number,
): [keyof Findings, Path, string] {
  if (typeof kind !== "string") {
    const message = "only the first configuration in a file is used; merge the two documents";
    return ["unsupported", ["documents", index], message];
  }
  const name = `document ${JSON.stringify(shorten(kind))}`;
  const remedy = Object.hasOwn(UNSUPPORTED_DOCUMENTS, kind)
    ? `; ${UNSUPPORTED_DOCUMENTS[kind]?.advice}`
    : "";
  if (mayIgnoreDocument(kind)) {
    return ["warnings", ["documents", index], `${name} is ignored${remedy}`];
  }
  const message = `${name} is not supported${remedy || "; remove it to continue"}`;
  return ["unsupported", ["documents", index], message];
}
