import assert from "node:assert/strict";
import { decodePem, encodePem } from "./key.ts";
import { createKey, inspectCertificate, privateKey, publicKeyPem, readCsr, tlsKey } from "./mod.ts";

Deno.test("privateKey() reads an EC key without its curve, as RFC 5915 allows", async () => {
  const whole = await createKey("ecdsa-p256");
  const der = decodePem(whole)[0]!.der;
  const curve = der.findIndex((byte, at) => byte === 0xa0 && der[at + 1] === 0x0a);
  assert.ok(curve > 0);
  const short = Uint8Array.from([...der.subarray(0, curve), ...der.subarray(curve + 12)]);
  short[1] = der[1]! - 12;
  const pem = encodePem("EC PRIVATE KEY", short);
  assert.equal(privateKey(pem).asymmetricKeyType, "ec");
  assert.equal(publicKeyPem(pem), publicKeyPem(whole));
});

Deno.test("privateKey() rejects a body that is not a key", () => {
  const pem = encodePem("EC PRIVATE KEY", new Uint8Array(60).fill(1));
  assert.throws(() => privateKey(pem), /the body of "EC PRIVATE KEY" is not a key/);
});

Deno.test("decodePem() decodes the result of encodePem() for every length", () => {
  for (let length = 0; length < 200; length++) {
    const der = crypto.getRandomValues(new Uint8Array(length));
    assert.deepEqual(decodePem(encodePem("CERTIFICATE", der)), [{ label: "CERTIFICATE", der }]);
  }
});

Deno.test("decodePem() reads blocks between other text and with CRLF", () => {
  const a = encodePem("A", new Uint8Array([1]));
  const b = encodePem("B", new Uint8Array([2])).replaceAll("\n", "\r\n");
  assert.deepEqual(decodePem(`# one\n${a}two\r\n${b}`).map(({ label }) => label), ["A", "B"]);
});

Deno.test("decodePem() rejects invalid base64 and a wrong END line", () => {
  const bad = "-----BEGIN A-----\n*?\n-----END A-----\n";
  assert.throws(() => decodePem(bad), /Cannot read PEM block "A": its body is not base64/);
  const mixed = "-----BEGIN A-----\nAQ==\n-----END B-----\n";
  assert.throws(() => decodePem(mixed), /Cannot read PEM block "A": its END line says "B"/);
});

Deno.test("privateKey() reads an Ed25519 key with either label, and tlsKey() writes the common one", async () => {
  const ours = await createKey("ed25519");
  assert.match(ours, /^-----BEGIN ED25519 PRIVATE KEY-----\n/);
  const common = tlsKey(ours);
  assert.match(common, /^-----BEGIN PRIVATE KEY-----\n/);
  assert.ok(privateKey(ours).equals(privateKey(common)));
  assert.match(publicKeyPem(ours), /^-----BEGIN PUBLIC KEY-----\n/);
});

Deno.test("inspectCertificate(), privateKey() and readCsr() say what is wrong with a PEM text", async () => {
  const key = await createKey("ed25519");
  assert.throws(() => inspectCertificate(key), {
    name: "SyntaxError",
    message: 'Cannot read certificate: the PEM text contains "ED25519 PRIVATE KEY"',
  });
  assert.throws(() => privateKey("nothing"), {
    message: "Cannot read private key: no PEM block found",
  });
  const junk = encodePem("CERTIFICATE", new Uint8Array([48, 3, 1, 2, 3]));
  assert.throws(() => inspectCertificate(junk), {
    message: "Cannot read certificate: the PEM body is not a certificate",
  });
  const noKey = encodePem("EC PRIVATE KEY", new Uint8Array([48, 3, 1, 2, 3]));
  assert.throws(() => privateKey(noKey), {
    message: 'Cannot read private key: the body of "EC PRIVATE KEY" is not a key',
  });
  await assert.rejects(readCsr(key), {
    message: 'Cannot read certificate request: the PEM text contains "ED25519 PRIVATE KEY"',
  });
});

Deno.test("decodePem() finishes for 4 MiB of BEGIN lines without an END line", () => {
  // With a search for the end of each block, these 4 MiB would take minutes.
  const begin = "-----BEGIN CERTIFICATE REQUEST-----\n";
  assert.deepEqual(decodePem(begin.repeat((4 << 20) / begin.length)), []);
});
