import { createHash, X509Certificate } from "node:crypto";

/** Object identifier 1.3.6.1.5.5.7.3.2, "TLS web client authentication", in DER. */
const CLIENT_AUTH = Uint8Array.of(0x2b, 6, 1, 5, 5, 7, 3, 2);
/** Object identifier 2.5.29.37, the extension "extended key usage", in DER. */
const EXTENDED_KEY_USAGE = Uint8Array.of(0x55, 0x1d, 0x25);

/** Object identifier 2.5.4.10, "organization", in DER. */
const ORGANIZATION = Uint8Array.of(0x55, 4, 10);

const OBJECT_IDENTIFIER = 0x06;
const OCTET_STRING = 0x04;
const CONSTRUCTED = 0x20;
const VERSION = 0xa0;
const EXTENSIONS = 0xa3;

/**
 * Returns why a client certificate (DER) is refused, if it is. The TLS layer checks the signature
 * and the dates too, but reports no reason, and it does not check the key usage.
 */
export function clientCertificateFault(
  der: Uint8Array,
  caPem: string,
  nowMs: number,
): string | undefined {
  let certificate: X509Certificate;
  try {
    certificate = new X509Certificate(der);
  } catch {
    return "client certificate: unreadable";
  }
  if (Date.parse(certificate.validTo) < nowMs) {
    return `client certificate: expired on ${certificate.validTo}`;
  }
  if (Date.parse(certificate.validFrom) > nowMs) {
    return `client certificate: not valid before ${certificate.validFrom}`;
  }
  if (!signedByAny(certificate, caPem)) return "client certificate: not signed by this node's CA";
  if (!isForClients(der)) return "client certificate: not for client authentication";
  return undefined;
}

/** Returns whether the extended key usages of a certificate (DER) include client authentication. */
export function isForClients(der: Uint8Array): boolean {
  try {
    const [certificate] = elements(der);
    const [content] = elements(certificate?.body ?? der);
    // Not in the public key: its owner chooses the parameters, which could look like this
    // extension.
    return [...elements(content?.body ?? der)].some(({ tag, body }) =>
      tag === EXTENSIONS && namesClientAuth(body, false)
    );
  } catch (error) {
    if (error instanceof RangeError) return false;
    throw error;
  }
}

/**
 * Returns the SHA-256 of a certificate's public key in base64, as the console of a node prints it.
 */
export function keyFingerprint(der: Uint8Array): string {
  const spki = new X509Certificate(der).publicKey.export({ type: "spki", format: "der" });
  return createHash("sha256").update(spki).digest("base64");
}

/**
 * Returns the organizations in the subject of a certificate (DER).
 *
 * @throws {RangeError} when it is cut short
 */
export function organizationsOf(der: Uint8Array): string[] {
  const [certificate] = elements(der);
  const [content] = elements(certificate?.body ?? der);
  // Without the version, which is optional: serial number, algorithm, issuer, validity, subject.
  const fields = [...elements(content?.body ?? der)].filter(({ tag }) => tag !== VERSION);
  const found: string[] = [];
  for (const { body: names } of elements(fields[4]?.body ?? new Uint8Array(0))) {
    for (const { body: attribute } of elements(names)) {
      const [type, value] = elements(attribute);
      if (type && value && equal(type.body, ORGANIZATION)) {
        found.push(new TextDecoder().decode(value.body));
      }
    }
  }
  return found;
}

function signedByAny(certificate: X509Certificate, caPem: string): boolean {
  const pems = caPem.match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g) ?? [];
  return pems.some((pem) => {
    const { publicKey } = new X509Certificate(pem);
    try {
      return certificate.verify(publicKey);
    } catch {
      // Thrown for a signature that an ECDSA key cannot have made, such as one of an Ed25519 key.
      return false;
    }
  });
}

/** Searches DER, depth first, for client authentication in the extension of key usages. */
function namesClientAuth(der: Uint8Array, inUsages: boolean): boolean {
  let afterName = false;
  for (const { tag, body } of elements(der)) {
    if (tag === OBJECT_IDENTIFIER) {
      if (inUsages && equal(body, CLIENT_AUTH)) return true;
      afterName = equal(body, EXTENDED_KEY_USAGE);
    } else if (tag === OCTET_STRING) {
      if (afterName && namesClientAuth(body, true)) return true;
    } else if ((tag & CONSTRUCTED) !== 0 && namesClientAuth(body, inUsages)) return true;
  }
  return false;
}

function* elements(der: Uint8Array): Generator<{ tag: number; body: Uint8Array }> {
  let at = 0;
  while (at < der.length) {
    const tag = byteAt(der, at++);
    let length = byteAt(der, at++);
    if (length > 0x80) {
      let bytes = length & 0x7f;
      for (length = 0; bytes > 0; bytes--) length = length * 256 + byteAt(der, at++);
    }
    if (at + length > der.length) throw new RangeError("Cannot read DER: an element is truncated");
    yield { tag, body: der.subarray(at, at + length) };
    at += length;
  }
}

function byteAt(der: Uint8Array, at: number): number {
  const byte = der[at];
  if (byte === undefined) throw new RangeError("Cannot read DER: it ends inside an element");
  return byte;
}

function equal(a: Uint8Array, b: Uint8Array): boolean {
  return a.length === b.length && a.every((byte, index) => byte === b[index]);
}
