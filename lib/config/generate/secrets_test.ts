import assert from "node:assert/strict";
import { inspectCertificate, verifyCertificate } from "$lib/pki/mod.ts";
import { parseConfig } from "../parse.ts";
import { generateConfigs } from "./configs.ts";
import {
  contractOf,
  createAdminIdentity,
  createSecrets,
  decodeSecrets,
  encodeSecrets,
  randomToken,
  secretsOf,
} from "./secrets.ts";

const NOW = new Date("2024-01-01T00:00:00Z");
const YEAR_MS = 365 * 24 * 3_600_000;

Deno.test("createSecrets() creates CAs with their own names and key types, valid for ten years", async () => {
  const bundle = await createSecrets({ now: NOW });
  const label = (pem: string) => /BEGIN ([A-Z0-9 ]+)-/.exec(pem)?.[1];
  assert.equal(label(bundle.ca.key), "ED25519 PRIVATE KEY");
  assert.equal(label(bundle.etcdCa.key), "EC PRIVATE KEY");
  assert.equal(label(bundle.kubernetesCa.key), "EC PRIVATE KEY");
  assert.equal(label(bundle.serviceAccountKey ?? ""), "EC PRIVATE KEY");
  const subjects = [bundle.ca, bundle.etcdCa, bundle.kubernetesCa, bundle.aggregatorCa].map(
    (pair) => inspectCertificate(pair?.crt ?? "").subject,
  );
  assert.deepEqual(subjects.map((s) => s.organization?.[0] ?? s.commonName), [
    "talos",
    "etcd",
    "kubernetes",
    "front-proxy",
  ]);
  const { notAfter } = inspectCertificate(bundle.ca.crt);
  assert.ok(Math.abs(notAfter.getTime() - NOW.getTime() - 10 * YEAR_MS) < 86_400_000);
});

Deno.test("createSecrets() makes a key for secretbox, and for aescbc before Talos 1.3", async () => {
  const keyBytes = async (talosVersion: string) => {
    const bundle = decodeSecrets(encodeSecrets(await createSecrets({ now: NOW, talosVersion })));
    const { aescbcEncryptionSecret: aescbc, secretboxEncryptionSecret: secretbox = "" } = bundle;
    return { aescbc: atob(aescbc).length, secretbox: atob(secretbox).length };
  };
  for (const version of ["", "v1.3", "v1.12.4"]) {
    assert.deepEqual(await keyBytes(version), { aescbc: 0, secretbox: 32 }, version);
  }
  for (const version of ["v0.9", "v1.2"]) {
    assert.deepEqual(await keyBytes(version), { aescbc: 32, secretbox: 0 }, version);
  }
});

Deno.test("createSecrets() for v0.8 creates RSA CAs and no secrets for static pods", async () => {
  const bundle = await createSecrets({ now: NOW, talosVersion: "v0.8" });
  assert.match(bundle.etcdCa.key, /BEGIN RSA PRIVATE KEY/);
  assert.match(bundle.kubernetesCa.key, /BEGIN RSA PRIVATE KEY/);
  assert.equal(bundle.aggregatorCa, undefined);
  assert.equal(bundle.serviceAccountKey, undefined);
});

Deno.test("contractOf() accepts releases only", () => {
  const features = (version?: string) =>
    Object.entries(contractOf(version)).flatMap(([name, has]) => has ? name : []);
  assert.deepEqual(features(), ["ecdsaKeys", "staticPods", "secretbox", "networkPolicies"]);
  assert.deepEqual(features("v1.12"), ["ecdsaKeys", "staticPods", "secretbox"]);
  assert.deepEqual(features("v0.9.3"), ["ecdsaKeys", "staticPods"]);
  assert.deepEqual(features("0.8"), []);
  assert.throws(() => contractOf("latest"), /invalid talos-version "latest"/);
});

Deno.test("randomToken() returns different valid bootstrap tokens without modulo bias", () => {
  const tokens = new Set(Array.from({ length: 20_000 }, randomToken));
  assert.equal(tokens.size, 20_000);
  const letters = new Map<string, number>();
  for (const token of tokens) {
    assert.match(token, /^[a-z0-9]{6}\.[a-z0-9]{16}$/);
    for (const letter of token.replace(".", "")) {
      letters.set(letter, (letters.get(letter) ?? 0) + 1);
    }
  }
  assert.equal(letters.size, 36);
  // 900 is eight standard deviations. With modulo bias, four letters occur about 13,750 times.
  for (const count of letters.values()) assert.ok(Math.abs(count - 12_222) < 900, `${count}`);
});

Deno.test("createAdminIdentity() returns a certificate of the cluster's CA that is valid for one year", async () => {
  const { ca } = await createSecrets({ now: NOW });
  const admin = await createAdminIdentity({ ca, now: NOW });
  await verifyCertificate({ crt: admin.crt, ca: ca.crt, now: NOW, usage: "clientAuth" });
  const yearMs = 365 * 24 * 3_600_000;
  assert.equal(inspectCertificate(admin.crt).notAfter.getTime(), NOW.getTime() + yearMs);
});

Deno.test("secretsOf() returns the secrets that a control plane configuration was generated from", async () => {
  const secrets = await createSecrets({ now: NOW });
  const files = generateConfigs({ clusterName: "a", endpoint: "https://10.0.0.1", secrets });
  const controlplane = parseConfig(files.controlplane).config;
  const join = parseConfig(files.join).config;
  assert.ok(controlplane && join);
  assert.deepEqual(secretsOf(controlplane), secrets);
  assert.throws(() => secretsOf(join), /a CA has no private key/);
});
