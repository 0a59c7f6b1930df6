import assert from "node:assert/strict";
import { parseConfig } from "../parse.ts";
import { HOST_RULES } from "./host_rules.ts";

function messages(type: string, document: string): string {
  const { config } = parseConfig(
    `version: v1alpha1\nmachine: {type: ${type}}\ncluster: {}\n---\napiVersion: v1alpha1\n${document}`,
  );
  return HOST_RULES.flatMap((rule) =>
    [...rule.check(config!, { mode: "metal" })].map(({ message }) => `${rule.level} ${message}`)
  ).join("\n");
}

Deno.test("HOST_RULES warn where resolveMemberNames has no effect", () => {
  const dns = (enabled: boolean) =>
    `kind: ResolverConfig\nhostDNS: {enabled: ${enabled}, resolveMemberNames: true}`;
  assert.match(messages("controlplane", dns(true)), /^warning .*no DNS proxy.*$/);
  assert.match(messages("worker", dns(true)), /resolveMemberNames.*ignored on a worker/);
  assert.match(messages("controlplane", dns(false)), /^warning .*unless hostDNS\.enabled/);
});

Deno.test("HOST_RULES refuse a rule of udev that runs a program", () => {
  const udev = `kind: UdevRulesConfig\nrules: ['KERNEL=="a", MODE="666"', 'KERNEL=="a", RUN+="b"']`;
  assert.match(messages("worker", udev), /^error .*udev\.rules\[1\].*RUN\+= is not supported/);
});
