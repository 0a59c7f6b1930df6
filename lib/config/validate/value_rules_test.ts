import assert from "node:assert/strict";
import { createCa, type PemPair } from "$lib/pki/mod.ts";
import type { MachineConfig } from "../schema/document.ts";
import { formats, matchingKeys, withoutEffect } from "./value_rules.ts";

Deno.test("matchingKeys.check() reports every CA whose key belongs to another certificate", async () => {
  const request = { subject: { organization: ["talos"] }, now: new Date() };
  const ours = await createCa({ ...request, kind: "ed25519" });
  const other = await createCa({ ...request, kind: "ecdsa-p256" });
  const check = (ca: PemPair) => {
    const cluster = { ca, aggregatorCA: ca, etcd: { ca } };
    const config = { machine: { ca }, cluster } as unknown as MachineConfig;
    return [...matchingKeys.check(config, { mode: "metal" })].map(({ path }) => path.join("."));
  };
  assert.deepEqual([...check(ours), ...check(other)], []);
  // Workers have no keys.
  assert.deepEqual(check({ ...ours, key: "" }), []);
  assert.deepEqual(check({ ...ours, key: other.key }), [
    ...["machine.ca", "cluster.ca", "cluster.aggregatorCA", "cluster.etcd.ca"],
  ]);
});

Deno.test("formats.check() suggests inlineManifests for extraManifests that are local files", () => {
  const cluster = { extraManifests: ["/var/a.yaml", "file:///var/a.yaml", "https://a.example/"] };
  const config = { machine: {}, cluster } as unknown as MachineConfig;
  const messages = [...formats.check(config, { mode: "metal" })].map(({ message }) => message);
  assert.equal(messages.length, 2);
  for (const message of messages) assert.match(message, /contents in cluster\.inlineManifests$/);
});

Deno.test("formats.check() refuses a copy of Talos' installer in another registry", () => {
  const check = (image: string) => {
    const config = { machine: { install: { image } }, cluster: {} } as unknown as MachineConfig;
    return [...formats.check(config, { mode: "metal" })].length;
  };
  assert.equal(check("hub.lab.example/ghcr/talos-systems/installer:v0.9.2"), 1);
  assert.equal(check("hub.lab.example/ghcr/talos-deno/installer:v0.1.0"), 0);
});

Deno.test("withoutEffect.check() warns about lvm.conf unless the node has lvm2", () => {
  const files = [{ op: "overwrite", path: "/etc/lvm/lvm.conf", content: "", permissions: 0o644 }];
  const config = { machine: { files }, cluster: {} } as unknown as MachineConfig;
  const [warning] = withoutEffect.check(config, { mode: "metal" });
  assert.match(warning?.message ?? "", /without the lvm2 extension/);
  const install = { extensions: [{ image: "lvm2" }] };
  const withLvm = { machine: { files, install }, cluster: {} } as unknown as MachineConfig;
  assert.deepEqual([...withoutEffect.check(withLvm, { mode: "metal" })], []);
});
