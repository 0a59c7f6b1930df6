/** Searches what is said about a configuration for secrets. tests/cluster does it for a node. */
import assert from "node:assert/strict";
import { applyPatch, configDiff, parseConfig, validateConfig } from "$lib/config/mod.ts";
import type { SchemaNode } from "../../lib/config/schema/builder.ts";
import { document } from "../../lib/config/schema/document.ts";
import { testConfig } from "../../cmd/machined/testing.ts";
import { Secrets } from "../../cmd/talosctl/support/secrets.ts";
import {
  MARKER,
  markersIn,
  secretValues,
  withMarkers,
  withRefusedMarkers,
} from "../support/secret_markers.ts";
import { leaks } from "../support_archive.ts";

const { text: PLAIN, config } = await testConfig();
const MARKED = withRefusedMarkers(withMarkers(PLAIN));

/** Returns the paths of the secret fields. A key of a map or an index of a list is `*`. */
function secretFields(node: SchemaNode, path: readonly string[] = []): (readonly string[])[] {
  if (node.kind === "scalar") return [];
  if (node.kind === "list") return secretFields(node.item, [...path, "*"]);
  if (node.kind === "map") return secretFields(node.value, [...path, "*"]);
  return Object.entries(node.fields).flatMap(([key, field]) =>
    field.secret ? [[...path, key]] : secretFields(field.node, [...path, key])
  );
}

function findingsOf(text: string): string[] {
  const { errors, warnings } = validateConfig(parseConfig(text), { mode: "metal" });
  return [...errors, ...warnings].map(({ message }) => message);
}

Deno.test("the marked configuration has a value in each secret field of the schema", () => {
  assert.deepEqual(validateConfig(parseConfig(withMarkers(PLAIN)), { mode: "metal" }).errors, []);
  const marked = secretValues(MARKED).map(([path]) => path);
  const missing = secretFields(document).filter((field) =>
    !marked.some((path) => field.every((key, i) => key === "*" || key === path[i]))
  );
  assert.deepEqual(missing.map((path) => path.join(".")), []);
});

Deno.test("no diff, warning or configuration of a bug report has a secret", () => {
  const secrets = new Secrets();
  // Administrators must see which manifests a change adds.
  const marked = parseConfig(
    applyPatch(MARKED, [{ op: "remove", path: "/cluster/extraManifests" }]),
  );
  const outputs = new Map([
    ["added", configDiff(config, marked.config!)],
    ["removed", configDiff(marked.config!, config)],
    ["warnings", findingsOf(MARKED).join("\n")],
    ["support", secrets.hide(secrets.addConfig(MARKED)!)],
  ]);
  assert.deepEqual(leaks(outputs, markersIn(MARKED)), []);
});

Deno.test("no error about a secret field quotes its value", () => {
  const wrong = [`${MARKER}: [\n"`, [MARKER], btoa(MARKER)];
  const outputs = new Map<string, string>();
  for (const [keys] of secretValues(MARKED)) {
    // The second path is that of a map or list, which may get the value by mistake.
    for (const path of [keys, keys.slice(0, -1)].filter(({ length }) => length > 1)) {
      for (const value of wrong) {
        const text = applyPatch(MARKED, [{ op: "replace", path: `/${path.join("/")}`, value }]);
        outputs.set(`${path.join(".")}=${JSON.stringify(value)}`, findingsOf(text).join("\n"));
      }
    }
  }
  assert.deepEqual(
    [...outputs].filter(([, text]) => text.includes(MARKER) || text.includes(btoa(MARKER))),
    [],
  );
});
