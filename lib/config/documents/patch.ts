/** Changes the further documents in the text of a configuration, matched by kind and name. */
import { type Document, type Node, stringify } from "yaml";
import { yamlValue } from "$lib/yaml_faults/mod.ts";
import {
  applySplices,
  equal,
  isMapping,
  type Mapping,
  SpliceError,
  Splicer,
} from "../edit/splice.ts";
import { parseYaml, talos1Kind } from "../yaml.ts";

/** Returns whether the value of a patch is such a document, and not a part of the main one. */
export function isDocument(value: unknown): value is Mapping {
  return isMapping(value) && typeof value.kind === "string" && "apiVersion" in value &&
    !("machine" in value);
}

/** Returns what identifies a document in a file. */
export function documentId({ kind, name }: Mapping): string {
  return `${kind} ${name ?? ""}`;
}

/** Returns the further documents of a text by their IDs. @throws {SyntaxError} */
export function documentsIn(text: string): Map<string, { document: Document; value: Mapping }> {
  const documents = parseYaml(text).documents.filter((one) => talos1Kind(one) !== undefined);
  return new Map(documents.map((document) => {
    const options = { maxAliasCount: 100 };
    const value = yamlValue(document, text, "Cannot patch config: ", options) as Mapping;
    return [documentId(value), { document, value }];
  }));
}

/** Returns `text` with a document added, changed or, for undefined, removed. */
export function withDocument(text: string, id: string, value: Mapping | undefined): string {
  const found = documentsIn(text).get(id);
  if (equal(found?.value, value)) return text;
  const printed = value && `---\n${stringify(value, { indent: 4, lineWidth: 0 })}`;
  if (!found) return `${text}${text.endsWith("\n") ? "" : "\n"}${printed}`;
  const spliced = value && splice(text, found.document, found.value, value);
  if (spliced && equal(documentsIn(spliced).get(id)?.value, value)) return spliced;
  const [start, , end] = found.document.range!;
  return text.slice(0, start) + (printed ?? "") + text.slice(end);
}

/** Changes only the affected lines, which keeps comments. Undefined if that is not possible. */
function splice(text: string, { contents }: Document, before: Mapping, after: Mapping) {
  try {
    const splicer = new Splicer(text, 4, new Map());
    splicer.change(contents as Node, before, after);
    const result = applySplices(text, splicer.splices);
    return parseYaml(result).errors.length === 0 ? result : undefined;
  } catch (error) {
    if (error instanceof SpliceError) return undefined;
    throw error;
  }
}
