import assert from "node:assert/strict";
import { parseConfig } from "./parse.ts";
import { repairConfig } from "./validate/repair.ts";
import { validateConfig } from "./validate/validate.ts";

/** Returns a valid configuration with more keys in `machine` and `cluster`, and text after them. */
function configWith({ machine = "", cluster = "", end = "" }): string {
  return `version: v1alpha1
machine:
  type: join
  token: 328hom.uqjzh6jnn2eie9oi
  ${machine}
cluster:
  controlPlane: {endpoint: "https://10.0.0.1:6443"}
  ${cluster}
${end}
`;
}

const documentOf = (kind: string, more = "") => `---\napiVersion: v1alpha1\nkind: ${kind}\n${more}`;
const encrypted = (more: string, key = "") =>
  `systemDiskEncryption: {state: {provider: luks2, ${more} keys: [{slot: 0, nodeID: {}, ${key}}]}}`;

const REFUSED: Readonly<Record<string, Parameters<typeof configWith>[0]>> = {
  NetworkDefaultActionConfig: { end: documentOf("NetworkDefaultActionConfig", "egress: block") },
  NetworkRuleConfig: { end: "---\nkind: NetworkRuleConfig\nname: without apiVersion" },
  HCloudVIPConfig: { end: documentOf("HCloudVIPConfig") },
  SwapVolumeConfig: { end: documentOf("SwapVolumeConfig") },
  "does not verify pod image signatures": {
    end: documentOf("ImageVerificationConfig", "rules: [{image: a}]"),
  },
  FutureConfig: { end: documentOf("FutureConfig") },
  "merge the two documents": { end: "---\ncluster: {clusterName: a}" },
  seriel: { machine: "install: {disk: /dev/sda, diskSelector: {seriel: a}}" },
  diks: { machine: "install: {disk: /dev/sda, diks: /dev/sdb}" },
  siez: { machine: "disks: [{device: /dev/sdb, partitions: [{mountpoint: /var/a, siez: 1GB}]}]" },
  kubespan: { machine: "network: {kubespan: {enabled: true}}" },
  dhpc: { machine: "network: {interfaces: [{interface: eth0, dhpc: false}]}" },
  netwrok: { machine: "netwrok: {hostname: a}" },
  instal: { machine: "instal: {disk: /dev/sdb}" },
  "machine.routes": { machine: "routes: [{gateway: 10.0.0.1}]" },
  firewall: { machine: "firewall: {ingress: block}" },
  nodeTaint: { machine: "nodeTaint: {a: NoSchedule}" },
  kms: { machine: encrypted("", "kms: {endpoint: a}") },
  'key "install"': { end: "install: {disk: /dev/sdb}" },
};

for (const [named, parts] of Object.entries(REFUSED)) {
  Deno.test(`validateConfig() refuses ${named}, and repairConfig() only reports it`, () => {
    const parsed = parseConfig(configWith(parts));
    const { errors } = validateConfig(parsed, { mode: "container" });
    assert.deepEqual(errors.map(({ message }) => message.includes(named)), [true]);
    const { config, invalid } = repairConfig(parsed, { mode: "container" });
    assert.ok(config);
    assert.deepEqual(config, parsed.config);
    assert.deepEqual(invalid, [{ ...errors[0], isUnsupported: true }]);
  });
}

const ACCEPTED: Readonly<Record<string, Parameters<typeof configWith>[0]>> = {
  OOMConfig: { end: `${documentOf("OOMConfig")}---\n# empty` },
  hostDNS: { machine: "features: {rbac: true, hostDNS: {enabled: true}}" },
  options: { machine: encrypted("options: [high_priority],") },
  keySize: { machine: encrypted("keySize: 256,") },
  "x-network": { end: "x-network: {first: &shared {hostname: a}}" },
  "network-defaults": { end: "network-defaults: &shared {hostname: a}" },
  comment: { machine: "comment: rack 4" },
};

for (const [named, parts] of Object.entries(ACCEPTED)) {
  Deno.test(`validateConfig() only warns about a harmless ${named}`, () => {
    const { errors, warnings } = validateConfig(parseConfig(configWith(parts)), {
      mode: "container",
    });
    assert.deepEqual(errors, []);
    assert.ok(warnings.some(({ message }) => message.includes(named)));
  });
}

Deno.test("validateConfig() refuses a key after more warnings than it keeps", () => {
  const notes = Array.from({ length: 600 }, (_, i) => `x-${i}: a`).join("\n");
  const parsed = parseConfig(configWith({ end: notes, machine: "instal: {disk: /dev/sdb}" }));
  assert.match(validateConfig(parsed, { mode: "container" }).errors[0]?.message ?? "", /instal/);
});
