/**
 * Authenticode signatures, which firmware with Secure Boot requires: PKCS #7 over the hash of an
 * EFI program, appended to the program. They contain no time, so equal inputs give equal bytes.
 */
import { createHash, createPrivateKey, sign, X509Certificate } from "node:crypto";
import { OPTIONAL, peHeaders, readDer, SECTION } from "$lib/efi/mod.ts";
import { concat } from "../verity.ts";

type Bytes = Uint8Array<ArrayBuffer>;

const TAG = {
  integer: 0x02,
  bitString: 0x03,
  octetString: 0x04,
  null: 0x05,
  oid: 0x06,
  sequence: 0x30,
  set: 0x31,
} as const;

/** Encodes a value in DER: its tag, its length and its content. */
function value(tag: number, content: Uint8Array): Bytes {
  const { length } = content;
  const digits: number[] = [];
  for (let rest = length; rest > 0; rest >>>= 8) digits.unshift(rest & 0xff);
  const head = length < 0x80 ? [tag, length] : [tag, 0x80 | digits.length, ...digits];
  return concat([new Uint8Array(head), content]);
}

function sequence(...parts: readonly Uint8Array[]): Bytes {
  return value(TAG.sequence, concat(parts));
}

/** Encodes a set. DER sorts its values by their bytes. */
function set(...parts: readonly Uint8Array[]): Bytes {
  return value(TAG.set, concat(parts.toSorted((a, b) => a.toHex() < b.toHex() ? -1 : 1)));
}

/** Encodes a number below 128, or a larger one given as bytes. */
function integer(number: number | Uint8Array): Bytes {
  return value(TAG.integer, typeof number === "number" ? new Uint8Array([number]) : number);
}

function octetString(bytes: Uint8Array): Bytes {
  return value(TAG.octetString, bytes);
}

function emptyBitString(): Bytes {
  return value(TAG.bitString, new Uint8Array([0]));
}

/** Encodes NULL, the parameters of algorithms that have none. */
function nullValue(): Bytes {
  return value(TAG.null, new Uint8Array());
}

/** Encodes an object identifier such as `2.16.840.1.101.3.4.2.1`. */
function oid(text: string): Bytes {
  const [first = 0, second = 0, ...rest] = text.split(".").map(Number);
  const bytes = [first * 40 + second, ...rest].flatMap((number) => {
    const digits = [number & 0x7f];
    for (let left = number >>> 7; left > 0; left >>>= 7) digits.unshift(0x80 | left & 0x7f);
    return digits;
  });
  return value(TAG.oid, new Uint8Array(bytes));
}

/** Encodes a value with a context-specific tag. With `explicit`, `content` has its own tag. */
function tagged(
  number: number,
  content: Uint8Array,
  { explicit }: { readonly explicit: boolean },
): Bytes {
  return value((explicit ? 0xa0 : 0x80) | number, content);
}

/** A key for Secure Boot and its certificate, both as PEM. */
export interface SecureBootKey {
  readonly privateKey: string;
  readonly certificate: string;
}

const OID = {
  sha256: "2.16.840.1.101.3.4.2.1",
  rsa: "1.2.840.113549.1.1.1",
  signedData: "1.2.840.113549.1.7.2",
  contentType: "1.2.840.113549.1.9.3",
  messageDigest: "1.2.840.113549.1.9.4",
  indirectData: "1.3.6.1.4.1.311.2.1.4",
  peImage: "1.3.6.1.4.1.311.2.1.15",
} as const;
/** Header of a signature in the file. */
const WIN_CERTIFICATE = { headerBytes: 8, revision: 0x200, pkcs7: 2 } as const;
/** Signatures are aligned to this number of bytes. */
const ALIGNMENT = 8;

/**
 * Signs an EFI program. An existing signature is replaced.
 *
 * @throws {TypeError} when the key is not RSA or does not match the certificate
 */
export function signProgram(program: Bytes, key: SecureBootKey): Bytes {
  const { view, optional } = peHeaders(program, "sign program");
  const signatureAt = view.getUint32(optional + OPTIONAL.certificates, true);
  const length = signatureAt === 0 ? program.length : signatureAt;
  const padded = Math.ceil(length / ALIGNMENT) * ALIGNMENT;
  const unsigned = new Uint8Array(padded);
  unsigned.set(program.subarray(0, length));
  const signature = signedData(programHash(unsigned), key);
  const entryBytes = Math.ceil((WIN_CERTIFICATE.headerBytes + signature.length) / ALIGNMENT) *
    ALIGNMENT;
  const signed = new Uint8Array(padded + entryBytes);
  signed.set(unsigned);
  signed.set(signature, padded + WIN_CERTIFICATE.headerBytes);
  const to = new DataView(signed.buffer);
  to.setUint32(padded, entryBytes, true);
  to.setUint16(padded + 4, WIN_CERTIFICATE.revision, true);
  to.setUint16(padded + 6, WIN_CERTIFICATE.pkcs7, true);
  to.setUint32(optional + OPTIONAL.certificates, padded, true);
  to.setUint32(optional + OPTIONAL.certificates + 4, entryBytes, true);
  return signed;
}

/** Returns the SHA-256 of an EFI program without its checksum and signatures. */
export function programHash(program: Bytes): Bytes {
  const { view, optional, table, count } = peHeaders(program, "sign program");
  const checksum = optional + OPTIONAL.checksum;
  const certificates = optional + OPTIONAL.certificates;
  const headers = view.getUint32(optional + OPTIONAL.headerBytes, true);
  const sections = Array.from({ length: count }, (_, i) => {
    const at = table + i * SECTION.size;
    const start = view.getUint32(at + SECTION.fileAt, true);
    return { start, end: start + view.getUint32(at + SECTION.fileBytes, true) };
  }).filter(({ start, end }) => end > start).sort((a, b) => a.start - b.start);
  const hash = createHash("sha256");
  const add = (start: number, end: number) => hash.update(program.subarray(start, end));
  add(0, checksum);
  add(checksum + 4, certificates);
  add(certificates + 8, headers);
  for (const { start, end } of sections) add(start, end);
  // Firmware continues at the sum of the sizes it has hashed, whatever the sections' positions are.
  add(sections.reduce((sum, { start, end }) => sum + end - start, headers), program.length);
  return new Uint8Array(hash.digest());
}

/** Returns a PKCS #7 signature (RFC 2315) of a program's hash. */
function signedData(hash: Bytes, { privateKey, certificate }: SecureBootKey): Bytes {
  const key = createPrivateKey(privateKey);
  const crt = new X509Certificate(certificate);
  if (key.asymmetricKeyType !== "rsa") {
    throw new TypeError(
      `Cannot sign for Secure Boot: the key type is "${key.asymmetricKeyType}", but it must be RSA`,
    );
  }
  if (!crt.checkPrivateKey(key)) {
    throw new TypeError("Cannot sign for Secure Boot: the key does not match the certificate");
  }
  const sha256 = sequence(oid(OID.sha256), nullValue());
  // A file name is required, but not used.
  const name = tagged(2, tagged(0, new Uint8Array(), IMPLICIT), EXPLICIT);
  const image = sequence(
    oid(OID.peImage),
    sequence(emptyBitString(), tagged(0, name, EXPLICIT)),
  );
  const content = sequence(image, sequence(sha256, octetString(hash)));
  const digest = new Uint8Array(createHash("sha256").update(readDer(content).content).digest());
  const attributes = set(
    sequence(oid(OID.contentType), set(oid(OID.indirectData))),
    sequence(oid(OID.messageDigest), set(octetString(digest))),
  );
  const { issuer, serial } = issuerOf(crt.raw);
  const signer = sequence(
    integer(1),
    sequence(issuer, serial),
    sha256,
    // The signature covers the attributes with the SET tag, but they are stored with the implicit tag [0].
    concat([new Uint8Array([0xa0]), attributes.subarray(1)]),
    sequence(oid(OID.rsa), nullValue()),
    octetString(sign("sha256", attributes, key)),
  );
  const data = sequence(
    integer(1),
    set(sha256),
    sequence(oid(OID.indirectData), tagged(0, content, EXPLICIT)),
    tagged(0, crt.raw, EXPLICIT),
    set(signer),
  );
  return sequence(oid(OID.signedData), tagged(0, data, EXPLICIT));
}

const EXPLICIT = { explicit: true } as const;
const IMPLICIT = { explicit: false } as const;

/** Returns issuer and serial number of a certificate in DER (RFC 5280, 4.1). */
function issuerOf(certificate: Uint8Array): {
  readonly issuer: Uint8Array;
  readonly serial: Uint8Array;
} {
  const { content } = readDer(readDer(certificate).content);
  // The version is optional.
  let at = content[0] === 0xa0 ? readDer(content).end : 0;
  const next = () => content.subarray(at, at = readDer(content, at).end);
  const serial = next();
  // Skip the signature algorithm.
  next();
  return { serial, issuer: next() };
}
