import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { X509Certificate } from "node:crypto";
import { createCa, issueServerLeaf } from "$lib/pki/mod.ts";
import { readSignatureDatabase, secureBootFault } from "./efi.ts";

const NOW = new Date();
/** GUIDs as printed in the UEFI specification. */
const X509 = "a5c059a1-94e4-4aa7-87b5-ab155c2bf072";
const SHA256 = "c1c41626-504c-4092-aca9-41f936934328";

/** Encodes a GUID. Its first three groups are little endian. */
function guid(text: string): Buffer {
  const [a = "", b = "", c = "", ...rest] = text.split("-");
  const low = [a, b, c].map((digits) => Buffer.from(digits, "hex").reverse());
  return Buffer.concat([...low, Buffer.from(rest.join(""), "hex")]);
}

/** Returns an EFI_SIGNATURE_LIST. All entries must have the same length. */
function list(kind: string, ...entries: readonly Uint8Array[]): Uint8Array {
  const entryBytes = 16 + (entries[0]?.length ?? 0);
  const head = Buffer.alloc(12);
  head.writeUInt32LE(28 + entries.length * entryBytes, 0);
  head.writeUInt32LE(entryBytes, 8);
  const owned = entries.flatMap((entry) => [Buffer.alloc(16, 7), entry]);
  return Buffer.concat([guid(kind), head, ...owned]);
}

function database(...lists: readonly Uint8Array[]) {
  return readSignatureDatabase(Uint8Array.from(Buffer.concat(lists)));
}

async function authority(name: string) {
  const pair = await createCa({ kind: "ecdsa-p256", subject: { organization: [name] }, now: NOW });
  return { pair, certificate: new X509Certificate(pair.crt) };
}

Deno.test("secureBootFault() requires that a signer or its issuer is in the signature database", async () => {
  const known = await authority("known");
  const other = await authority("other");
  const firmware = database(list(X509, known.certificate.raw));
  assert.equal(secureBootFault([known.certificate], firmware), undefined);
  assert.equal(secureBootFault([other.certificate, known.certificate], firmware), undefined);
  const { crt } = await issueServerLeaf({ ca: known.pair, now: NOW, lifetimeMs: 3_600_000 });
  assert.equal(secureBootFault([new X509Certificate(crt)], firmware), undefined);
  assert.equal(
    secureBootFault([other.certificate], firmware),
    'it is signed by "O=other", but this machine\'s firmware only trusts "O=known"',
  );
  assert.match(secureBootFault([], firmware) ?? "", /^it is not signed, /);
});

Deno.test("secureBootFault() returns undefined when the firmware trusts hashes of programs", () => {
  assert.equal(secureBootFault([], database(list(SHA256, new Uint8Array(32)))), undefined);
});

Deno.test("readSignatureDatabase() reads all supported lists and ignores others", async () => {
  const { certificate } = await authority("one");
  const unknown = "00000000-1111-2222-3333-444444444444";
  const { certificates, hashes } = database(
    list(SHA256, new Uint8Array(32).fill(1), new Uint8Array(32).fill(2)),
    list(unknown, new Uint8Array(5)),
    list(X509, certificate.raw),
    list(X509, new Uint8Array(9)),
  );
  assert.deepEqual(hashes, ["01".repeat(32), "02".repeat(32)]);
  assert.deepEqual(certificates.map(({ subject }) => subject), ["O=one"]);
});

Deno.test("readSignatureDatabase() rejects a truncated database", async () => {
  const { certificate } = await authority("one");
  const whole = Uint8Array.from(
    Buffer.concat([list(SHA256, new Uint8Array(32)), list(X509, certificate.raw)]),
  );
  for (let length = 1; length < whole.length; length++) {
    if (length === 28 + 48) continue;
    assert.throws(() => readSignatureDatabase(whole.slice(0, length)), SyntaxError, `${length}`);
  }
});
