import assert from "node:assert/strict";
import { KINDS } from "./documents/merge.ts";
import { parseConfig } from "./parse.ts";
import type { SchemaNode } from "./schema/builder.ts";
import { document } from "./schema/document.ts";
import { supportFor } from "./support.ts";
import { type Unsupported, UNSUPPORTED_DOCUMENTS, UNSUPPORTED_FIELDS } from "./unsupported.ts";

type Place = readonly [path: string, row: Unsupported];

/** Yields each place below `node` at which a file can have an unsupported field. */
function* placesIn(node: SchemaNode, path: string): Generator<Place> {
  if (node.kind === "list") yield* placesIn(node.item, `${path}[]`);
  if (node.kind === "map") yield* placesIn(node.value, `${path}.*`);
  if (node.kind !== "object") return;
  const below = (key: string) => path === "" ? key : `${path}.${key}`;
  for (const [key, row] of Object.entries(UNSUPPORTED_FIELDS[node.name] ?? {})) {
    yield [below(key), row];
  }
  for (const [key, field] of Object.entries(node.fields)) yield* placesIn(field.node, below(key));
}

const FIELDS = [
  ...placesIn(document, ""),
  ...KINDS.flatMap(({ kind, schema }) => [...placesIn(schema, kind)]),
];
const PLACES = [...FIELDS, ...Object.entries(UNSUPPORTED_DOCUMENTS)];

Deno.test("each row of UNSUPPORTED_FIELDS belongs to an object of the schema", () => {
  const found = new Set(FIELDS.map(([, row]) => row));
  const lost = Object.entries(UNSUPPORTED_FIELDS)
    .filter(([, rows]) => Object.values(rows).some((row) => !found.has(row)));
  assert.deepEqual(lost.map(([object]) => object), []);
});

Deno.test("parseConfig() accepts the node's own value of each row, in the main and in further documents", () => {
  const reported = PLACES.filter(([path, { nodeValue }]) =>
    nodeValue !== undefined && supportFor(path, nodeValue).result !== "accepted"
  );
  assert.deepEqual(reported.map(([path]) => path), []);
});

Deno.test("parseConfig() accepts an empty value for each unsupported field", () => {
  const reported = FIELDS.filter(([path]) =>
    [null, "", []].some((value) => supportFor(path, value).result !== "accepted")
  );
  assert.deepEqual(reported.map(([path]) => path), []);
});

Deno.test("parseConfig() gives the advice of each row for another value", () => {
  for (const [path, { advice }] of PLACES) {
    const { note } = supportFor(path, { enabled: true, other: "value" });
    assert.ok(note.endsWith(advice), `${path}: ${note}`);
  }
});

const AUTHORIZATION = "cluster.apiServer.authorizationConfig";

const RESULTS: readonly (readonly [path: string, value: unknown, result: string])[] = [
  ["DHCPv4Config.ignoreRoutes", false, "accepted"],
  ["DHCPv4Config.ignoreRoutes", "no", "accepted"],
  ["DHCPv4Config.ignoreRoutes", true, "refused"],
  ["TimeSyncConfig.ntp.useNTS", false, "accepted"],
  ["TimeSyncConfig.ntp.useNTS", true, "refused"],
  [AUTHORIZATION, [{ type: "RBAC", name: "roles" }, { type: "Node", name: "nodes" }], "accepted"],
  [AUTHORIZATION, [{ type: "Node", name: "a" }, { type: "Webhook", name: "b" }], "refused"],
  ["machine.network.kubespan", { enabled: false, mtu: 1400 }, "accepted"],
  ["machine.network.kubespan", { enabled: true }, "refused"],
  ["KubeSpanConfig", { enabled: false, mtu: 1400 }, "accepted"],
  ["machine.controlPlane", { scheduler: { disabled: false } }, "accepted"],
  ["machine.controlPlane", { scheduler: { disabled: true } }, "warning"],
  ["machine.network.interfaces[].vip.hcloud", {}, "refused"],
  ["UserVolumeConfig.mount", { secure: true }, "accepted"],
  ["UserVolumeConfig.mount", { secure: false }, "warning"],
  ["LinkConfig.routes[].table", 254, "accepted"],
  ["LinkConfig.routes[].table", 100, "refused"],
];

Deno.test("parseConfig() tells a value that asks for what the node does from a similar one", () => {
  for (const [path, value, result] of RESULTS) {
    assert.equal(supportFor(path, value).result, result, `${path}: ${JSON.stringify(value)}`);
  }
});

Deno.test("parseConfig() accepts the node's own value through an alias", () => {
  const machine = "machine: {time: {disabled: &off false}, kubelet: {skipNodeRegistration: *off}}";
  const { warnings, unsupported } = parseConfig(`version: v1alpha1\n${machine}\ncluster: {}`);
  assert.deepEqual([warnings, unsupported], [[], []]);
});

Deno.test("parseConfig() advises no fixed login in place of a credential provider", () => {
  const configuration = { providers: [{ name: "ecr-credential-provider" }] };
  const notes = [
    supportFor("machine.kubelet.credentialProviderConfig", configuration).note,
    supportFor("KubeCredentialProviderConfig", { configuration }).note,
  ];
  for (const note of notes) assert.match(note, /use imagePullSecrets renewed by a CronJob/);
});
