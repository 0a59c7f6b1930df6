import assert from "node:assert/strict";
import { fieldAt, ownedValues, ownEntry, withoutField } from "./managed_fields.ts";

const SERVICE = {
  metadata: { labels: { app: "a", "app.kubernetes.io/name": "a" }, finalizers: ["x", "y"] },
  spec: { ports: [{ port: 53, name: "dns" }, { port: 9153, name: "m", protocol: "TCP" }] },
};

for (
  const [path, change] of [
    [".metadata.labels.app.kubernetes.io/name", { labels: { app: "a" } }],
    ['.metadata.finalizers[="x"]', { finalizers: ["y"] }],
    ['.spec.ports[port=9153,protocol="TCP"].name', {
      ports: [{ port: 53, name: "dns" }, { port: 9153, protocol: "TCP" }],
    }],
    ['.spec.ports[port=53,protocol="TCP"]', {
      ports: [{ port: 9153, name: "m", protocol: "TCP" }],
    }],
  ] as const
) {
  Deno.test(`withoutField() removes ${path}`, () => {
    const part = path.startsWith(".spec") ? "spec" : "metadata";
    const want = { ...SERVICE, [part]: { ...SERVICE[part], ...change } };
    assert.deepEqual(withoutField(SERVICE, path), want);
  });
}

Deno.test("withoutField() changes nothing when the field does not exist", () => {
  assert.equal(withoutField(SERVICE, ".metadata.labels.other"), SERVICE);
  assert.equal(withoutField(SERVICE, ".spec.ports[port=80].name"), SERVICE);
  assert.equal(withoutField(SERVICE, '.spec.ports[port=53,protocol="UDP"]'), SERVICE);
});

Deno.test("withoutField() removes the maps that it leaves empty", () => {
  const pod = { name: "a", probe: { httpGet: { port: 80 } } };
  assert.deepEqual(withoutField(pod, ".probe.httpGet.port"), { name: "a" });
});

Deno.test("ownedValues() returns paths that fieldAt() resolves to the same values", () => {
  const fieldsV1 = {
    "f:metadata": {
      "f:labels": { ".": {}, "f:app.kubernetes.io/name": {}, "f:gone": {} },
      "f:finalizers": { 'v:"y"': {}, 'v:"gone"': {} },
    },
    "f:spec": { "f:ports": { 'k:{"port":9153,"protocol":"TCP"}': { ".": {}, "f:name": {} } } },
  };
  const values = [...ownedValues(SERVICE, { fieldsV1 })];
  assert.deepEqual(values, [
    [".metadata.labels.app.kubernetes.io/name", "a"],
    ['.metadata.finalizers[="y"]', "y"],
    ['.spec.ports[port=9153,protocol="TCP"]', SERVICE.spec.ports[1]],
    ['.spec.ports[port=9153,protocol="TCP"].name', "m"],
  ]);
  for (const [path, value] of values) assert.equal(fieldAt(SERVICE, path), value);
});

Deno.test("ownEntry() ignores Talos' entry, which has the same manager name", () => {
  const update = { manager: "talos", operation: "Update" };
  const apply = { manager: "talos", operation: "Apply" };
  assert.equal(ownEntry({ metadata: { name: "a", managedFields: [update] } }), undefined);
  assert.equal(ownEntry({ metadata: { name: "a", managedFields: [update, apply] } }), apply);
});
