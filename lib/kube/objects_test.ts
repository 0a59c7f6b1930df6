import assert from "node:assert/strict";
import { kubeUrl, type LabelSelector, objectPath, selects, TYPES } from "./objects.ts";

const LABELS = { pool: "a", "node-role.kubernetes.io/control-plane": "" };

for (
  const [what, selector, want] of [
    ["an empty selector", {}, true],
    ["matchLabels with the same value", { matchLabels: { pool: "a" } }, true],
    ["matchLabels with another value", { matchLabels: { pool: "b" } }, false],
    [
      "matchLabels when one of two labels is missing",
      { matchLabels: { pool: "a", zone: "x" } },
      false,
    ],
    ["In with the value of the label", one("pool", "In", ["b", "a"]), true],
    ["In when the label is missing", one("zone", "In", [""]), false],
    ["NotIn when the label is missing", one("zone", "NotIn", ["x"]), true],
    ["NotIn with the value of the label", one("pool", "NotIn", ["a"]), false],
    [
      "Exists when the label is present",
      one("node-role.kubernetes.io/control-plane", "Exists"),
      true,
    ],
    ["DoesNotExist when the label is present", one("pool", "DoesNotExist"), false],
    ["DoesNotExist when the label is missing", one("zone", "DoesNotExist"), true],
  ] as [string, LabelSelector, boolean][]
) {
  Deno.test(`selects() returns ${want} for ${what}`, () =>
    assert.equal(selects(selector, LABELS), want));
}

function one(key: string, operator: string, values?: string[]): object {
  return { matchExpressions: [{ key, operator, ...(values ? { values } : {}) }] };
}

for (
  const [endpoint, want] of [
    ["k", "https://k:6443"],
    ["k:7443", "https://k:7443"],
    ["k:443", "https://k:443"],
    ["[::443]", "https://[::443]:6443"],
    ["https://k", "https://k:443"],
    ["https://user@k/path?query", "https://k:443"],
    ["[::1]:6443", "https://[::1]:6443"],
    ["http://k", undefined],
    ["file:///etc/hosts#", undefined],
    ["a b", undefined],
  ] as const
) {
  Deno.test(`kubeUrl() ${want ? "parses" : "rejects"} "${endpoint}"`, () => {
    if (want) assert.equal(kubeUrl(endpoint), want);
    else assert.throws(() => kubeUrl(endpoint), /Cannot use Kubernetes endpoint/);
  });
}

Deno.test("objectPath() uses the default namespace when a namespaced object has none", () => {
  const path = "/api/v1/namespaces/default/pods/a";
  assert.equal(objectPath(TYPES.pods, { name: "a", namespace: "" }), path);
  assert.equal(objectPath(TYPES.pods, { name: "a" }), path);
  assert.equal(objectPath(TYPES.nodes, { name: "a", namespace: "" }), "/api/v1/nodes/a");
});
