/** Numbers in a patch mean what they mean in a configuration, which YAML alone cannot tell. */
import { isMap, isScalar, isSeq } from "yaml";
import { KINDS } from "../documents/merge.ts";
import { mapping, type SchemaNode, untypedValue } from "../schema/builder.ts";
import { document } from "../schema/document.ts";
import { keyText } from "../yaml.ts";

/**
 * Corrects the numbers in one parsed document of a patch: `permissions: 0644` is octal, and the
 * label `1.10` is a text that keeps its zero.
 */
export function correctNumbers(patch: unknown): void {
  if (isMap(patch)) {
    const kind = patch.get("kind");
    return correct(patch, kind ? KINDS.find((one) => one.kind === kind)?.schema : document);
  }
  for (const operation of isSeq(patch) ? patch.items.filter((item) => isMap(item)) : []) {
    const keys = String(operation.get("path")).split("/").slice(1).filter(Boolean);
    correct(operation.get("value", true), keys.reduce<SchemaNode | undefined>(child, document));
  }
}

function child(node: SchemaNode | undefined, key: string): SchemaNode | undefined {
  if (node?.kind === "object") return node.fields[key]?.node;
  return node?.kind === "list" ? node.item : node?.kind === "map" ? node.value : undefined;
}

function correct(yaml: unknown, node: SchemaNode | undefined): void {
  if (isSeq(yaml)) { for (const item of yaml.items) correct(item, child(node, "")); }
  if (isMap(yaml)) {
    for (const { key, value } of yaml.items) correct(value, child(node, keyText(key) ?? ""));
  }
  if (!isScalar(yaml) || typeof yaml.value !== "number") return;
  const written = { text: yaml.source ?? "", plain: true };
  if (written.text === String(yaml.value)) return;
  const type = node?.kind === "scalar" && node.scalar !== mapping ? node.scalar : undefined;
  yaml.value = typeof type?.read(written) === "string" ? written.text : untypedValue(written);
}
