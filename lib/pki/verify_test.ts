import assert from "node:assert/strict";
import {
  CertificateError,
  type CertificateRequirements,
  createCa,
  createCsr,
  createKey,
  decodePem,
  encodePem,
  hoursMs,
  inspectCertificate,
  issueClientLeaf,
  issueLeaf,
  issueServerLeaf,
  keyMatches,
  NO_SANS,
  readCsr,
  sans,
  signCsr,
  verifyCertificate,
} from "./mod.ts";
import { createTestCertificates } from "./testing.ts";
import { signer } from "./key.ts";
import { x509 } from "./certificate.ts";

const NOW = new Date("2026-01-02T03:04:05Z");
const later = (hours: number): Date => new Date(NOW.getTime() + hoursMs(hours));

Deno.test("verifyCertificate() accepts a certificate of one of several CAs", async () => {
  const { ca, server } = await createTestCertificates(NOW);
  const other = await createTestCertificates(NOW);
  const requirements = { crt: server.crt, ca: other.ca.crt + ca.crt, now: NOW };
  await verifyCertificate({ ...requirements, usage: "serverAuth", host: "127.0.0.1" });
  await verifyCertificate({ ...requirements, usage: "clientAuth", host: "node-a" });
});

Deno.test("verifyCertificate() reports why it rejects a certificate", async () => {
  const { ca, server, client } = await createTestCertificates(NOW);
  const other = await createTestCertificates(NOW);
  const { keys, signature } = await signer(server.key);
  const child = await x509.X509CertificateGenerator.create({
    issuer: "CN=node-a",
    subject: "CN=child",
    notBefore: NOW,
    notAfter: later(1),
    publicKey: keys.publicKey,
    signingKey: keys.privateKey,
    signingAlgorithm: signature,
  });
  const good = { crt: client.crt, ca: ca.crt, now: NOW };
  const cases: [CertificateError["fault"], CertificateRequirements, RegExp][] = [
    ["expired", { ...good, now: later(25) }, /"O=os:admin": it expired at 2026-01-03T03:04:05/],
    ["notYetValid", { ...good, now: later(-17) }, /it is not valid before 2026-01-01T11:04:05/],
    ["unknownAuthority", { ...good, ca: other.ca.crt }, /it is not signed by any trusted CA/],
    ["unknownAuthority", { ...good, ca: server.crt }, /it is not signed by any trusted CA/],
    [
      "notCa",
      { ...good, crt: child.toString("pem"), ca: server.crt },
      /its issuer "CN=node-a" is not a CA/,
    ],
    ["usage", { ...good, usage: "serverAuth" }, /it is valid for clientAuth, not for serverAuth/],
    ["name", { ...good, host: "10.0.0.9" }, /it is valid for 127\.0\.0\.1, not for "10\.0\.0\.9"/],
  ];
  for (const [fault, requirements, message] of cases) {
    await assert.rejects(verifyCertificate(requirements), (error) => {
      assert.ok(error instanceof CertificateError);
      assert.equal(error.fault, fault);
      assert.match(error.message, message);
      return true;
    });
  }
});

for (const hours of [-12, 14]) {
  Deno.test(`certificates work between two machines whose clocks differ by ${hours} hours`, async () => {
    const { ca, client } = await createTestCertificates(NOW);
    const server = await issueServerLeaf({ ca, now: later(hours), lifetimeMs: hoursMs(24) });
    await verifyCertificate({ crt: client.crt, ca: ca.crt, now: later(hours) });
    await verifyCertificate({ crt: server.crt, ca: ca.crt, now: NOW });
  });
}

Deno.test("issueClientLeaf() rejects an issuer that is not a CA, and a wrong CA key", async () => {
  const { ca, server, client } = await createTestCertificates(NOW);
  const request = { now: NOW, lifetimeMs: hoursMs(1) };
  await assert.rejects(issueClientLeaf({ ...request, ca: server }), {
    message: 'Cannot sign with "CN=node-a": its certificate is not a CA',
  });
  await assert.rejects(issueClientLeaf({ ...request, ca: { crt: ca.crt, key: client.key } }), {
    message: 'Cannot sign with "O=talos": the key does not match the certificate',
  });
  assert.equal(keyMatches(ca.crt, ca.key), true);
  assert.equal(keyMatches(ca.crt, client.key), false);
});

Deno.test("issueClientLeaf() limits the validity to that of the CA", async () => {
  const ca = await createCa({
    kind: "ecdsa-p256",
    subject: { commonName: "front-proxy" },
    now: NOW,
    lifetimeMs: hoursMs(2),
  });
  const leaf = await issueClientLeaf({ ca, now: later(1), lifetimeMs: hoursMs(24) });
  assert.deepEqual(inspectCertificate(leaf.crt).notAfter, inspectCertificate(ca.crt).notAfter);
  await assert.rejects(
    issueClientLeaf({ ca, now: later(9), lifetimeMs: hoursMs(1) }),
    /the CA is valid only from/,
  );
  await assert.rejects(
    issueClientLeaf({ ca, now: later(-2), lifetimeMs: hoursMs(24) }),
    /the CA is valid only from/,
  );
});

Deno.test("inspectCertificate() returns names, usage, validity, type and fingerprint", async () => {
  const { ca, server } = await createTestCertificates(NOW);
  const info = inspectCertificate(server.crt);
  assert.deepEqual(info.subject, { commonName: "node-a" });
  assert.deepEqual(info.issuer, { organization: ["talos"] });
  assert.deepEqual(info.sans, { ips: ["127.0.0.1", "::1"], dns: ["node-a"] });
  assert.deepEqual(info.usages, ["serverAuth", "clientAuth"]);
  assert.equal(info.isCa, false);
  assert.equal(inspectCertificate(ca.crt).isCa, true);
  assert.deepEqual(info.notAfter, later(24));
  assert.match(info.fingerprint, /^[A-Za-z0-9+/]{43}=$/);
});

Deno.test("inspectCertificate() reads dates after 2049, which have another encoding", async () => {
  const now = new Date("2049-12-31T23:00:00Z");
  const ca = await createCa({ kind: "ed25519", subject: { organization: ["x"] }, now });
  const { notBefore, notAfter } = inspectCertificate(ca.crt);
  assert.equal(notBefore.toISOString(), "2049-12-30T23:00:00.000Z");
  assert.equal(notAfter.toISOString(), "2059-12-29T23:00:00.000Z");
});

Deno.test("signCsr() lets the issuer replace names and subject", async () => {
  const { ca } = await createTestCertificates(NOW);
  const key = await createKey("ed25519");
  const subject = { commonName: "root", organization: ["os:admin"] };
  const csr = await createCsr({ key, subject, sans: sans(["evil.example"]) });
  const crt = await signCsr({
    ca,
    csr,
    subject: { commonName: "node-b" },
    sans: NO_SANS,
    usages: ["clientAuth"],
    now: NOW,
    lifetimeMs: hoursMs(1),
  });
  const info = inspectCertificate(crt);
  assert.deepEqual(info.subject, { commonName: "node-b" });
  assert.deepEqual(info.sans, NO_SANS);
});

Deno.test("readCsr() rejects a request that was changed after signing", async () => {
  const csr = await createCsr({
    key: await createKey("ed25519"),
    subject: { organization: ["os:reader"] },
  });
  const [block] = decodePem(csr);
  const text = new TextDecoder("latin1").decode(block!.der);
  const forged = Uint8Array.from(block!.der);
  forged.set(new TextEncoder().encode("os:adminn"), text.indexOf("os:reader"));
  await assert.rejects(readCsr(encodePem("CERTIFICATE REQUEST", forged)), {
    message: "Cannot use certificate request: its signature does not match its key",
  });
});

Deno.test("readCsr() rejects a request with several common names", async () => {
  const { keys, signature } = await signer(await createKey("ecdsa-p256"));
  const csr = await x509.Pkcs10CertificateRequestGenerator.create({
    name: [{ CN: ["system:node:new"] }, { CN: ["system:node:master-1"] }],
    keys,
    signingAlgorithm: signature,
  });
  const pem = encodePem("CERTIFICATE REQUEST", new Uint8Array(csr.rawData));
  await assert.rejects(readCsr(pem), {
    message: "Cannot use certificate request: it contains multiple common names",
  });
});

Deno.test("readCsr() rejects a request with several lists of extensions", async () => {
  const { keys, signature } = await signer(await createKey("ecdsa-p256"));
  const listOf = (type: "dns" | "ip", value: string) =>
    new x509.ExtensionsAttribute([new x509.SubjectAlternativeNameExtension([{ type, value }])]);
  const usage = new x509.ExtensionsAttribute([new x509.KeyUsagesExtension(128)]);
  for (const first of [listOf("ip", "10.5.0.50"), usage]) {
    const csr = await x509.Pkcs10CertificateRequestGenerator.create({
      name: [{ CN: ["system:node:worker"] }],
      keys,
      signingAlgorithm: signature,
      attributes: [first, listOf("dns", "kubernetes.default.svc")],
    });
    const pem = encodePem("CERTIFICATE REQUEST", new Uint8Array(csr.rawData));
    await assert.rejects(readCsr(pem), {
      message: "Cannot use certificate request: it contains multiple extension lists",
    });
  }
});

Deno.test("issueLeaf() uses a different serial number for every certificate", async () => {
  const { ca } = await createTestCertificates(NOW);
  const request = { ca, kind: "ed25519", usages: ["clientAuth"], now: NOW } as const;
  const serials = new Set<string>();
  for (let i = 0; i < 20; i++) {
    const { crt } = await issueLeaf({ ...request, lifetimeMs: hoursMs(1) });
    const { serialNumber } = inspectCertificate(crt);
    assert.match(serialNumber, /^[4-7][0-9a-f]{31}$/);
    serials.add(serialNumber);
  }
  assert.equal(serials.size, 20);
});

Deno.test("inspectCertificate() caches its result by text, and evicts old entries", async () => {
  const { ca, server } = await createTestCertificates(NOW);
  const first = inspectCertificate(server.crt);
  assert.equal(inspectCertificate(server.crt), first);
  // Leading text does not change the certificate, but makes it another text.
  for (let i = 0; i < 40; i++) inspectCertificate(`${i}\n${ca.crt}`);
  assert.notEqual(inspectCertificate(server.crt), first);
  assert.deepEqual(inspectCertificate(server.crt), first);
});
