import assert from "node:assert/strict";
import { encodeConfig } from "../encode.ts";
import { isUnder, type Path } from "../finding.ts";
import { parseConfig } from "../parse.ts";
import { validateConfig } from "../validate/validate.ts";
import type { SchemaNode } from "./builder.ts";
import { document, type MachineConfig } from "./document.ts";

interface DocumentedExample {
  readonly path: Path;
  readonly value: unknown;
}

/** Yields the examples of all fields below `node`. */
function* examples(node: SchemaNode, path: Path): Generator<DocumentedExample> {
  if (node.kind === "list") yield* examples(node.item, [...path, 0]);
  if (node.kind === "map") yield* examples(node.value, [...path, "registry.example"]);
  if (node.kind !== "object") return;
  for (const [key, field] of Object.entries(node.fields)) {
    const place = [...path, key];
    for (const { value } of field.examples ?? []) yield { path: place, value };
    yield* examples(field.node, place);
  }
}

/** Returns a valid configuration that contains only the example besides the required fields. */
function configWith({ path, value }: DocumentedExample): MachineConfig {
  const config = {
    version: "v1alpha1",
    debug: false,
    persist: true,
    machine: { type: "controlplane", install: { disk: "/dev/sda", wipe: false } },
    cluster: { controlPlane: { endpoint: "https://10.0.0.1:6443" } },
  };
  let at = config as unknown as Record<string | number, unknown>;
  for (const [i, part] of path.slice(0, -1).entries()) {
    at = (at[part] ??= typeof path[i + 1] === "number" ? [] : {}) as typeof at;
  }
  at[path.at(-1)!] = value;
  return config as unknown as MachineConfig;
}

Deno.test("every example in the reference is valid", () => {
  const all = [...examples(document, [])];
  assert.ok(all.length > 60, `${all.length} examples`);
  for (const example of all) {
    const parsed = parseConfig(encodeConfig(configWith(example)));
    const { errors, warnings } = validateConfig(parsed, { mode: "metal" });
    // Certificates and keys are truncated on purpose.
    const found = [...errors, ...warnings].filter(({ message }) =>
      !message.includes("encoded PEM")
    );
    // An example shows only some fields.
    const about = found.filter(({ path }) => isUnder(path, example.path))
      .filter(({ message }) => !message.includes("Pod Security is off"));
    assert.deepEqual(about.map(({ message }) => message), [], example.path.join("."));
  }
});
