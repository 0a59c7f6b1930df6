import assert from "node:assert/strict";
import { parse } from "yaml";
import { applyPatch, mergeChanges, parsePatch } from "../edit/patch.ts";

const MAIN = "version: v1alpha1\nmachine:\n    type: join # a worker\ncluster: {}\n";
const link = (name: string, more = "") =>
  `---\napiVersion: v1alpha1\nkind: LinkConfig\nname: ${name}\n${more}`;
const patched = (text: string, patch: string) => applyPatch(text, parsePatch(patch));

Deno.test("applyPatch() merges documents by kind and name, and adds the others", () => {
  const first = "addresses:\n    - address: 10.0.0.2/24 # first\n";
  const patch = `debug: true\n${link("eth1", "addresses: [{address: 10.0.0.3/24}]\n")}${
    link("eth2")
  }`;
  const result = patched(MAIN + link("eth0") + link("eth1", first), patch);
  assert.match(result, /^debug: true$/m);
  assert.equal(
    result.slice(result.indexOf("---")),
    link("eth0") + link("eth1", `${first}    - address: 10.0.0.3/24\n`) + link("eth2"),
  );
});

Deno.test("applyPatch() deletes a document at any position, or one of its keys", () => {
  const a = link("eth0", "mtu: 1400\n");
  const b = link("eth1");
  const remove = (name: string) => link(name, "$patch: delete\n");
  assert.equal(patched(MAIN + a + b, remove("eth0")), MAIN + b);
  assert.equal(patched(MAIN + a + b, remove("eth1")), MAIN + a);
  assert.equal(patched(MAIN + a, remove("eth9")), MAIN + a);
  assert.equal(patched(`${a.slice(4)}---\n${MAIN}`, remove("eth0")), `---\n${MAIN}`);
  assert.equal(patched(MAIN + a, link("eth0", "mtu: {$patch: delete}")), MAIN + link("eth0"));
});

Deno.test("applyPatch() merges admission plugins by name, and replaces the audit policy", () => {
  const patch = (name: string) =>
    JSON.stringify({
      cluster: {
        apiServer: {
          admissionControl: [{ name: "PodSecurity", configuration: { namespaces: [name] } }],
          auditPolicy: { [name]: true },
        },
      },
    });
  assert.deepEqual(parse(patched(patched(MAIN, patch("a")), patch("b"))).cluster.apiServer, {
    admissionControl: [{ name: "PodSecurity", configuration: { namespaces: ["a", "b"] } }],
    auditPolicy: { b: true },
  });
});

Deno.test("mergeChanges() carries over added, changed and removed documents", () => {
  const base = MAIN + link("eth0") + link("eth1");
  const changed = MAIN + link("eth0", "mtu: 1400\n") + link("eth2");
  assert.equal(
    mergeChanges(base, changed, base + link("eth3")),
    MAIN + link("eth0", "mtu: 1400\n") + link("eth3") + link("eth2"),
  );
});
