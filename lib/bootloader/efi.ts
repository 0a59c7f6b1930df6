/**
 * EFI programs, their signatures, and the keys that Secure Boot firmware trusts.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { secureBootFault } from "$lib/bootloader/efi.ts";
 *
 * const fault = secureBootFault([], { certificates: [], hashes: [] });
 * assert(fault?.startsWith("it is not signed"));
 * ```
 *
 * @module
 */
import { X509Certificate } from "node:crypto";
import { type Extent, OPTIONAL, peHeaders } from "./efi_headers.ts";

export { OPTIONAL, peHeaders, SECTION } from "./efi_headers.ts";

/** Number of bytes at the start of a program that contain all headers. */
export const HEAD_BYTES = 4096;
/** Header of a signature: its length, a revision, and 2 for PKCS #7. */
const SIGNATURE = { headerBytes: 8, kind: 6, pkcs7: 2, alignment: 8 } as const;
/** The tag of an optional field. */
const OPTIONAL_TAG = 0xa0;

/**
 * Finds the signatures in a program's file by its first `HEAD_BYTES`. The length is 0 when it is
 * not signed.
 *
 * @throws {SyntaxError} when it is not an EFI program
 */
export function signaturesIn(head: Uint8Array<ArrayBuffer>): Extent {
  const { view, optional } = peHeaders(head, "read the boot image's signatures");
  if (optional + OPTIONAL.certificates + 8 > head.length) return { offset: 0, length: 0 };
  return {
    offset: view.getUint32(optional + OPTIONAL.certificates, true),
    length: view.getUint32(optional + OPTIONAL.certificates + 4, true),
  };
}

/**
 * Returns the certificates in the signatures of a program.
 * @throws {SyntaxError} when they are truncated
 */
export function signersIn(signatures: Uint8Array<ArrayBuffer>): X509Certificate[] {
  const view = new DataView(signatures.buffer, signatures.byteOffset, signatures.byteLength);
  const signers: X509Certificate[] = [];
  for (let at = 0; at + SIGNATURE.headerBytes <= signatures.length;) {
    const length = view.getUint32(at, true);
    if (length <= SIGNATURE.headerBytes || at + length > signatures.length) {
      throw new SyntaxError(
        "Cannot read the boot image's signatures: a signature is truncated",
      );
    }
    if (view.getUint16(at + SIGNATURE.kind, true) === SIGNATURE.pkcs7) {
      const message = signatures.subarray(at + SIGNATURE.headerBytes, at + length);
      signers.push(...certificatesOf(message));
    }
    at += Math.ceil(length / SIGNATURE.alignment) * SIGNATURE.alignment;
  }
  return signers;
}

/** Returns the certificates in a signed PKCS #7 message (RFC 2315, section 9.1). */
function certificatesOf(message: Uint8Array): X509Certificate[] {
  // Message type, then a tagged sequence: version, digests, content, certificates.
  const { content } = readDer(message);
  const tagged = readDer(content, readDer(content).end);
  const signed = readDer(tagged.content).content;
  let at = 0;
  for (let field = 0; field < 3; field++) at = readDer(signed, at).end;
  if (signed[at] !== OPTIONAL_TAG) return [];
  const list = readDer(signed, at).content;
  const found: X509Certificate[] = [];
  for (let next = 0; next < list.length;) {
    const { end } = readDer(list, next);
    const certificate = certificateOf(list.subarray(next, end));
    if (certificate) found.push(certificate);
    next = end;
  }
  return found;
}

/**
 * Returns why firmware would reject a program with these signers, or undefined when it would not.
 * One of the certificates, or its issuer, must be in the database. Returns undefined for a
 * database with hashes of programs, which are not supported.
 */
export function secureBootFault(
  signers: readonly X509Certificate[],
  { certificates, hashes }: SignatureDatabase,
): string | undefined {
  if (hashes.length > 0) return undefined;
  const trusted = signers.some((signer) =>
    certificates.some((known) => known.raw.equals(signer.raw) || issued(known, signer))
  );
  if (trusted) return undefined;
  const by = signers.length === 0 ? "it is not signed" : `it is signed by ${names(signers)}`;
  return `${by}, but this machine's firmware only trusts ${names(certificates)}`;
}

function issued(issuer: X509Certificate, certificate: X509Certificate): boolean {
  return issuer.subject === certificate.issuer && certificate.verify(issuer.publicKey);
}

function names(certificates: readonly X509Certificate[]): string {
  const subjects = certificates.map(({ subject }) => `"${subject.split("\n").join(", ")}"`);
  return subjects.length === 0 ? "no certificate" : subjects.join(" or ");
}

/** EFI variable with the signature database. */
export const DATABASE_VARIABLE = "db-d719b2cb-3d3a-4596-a3bc-dad00e67656f";

/** GUIDs of the list types in binary form. */
const KIND = {
  x509: "a159c0a5e494a74a87b5ab155c2bf072",
  sha256: "2616c4c14c509240aca941f936934328",
} as const;
/**
 * Header of a list: its type, its length, the length of an extra header, and the length of each
 * entry.
 */
const LIST = { headerBytes: 28, length: 16, ownHeader: 20, entry: 24 } as const;
/** Each entry starts with the GUID of its owner. */
const OWNER_BYTES = 16;

/** The certificates and programs that firmware trusts. */
export interface SignatureDatabase {
  readonly certificates: readonly X509Certificate[];
  /** SHA-256 hashes of trusted programs in hexadecimal. */
  readonly hashes: readonly string[];
}

/**
 * Parses the value of the variable. Ignores unsupported list types.
 * @throws {SyntaxError} when it is truncated
 */
export function readSignatureDatabase(value: Uint8Array<ArrayBuffer>): SignatureDatabase {
  const certificates: X509Certificate[] = [];
  const hashes: string[] = [];
  const view = new DataView(value.buffer, value.byteOffset, value.byteLength);
  for (let at = 0; at < value.length;) {
    const cut = at + LIST.headerBytes > value.length;
    const length = cut ? 0 : view.getUint32(at + LIST.length, true);
    const entryBytes = cut ? 0 : view.getUint32(at + LIST.entry, true);
    if (length < LIST.headerBytes || at + length > value.length || entryBytes <= OWNER_BYTES) {
      throw new SyntaxError("Cannot read the firmware's signature database: a list is truncated");
    }
    const kind = value.subarray(at, at + LIST.length).toHex();
    const end = at + length;
    let entry = at + LIST.headerBytes + view.getUint32(at + LIST.ownHeader, true);
    for (; entry + entryBytes <= end; entry += entryBytes) {
      const data = value.subarray(entry + OWNER_BYTES, entry + entryBytes);
      if (kind === KIND.sha256) hashes.push(data.toHex());
      const certificate = kind === KIND.x509 ? certificateOf(data) : undefined;
      if (certificate) certificates.push(certificate);
    }
    at = end;
  }
  return { certificates, hashes };
}

/** Parses a DER certificate. Returns undefined when it is not supported. */
function certificateOf(der: Uint8Array): X509Certificate | undefined {
  try {
    return new X509Certificate(der);
  } catch {
    return undefined;
  }
}

/** Returns the content of the DER value at `at`, and the offset of the next one. */
function readDer(bytes: Uint8Array, at = 0): { readonly content: Uint8Array; end: number } {
  const first = bytes[at + 1] ?? 0;
  const digits = first < 0x80 ? 0 : first & 0x7f;
  let length = digits === 0 ? first : 0;
  for (let i = 0; i < digits; i++) length = length * 256 + (bytes[at + 2 + i] ?? 0);
  const start = at + 2 + digits;
  const end = start + length;
  if (at + 2 > bytes.length || end > bytes.length) {
    throw new SyntaxError("Cannot read DER: a value is truncated");
  }
  return { content: bytes.subarray(start, end), end };
}

/** The EFI variable whose one byte is 1 while Secure Boot is on. */
export const SECURE_BOOT = "SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c";
