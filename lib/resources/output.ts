/** Resources as text. Programs that only create resources do not need these libraries. */
import { jsonpath } from "json-p3";
import { stringify } from "yaml";
import { type Definition, YamlText } from "./definition.ts";

/**
 * Returns the text for a column of `talosctl get`: the values at a JSONPath in kubectl's syntax
 * (`{.running}`, `{@}`, `{.conditions[?(@.type=="Ready")].status}`), separated by spaces. Empty
 * when there are none.
 */
export function columnText(spec: unknown, path: string): string {
  const inner = path.trim().replace(/^\{(.*)\}$/s, "$1");
  const query = `$${inner.replace(/^[@$]/, "")}`;
  // The library's type only allows JSON values.
  const values = jsonpath.query(query, spec as Parameters<typeof jsonpath.query>[1]).values();
  return values.map(cellText).filter((text) => text !== "").join(" ");
}

function cellText(value: unknown): string {
  if (value === undefined || value === null) return "";
  return typeof value === "object" ? JSON.stringify(value) : String(value);
}

/** Returns a spec as YAML, or an empty string for a tombstone. */
export function specYaml(definition: Definition, spec: unknown): string {
  if (spec === undefined) return "";
  const view = definition.view(spec);
  if (view instanceof YamlText) return view.text;
  // A spec may contain the same object twice. Write it out instead of using a YAML alias.
  return stringify(view, { indent: 4, lineWidth: 0, aliasDuplicateObjects: false });
}
