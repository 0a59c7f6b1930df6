import assert from "node:assert/strict";
import { fieldEffects } from "../edit/plan.ts";
import { PROBES, probesMarkdown, probesOf } from "./probes.ts";
import { FIELD_RISKS, hasRisk } from "./risks.ts";

const FIELDS = [...fieldEffects().keys()];

Deno.test("each field of the schema says which probes cover it, or that none does", () => {
  assert.deepEqual(FIELDS.filter((field) => probesOf(field.split(".")) === undefined), []);
  assert.equal(probesOf(["machine", "unknown"]), undefined);
});

Deno.test("the page about probes names only fields that exist", () => {
  const named = [...probesMarkdown().matchAll(/`([^`]+)`/g)].map(([, field]) => field);
  const exists = (name?: string) => FIELDS.some((field) => `${field}.`.startsWith(`${name}.`));
  assert.deepEqual(named.filter((name) => !exists(name)), []);
});

Deno.test("each probe covers a field", () => {
  const used = new Set<string>(FIELDS.flatMap((field) => probesOf(field.split(".")) ?? []));
  assert.deepEqual(Object.keys(PROBES).filter((name) => !used.has(name)), []);
});

Deno.test("probesOf() takes the longest path, also for the entry of a map", () => {
  assert.deepEqual(probesOf(["cluster", "apiServer", "certSANs"]), ["endpoint", "userPods"]);
  assert.ok(probesOf(["machine", "sysctls", "net.ipv4.ip_forward"])?.includes("podNetwork"));
  assert.deepEqual(probesOf(["machine", "nodeLabels", "a.example/b"]), []);
});

Deno.test("FIELD_RISKS names only fields that exist", () => {
  const sections = Object.values(FIELD_RISKS).flat().map((field) => field.split(".", 2).join("."));
  const exists = (name: string) => FIELDS.some((field) => `${field}.`.startsWith(`${name}.`));
  assert.deepEqual(sections.filter((name) => !exists(name)), []);
});

Deno.test("hasRisk() covers everything below a field, but no field with a longer name", () => {
  assert.ok(hasRisk("cluster.inlineManifests[0].contents", "admission"));
  assert.ok(hasRisk('machine.sysctls["net.ipv4.ip_forward"]', "network"));
  assert.ok(hasRisk("machine.sysctls.net/ipv4/ip_forward", "network"));
  assert.ok(!hasRisk("machine.sysctls.vm.swappiness", "network"));
  assert.ok(!hasRisk("cluster.extraManifestHeaders", "admission"));
});
