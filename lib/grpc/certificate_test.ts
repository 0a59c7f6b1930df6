// @isolated Its HTTP/2 sessions can crash the process.
import assert from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { createCa } from "$lib/pki/mod.ts";
import { clientCertificateFault, isForClients, organizationsOf } from "./certificate.ts";
import { TestPki } from "./testing.ts";

const HOUR_MS = 3_600_000;
const pki = await TestPki.create();
const other = await TestPki.create();

function der({ cert }: { cert: string }): Uint8Array {
  return new X509Certificate(cert).raw;
}

function fault(bytes: Uint8Array): string | undefined {
  return clientCertificateFault(bytes, pki.ca.crt, Date.now());
}

Deno.test("clientCertificateFault() accepts a client and a node with a certificate of the CA", async () => {
  assert.equal(fault(der(await pki.client())), undefined);
  assert.equal(fault(der(await pki.server())), undefined);
});

Deno.test("clientCertificateFault() accepts a certificate of any CA in a bundle", async () => {
  const bundle = other.ca.crt + pki.ca.crt;
  assert.equal(clientCertificateFault(der(await pki.client()), bundle, Date.now()), undefined);
});

Deno.test("clientCertificateFault() accepts a certificate of the second CA after an ECDSA one", async () => {
  const subject = { organization: ["talos"] };
  const former = await createCa({ kind: "ecdsa-p256", subject, now: new Date() });
  const bundle = former.crt + pki.ca.crt;
  assert.equal(clientCertificateFault(der(await pki.client()), bundle, Date.now()), undefined);
  assert.match(
    clientCertificateFault(der(await pki.client()), former.crt, Date.now()) ?? "",
    /not signed by this node's CA/,
  );
});

Deno.test("clientCertificateFault() returns the reason for a rejection", async () => {
  assert.match(fault(der(await pki.client(-48 * HOUR_MS, -24 * HOUR_MS))) ?? "", /expired on/);
  assert.match(fault(der(await pki.client(24 * HOUR_MS, 48 * HOUR_MS))) ?? "", /not valid before/);
  assert.match(fault(der(await other.client())) ?? "", /not signed by this node's CA/);
  assert.match(fault(der(await pki.leaf(["serverAuth"]))) ?? "", /not for client/);
  assert.match(fault(Uint8Array.of(1, 2, 3)) ?? "", /unreadable/);
});

Deno.test("isForClients() returns false for a certificate that is truncated at any length", async () => {
  const bytes = der(await pki.client());
  assert.equal(isForClients(bytes), true);
  for (let length = 0; length < bytes.length; length++) {
    assert.equal(isForClients(bytes.subarray(0, length)), false);
  }
});

Deno.test("isForClients() neither throws nor hangs when any one byte is damaged", async () => {
  const bytes = der(await pki.client());
  for (let at = 0; at < bytes.length; at++) {
    const damaged = bytes.slice();
    damaged[at] = ~(damaged[at] ?? 0) & 0xff;
    isForClients(damaged);
  }
});

Deno.test("organizationsOf() reads the subject and not the issuer, whose organization is talos", async () => {
  const client = (...organization: string[]) => pki.client(0, HOUR_MS, organization);
  assert.deepEqual(organizationsOf(der(await client())), []);
  const several = ["os:reader", "os:etcd:backup, O=os:admin"];
  assert.deepEqual(organizationsOf(der(await client(...several))), several);
});
