/**
 * Changes settings of the model, each in the document that it comes from. A file has a main
 * document and may have further ones, and the model is the result of merging them. For example,
 * `add /machine/kubelet/image` changes the field `image` of the second document here:
 *
 * ```yaml
 * machine:
 *   type: worker
 * ---
 * kind: KubeletConfig
 * image: example.com/kubelet:v1.36.8
 * ```
 *
 * Without that document, or if only the main one had an image, it would change the main document.
 */
import type { Writer } from "../documents/kind.ts";
import { KINDS } from "../documents/merge.ts";
import { documentId, documentsIn, withDocument } from "../documents/patch.ts";
import { encodeConfig } from "../encode.ts";
import { isUnder, type Path } from "../finding.ts";
import { parseConfig, type ParsedConfig } from "../parse.ts";
import type { MachineConfig } from "../schema/document.ts";
import { applyPatch, keysOf, type PatchOperation } from "./patch.ts";
import { isMapping, type Mapping } from "./splice.ts";

/** A writer, with the ID of the further document that it writes to. */
interface DocumentWriter extends Writer {
  readonly id: string;
}

/**
 * Like `applyPatch`, for `add` and `remove` with paths in the model, outside of lists. `add`
 * creates missing sections. A setting that two documents have ends in the further one.
 * @throws {SyntaxError} when the patch does not apply
 */
export function patchSettings(text: string, patch: readonly PatchOperation[]): string {
  const parsed = parseConfig(text);
  const writers = writersIn(text)
    .filter((writer) => patch.some(({ path }) => covers(writer, keysOf(path))))
    .filter((writer) => !isOnlyInMain(writer, parsed));
  if (!parsed.config || writers.length === 0) return applyPatch(text, withSections(patch));

  const changed = patchModel(parsed.config, patch);
  const forMain = patch.filter(({ path }) => !writers.some((one) => covers(one, keysOf(path))));
  const duplicates = writers.flatMap((writer) => settingsInMain(writer, parsed));
  let result = applyPatch(text, [...withSections(forMain), ...duplicates.map(removal)]);
  for (const { id, fields } of writers) {
    const before = documentsIn(result).get(id)?.value;
    result = withDocument(result, id, withFields(before, fields(changed)));
  }
  return result;
}

/** Returns the writers of the further documents that a file has. */
function writersIn(text: string): DocumentWriter[] {
  const documents = documentsIn(text);
  return KINDS.flatMap(({ kind, writers = [] }) => {
    const id = documentId({ kind });
    return documents.has(id) ? writers.map((writer) => ({ ...writer, id })) : [];
  });
}

function covers({ settings }: Writer, path: Path): boolean {
  return settings.some((setting) => isUnder(path, setting));
}

function settingsInMain({ settings }: Writer, { document }: ParsedConfig): Path[] {
  return settings.filter((path) => document?.hasIn(path));
}

/** Returns whether the main document has settings of a writer, and no further document has any. */
function isOnlyInMain(writer: Writer, parsed: ParsedConfig): boolean {
  const isInFurther = parsed.origins?.some(({ path }) => covers(writer, path));
  return settingsInMain(writer, parsed).length > 0 && !isInFurther;
}

/** @throws {SyntaxError} when the patch does not apply, or its result cannot be parsed */
function patchModel(model: MachineConfig, patch: readonly PatchOperation[]): MachineConfig {
  const text = encodeConfig(model, { comments: false });
  const { config, errors } = parseConfig(applyPatch(text, withSections(patch)));
  if (!config) throw new SyntaxError(`Cannot apply patch: ${errors[0]?.message}`);
  return config;
}

function removal(path: Path): PatchOperation {
  return { op: "remove", path: `/${path.join("/")}` };
}

/** Puts an operation before each `add` that creates the missing sections on its path. */
function withSections(patch: readonly PatchOperation[]): PatchOperation[] {
  return patch.flatMap((operation) => {
    if (operation.op !== "add") return [operation];
    const sections = keysOf(operation.path).slice(0, -1);
    // For /machine/kubelet/image, this is { machine: { kubelet: {} } }.
    const value = sections.reduceRight((inner, key) => ({ [key]: inner }), {});
    return [{ op: "merge", path: "", value }, operation];
  });
}

/** Merges mappings and replaces other values. Removes the fields that become empty. */
function withFields(before: unknown, fields: Mapping): Mapping {
  const result: Record<string, unknown> = isMapping(before) ? { ...before } : {};
  for (const [key, given] of Object.entries(fields)) {
    const value = isMapping(given) ? withFields(result[key], given) : given;
    if (isEmpty(value)) delete result[key];
    else result[key] = value;
  }
  return result;
}

function isEmpty(value: unknown): boolean {
  if (value === undefined || value === null) return true;
  return typeof value === "object" && Object.keys(value).length === 0;
}
