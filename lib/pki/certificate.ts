// @peculiar/x509 fails to load without it, so it must come first.
import "reflect-metadata";
import * as x509 from "@peculiar/x509";
import { createHash } from "node:crypto";
import { decodePem, encodePem, keySpki, pemBlock } from "./key.ts";
import { PemCache } from "./pem_cache.ts";
import { covers, NO_SANS, type Sans } from "./sans.ts";

// Other modules import the library from here, so that reflect-metadata is loaded first.
export { x509 };

export type Usage = "clientAuth" | "serverAuth";

export interface CertificateInfo {
  readonly subject: Subject;
  readonly issuer: Subject;
  readonly serialNumber: string;
  readonly notBefore: Date;
  readonly notAfter: Date;
  readonly sans: Sans;
  /** Empty when the certificate does not limit its use. */
  readonly usages: readonly (Usage | string)[];
  readonly isCa: boolean;
  /** SHA-256 of the public key (SPKI) in base64, the format of `--cert-fingerprint`. */
  readonly fingerprint: string;
}

const SAN_OID = "2.5.29.17";
const USAGES: Record<string, Usage> = {
  [x509.ExtendedKeyUsage.clientAuth]: "clientAuth",
  [x509.ExtendedKeyUsage.serverAuth]: "serverAuth",
};

const inspected = new PemCache<CertificateInfo>();
const parsed = new PemCache<x509.X509Certificate>();
const signers = new PemCache<Promise<string | undefined>>();

/**
 * Parses the first certificate in `pem`.
 * @throws {SyntaxError} when there is none
 */
export function inspectCertificate(pem: string): CertificateInfo {
  return inspected.get(pem, () => infoOf(parseCertificate(pem)));
}

function infoOf(crt: x509.X509Certificate): CertificateInfo {
  const usages = crt.getExtension(x509.ExtendedKeyUsageExtension)?.usages ?? [];
  return {
    subject: subjectOf(crt.subjectName),
    issuer: subjectOf(crt.issuerName),
    serialNumber: crt.serialNumber,
    notBefore: crt.notBefore,
    notAfter: crt.notAfter,
    sans: sansOf(crt.getExtension(SAN_OID)),
    // Array.from, because map() of the library's array class would return that class.
    usages: Array.from(usages, (oid) => USAGES[String(oid)] ?? String(oid)),
    isCa: crt.getExtension(x509.BasicConstraintsExtension)?.ca ?? false,
    fingerprint: spkiFingerprint(new Uint8Array(crt.publicKey.rawData)),
  };
}

/** Returns the SHA-256 of a public key (SPKI, DER) in base64. */
export function spkiFingerprint(spki: Uint8Array): string {
  return createHash("sha256").update(spki).digest("base64");
}

/** Whether the private key belongs to the certificate. */
export function keyMatches(crt: string, key: string): boolean {
  const known = new Uint8Array(parseCertificate(crt).publicKey.rawData);
  return spkiFingerprint(known) === spkiFingerprint(keySpki(key));
}

/** Splits `pem` into its certificates. */
export function splitCertificates(pem: string): string[] {
  return decodePem(pem).filter(({ label }) => label === "CERTIFICATE")
    .map(({ label, der }) => encodePem(label, der));
}

/** The certificates of CAs in a PEM text, by purpose. */
export interface CaCertificates {
  /** The CAs, PEM: the first certificate for each key. */
  readonly cas: string;
  /**
   * Cross-signed certificates for the same keys and for earlier CAs, PEM. Servers present them to
   * clients that trust only another CA.
   */
  readonly cross: string;
}

/**
 * The PEM label of a cross-signed certificate for an earlier CA. Programs skip labels that they do
 * not know, so none of them mistakes it for a CA to trust.
 */
const CROSS_LABEL = "CROSS SIGNED CERTIFICATE";

/** Returns certificates in a form that `sortCas` takes for cross-signed ones, and never for CAs. */
export function crossCertificates(pem: string): string {
  return decodePem(pem).map(({ der }) => encodePem(CROSS_LABEL, der)).join("");
}

/**
 * Separates CAs from their cross-signed certificates.
 *
 * @throws {SyntaxError} when one is unreadable
 */
export function sortCas(pem: string): CaCertificates {
  const keys = new Set<string>();
  const cas: string[] = [];
  const cross: string[] = [];
  for (const crt of splitCertificates(pem)) {
    const { fingerprint } = inspectCertificate(crt);
    (keys.has(fingerprint) ? cross : cas).push(crt);
    keys.add(fingerprint);
  }
  const earlier = decodePem(pem).filter(({ label }) => label === CROSS_LABEL)
    .map(({ der }) => encodePem("CERTIFICATE", der));
  return { cas: cas.join(""), cross: [...cross, ...earlier].join("") };
}

/**
 * Returns the certificates that a server sends after its own, given the bundle of the CA that
 * signed it: the intermediate CAs, and the cross-signed certificates.
 */
export function serverChain(pem: string): string {
  const { cas, cross } = sortCas(pem);
  const intermediates = splitCertificates(cas).filter((crt) => {
    const { subject, issuer } = parseCertificate(crt);
    return subject !== issuer;
  });
  return intermediates.join("") + cross;
}

/** The reason for rejecting a certificate. */
export type CertificateFault =
  | "expired"
  | "notYetValid"
  | "unknownAuthority"
  | "notCa"
  | "usage"
  | "name";

/** Thrown for a well-formed certificate that is not accepted. `fault` is the reason. */
export class CertificateError extends Error {
  override readonly name = "CertificateError";
  constructor(readonly fault: CertificateFault, message: string) {
    super(message);
  }
}

export interface CertificateRequirements {
  readonly crt: string;
  /** One or more CA certificates. One of them must have signed `crt`. */
  readonly ca: string;
  readonly now: Date;
  readonly usage?: Usage;
  /** An address or host name that the certificate must be valid for. */
  readonly host?: string;
}

/**
 * Verifies a certificate that a CA signed directly.
 * @throws {CertificateError} with the reason for rejecting it
 */
export async function verifyCertificate(requirements: CertificateRequirements): Promise<void> {
  const leaf = inspectCertificate(requirements.crt);
  const { subject } = parseCertificate(requirements.crt);
  const fail = (fault: CertificateFault, reason: string): never => {
    throw new CertificateError(fault, `Cannot accept certificate "${subject}": ${reason}`);
  };
  const ca = await findSigner(requirements) ??
    fail("unknownAuthority", "it is not signed by any trusted CA");
  if (!ca.getExtension(x509.BasicConstraintsExtension)?.ca) {
    fail("notCa", `its issuer "${ca.subject}" is not a CA`);
  }
  for (const [what, { notBefore, notAfter }] of [["it", leaf], ["its CA", ca]] as const) {
    if (requirements.now < notBefore) {
      fail("notYetValid", `${what} is not valid before ${notBefore.toISOString()}`);
    }
    if (requirements.now > notAfter) {
      fail("expired", `${what} expired at ${notAfter.toISOString()}`);
    }
  }
  if (requirements.usage && leaf.usages.length && !leaf.usages.includes(requirements.usage)) {
    fail("usage", `it is valid for ${leaf.usages.join(", ")}, not for ${requirements.usage}`);
  }
  if (requirements.host !== undefined && !covers(leaf.sans, requirements.host)) {
    const names = [...leaf.sans.ips, ...leaf.sans.dns].join(", ") || "no names";
    fail("name", `it is valid for ${names}, not for "${requirements.host}"`);
  }
}

/**
 * Returns the fingerprint of the CA in `cas` that signed a certificate, or undefined if none did.
 */
export async function signerOf(crt: string, cas: string): Promise<string | undefined> {
  return await signers.get(JSON.stringify([crt, cas]), async () => {
    const signer = await findSigner({ crt, ca: cas });
    return signer && spkiFingerprint(new Uint8Array(signer.publicKey.rawData));
  });
}

async function findSigner(
  requirements: Pick<CertificateRequirements, "crt" | "ca">,
): Promise<x509.X509Certificate | undefined> {
  const leaf = parseCertificate(requirements.crt);
  for (const pem of splitCertificates(requirements.ca)) {
    const ca = parseCertificate(pem, "CA certificate");
    if (ca.subject !== leaf.issuer) continue;
    const signed = await leaf.verify({ publicKey: ca.publicKey, signatureOnly: true })
      .catch(() => false);
    if (signed) return ca;
  }
  return undefined;
}

/** The subject of a certificate. Empty parts are omitted. */
export interface Subject {
  readonly commonName?: string;
  readonly organization?: readonly string[];
}

/** Formats a subject with O before CN, like Go. */
export function distinguishedName(subject: Subject): x509.JsonName {
  const organization = subject.organization?.filter((name) => name !== "") ?? [];
  return [
    ...organization.map((name) => ({ O: [name] })),
    ...(subject.commonName ? [{ CN: [subject.commonName] }] : []),
  ];
}

/** Returns O and CN of a distinguished name. */
export function subjectOf(name: x509.Name): Subject {
  const [commonName] = name.getField("CN");
  const organization = name.getField("O");
  return {
    ...(commonName === undefined ? {} : { commonName }),
    ...(organization.length ? { organization } : {}),
  };
}

/**
 * Returns the extension for `names`, or none when there are none. It must be critical when the
 * subject is empty (RFC 5280, section 4.2.1.6).
 */
export function sanExtension(names: Sans, critical: boolean): x509.Extension[] {
  const entries = [
    ...names.ips.map((value) => ({ type: "ip" as const, value })),
    ...names.dns.map((value) => ({ type: "dns" as const, value })),
  ];
  return entries.length ? [new x509.SubjectAlternativeNameExtension(entries, critical)] : [];
}

/** Returns the addresses and DNS names in an extension. Ignores mail addresses, URIs and others. */
export function sansOf(extension: x509.Extension | null): Sans {
  if (!(extension instanceof x509.SubjectAlternativeNameExtension)) return NO_SANS;
  const of = (type: string): string[] =>
    extension.names.items.filter((name) => name.type === type).map((name) => name.value);
  return { ips: of("ip"), dns: of("dns") };
}

/**
 * Parses the first certificate in `pem`.
 * @throws {SyntaxError} when there is none
 */
export function parseCertificate(pem: string, what = "certificate"): x509.X509Certificate {
  return parsed.get(pem, () => {
    const { der } = pemBlock(pem, what, ["CERTIFICATE"]);
    try {
      return new x509.X509Certificate(der);
    } catch (cause) {
      throw new SyntaxError(`Cannot read ${what}: the PEM body is not a certificate`, { cause });
    }
  });
}

/** Returns a new certificate in PEM. Keeps its parsed form, because callers usually inspect it. */
export function certificatePem(crt: x509.X509Certificate): string {
  const pem = encodePem("CERTIFICATE", new Uint8Array(crt.rawData));
  parsed.get(pem, () => crt);
  return pem;
}

/**
 * Returns a random positive number with 127 bits in hexadecimal, so that all have the same length.
 */
export function serialNumber(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  bytes[0] = (bytes[0]! & 0x7f) | 0x40;
  return [...bytes].map((byte) => byte.toString(16).padStart(2, "0")).join("");
}
