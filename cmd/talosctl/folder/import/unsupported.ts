/** Removes the settings that a node would refuse from an imported machine configuration. */
import { childOf, valueAt } from "$lib/config/edit/merge.ts";
import { KINDS } from "$lib/config/documents/merge.ts";
import { documentId, withDocument } from "$lib/config/documents/patch.ts";
import {
  applyPatch,
  type Finding,
  formatPath,
  isUnder,
  parseConfig,
  type ParsedConfig,
  type Path,
} from "$lib/config/mod.ts";
import { childNode } from "$lib/config/documents/kind.ts";
import type { SchemaNode } from "$lib/config/schema/builder.ts";
import { validateOnClient } from "$lib/config/validate/on_client.ts";
import { parseYaml } from "$lib/config/yaml.ts";

/** A changed configuration, with a warning for each setting that it has lost. */
export interface Edited {
  readonly text: string;
  readonly warnings: readonly string[];
}

/**
 * Lists and maps from which an invalid entry is removed. Other invalid values are for the user to
 * fix, because a node without them could get the wrong address, or an unencrypted disk.
 */
const INDEPENDENT_ENTRIES: readonly Path[] = [
  "machine.env",
  "machine.files",
  "machine.install.extensions",
  "machine.install.extraKernelArgs",
  "machine.kernel.modules",
  "machine.kubelet.extraArgs",
  "machine.kubelet.extraConfig",
  "machine.kubelet.extraMounts",
  "machine.sysctls",
  "machine.sysfs",
  "machine.udev.rules",
  "cluster.apiServer.extraArgs",
  "cluster.controllerManager.extraArgs",
  "cluster.etcd.extraArgs",
  "cluster.proxy.extraArgs",
  "cluster.scheduler.extraArgs",
].map((path) => path.split("."));

/** Removes the keys and documents that only Talos supports. */
export function withoutUnsupported(text: string): Edited {
  return removeAll(text, (parsed) => parsed.unsupported ?? [], (text, finding) => {
    const isInDocument = finding.path[0] === "documents";
    return isInDocument ? removeFromDocument(text, finding) : remove(text, finding, finding.path);
  });
}

/** Removes the invalid entries of `INDEPENDENT_ENTRIES`. */
export function withoutInvalidEntries(text: string): Edited {
  const errorsOf = (parsed: ParsedConfig) => validateOnClient(parsed, { mode: "metal" }).errors;
  return removeAll(text, errorsOf, (text, finding) => {
    const parent = INDEPENDENT_ENTRIES.find((path) => isUnder(finding.path.slice(0, -1), path));
    return parent && remove(text, finding, finding.path.slice(0, parent.length + 1));
  });
}

/**
 * Parses the text again after each removal, which can reveal more findings. Lists are edited from
 * their end, so that the indexes in the warnings match the original file.
 */
function removeAll(
  text: string,
  findingsOf: (parsed: ParsedConfig) => readonly Finding[],
  removeOne: (text: string, finding: Finding) => Edited | undefined,
): Edited {
  const lastFirst = findingsOf(parseConfig(text)).toSorted((a, b) =>
    formatPath(b.path).localeCompare(formatPath(a.path), "en", { numeric: true })
  );
  for (const finding of lastFirst) {
    const edited = removeOne(text, finding);
    if (!edited || edited.text === text) continue;
    const rest = removeAll(edited.text, findingsOf, removeOne);
    return { text: rest.text, warnings: [...rest.warnings, ...edited.warnings] };
  }
  return { text, warnings: [] };
}

function remove(text: string, { message }: Finding, path: Path): Edited | undefined {
  const pointer = path.map((key) => `/${String(key).replaceAll("~", "~0").replaceAll("/", "~1")}`);
  try {
    const edited = applyPatch(text, [{ op: "remove", path: pointer.join("") }]);
    return { text: edited, warnings: [`${message} (removed ${formatPath(path)})`] };
  } catch {
    // The setting is in another document.
    return undefined;
  }
}

function removeFromDocument(text: string, { path, message }: Finding): Edited | undefined {
  const [, index, ...key] = path;
  const document = parseYaml(text).documents[Number(index)];
  const value = document?.toJS();
  if (!document || typeof childOf(value, "kind") !== "string") return undefined;
  const id = documentId(value);
  const schema = KINDS.find(({ kind }) => kind === value.kind)?.schema;
  if (schema && !isInSchema(schema, key) && valueAt(value, key) !== undefined) {
    // A route that has only lost its table would be added to the main table.
    const removed = key.at(-1) === "table" ? key.slice(0, -1) : key;
    document.deleteIn(removed);
    const warning = `${message} (removed ${formatPath(removed)} from ${id.trim()})`;
    return { text: withDocument(text, id, document.toJS()), warnings: [warning] };
  }
  // Without its document, a data volume is simply left alone.
  const isDataVolume = value.kind.endsWith("VolumeConfig") &&
    !/^(STATE|EPHEMERAL)$/.test(value.name);
  if (schema && !isDataVolume) return undefined;
  const warning = `${message} (removed ${id.trim()})`;
  return { text: withDocument(text, id, undefined), warnings: [warning] };
}

function isInSchema(schema: SchemaNode, path: Path): boolean {
  try {
    path.reduce(childNode, schema);
    return true;
  } catch {
    return false;
  }
}
