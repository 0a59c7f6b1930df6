import {
  certificatePem,
  distinguishedName,
  parseCertificate,
  sanExtension,
  sansOf,
  serialNumber,
  type Subject,
  subjectOf,
  type Usage,
  x509,
} from "./certificate.ts";
import { hoursMs, validity, validityWithin } from "./validity.ts";
import { NO_SANS, type Sans } from "./sans.ts";
import {
  checkPublicKey,
  createKey,
  encodePem,
  type KeyKind,
  keySpki,
  pemBlock,
  type PemPair,
  type Signer,
  signer,
} from "./key.ts";

/** Properties that the issuer determines, regardless of the request. */
export interface Issuance {
  readonly ca: PemPair;
  readonly usages: readonly Usage[];
  readonly now: Date;
  readonly lifetimeMs: number;
}

/** A certificate with a new key. */
export interface LeafRequest extends Issuance {
  readonly kind: KeyKind;
  readonly subject?: Subject;
  readonly sans?: Sans;
}

/**
 * Signs a certificate request. `subject` and `sans` replace the requested ones. Returns the
 * certificate in PEM.
 */
export async function signCsr(
  request: Issuance & { readonly csr: string; readonly subject?: Subject; readonly sans?: Sans },
): Promise<string> {
  const requested = await readCsr(request.csr);
  return await sign(request, {
    subject: request.subject ?? requested.subject,
    sans: request.sans ?? requested.sans,
    spki: requested.spki,
  });
}

/** Creates a key and its certificate. */
export async function issueLeaf(request: LeafRequest): Promise<PemPair> {
  const key = await createKey(request.kind);
  const { subject = {}, sans = NO_SANS } = request;
  const spki = new Uint8Array(keySpki(key));
  return { crt: await sign(request, { subject, sans, spki }), key };
}

/**
 * Creates a server certificate with an ECDSA P-256 key, because BoringSSL clients reject Ed25519.
 * It is also valid for clients, which is part of a control plane's proof (lib/grpc/peer.ts).
 */
export function issueServerLeaf(request: Omit<LeafRequest, "kind" | "usages">): Promise<PemPair> {
  return issueLeaf({ ...request, kind: "ecdsa-p256", usages: ["serverAuth", "clientAuth"] });
}

/** Creates a client certificate with an Ed25519 key, as in a talosconfig. */
export function issueClientLeaf(request: Omit<LeafRequest, "kind" | "usages">): Promise<PemPair> {
  return issueLeaf({ ...request, kind: "ed25519", usages: ["clientAuth"] });
}

/**
 * Creates a self-signed server certificate with an ECDSA P-256 key. Clients identify it by its
 * fingerprint.
 */
export async function selfSignedServer(
  request: Pick<LeafRequest, "subject" | "sans" | "now" | "lifetimeMs">,
): Promise<PemPair> {
  return await selfSign({ ...request, kind: "ecdsa-p256" }, [
    new x509.BasicConstraintsExtension(false, undefined, true),
    new x509.KeyUsagesExtension(x509.KeyUsageFlags.digitalSignature, true),
    new x509.ExtendedKeyUsageExtension([EXTENDED.serverAuth]),
  ]);
}

/**
 * Creates a key and a self-signed certificate. Adds the key identifier and `sans` to the
 * extensions.
 */
async function selfSign(
  { kind, subject = {}, sans = NO_SANS, ...period }: Omit<LeafRequest, "ca" | "usages">,
  extensions: readonly x509.Extension[],
): Promise<PemPair> {
  const key = await createKey(kind);
  const name = distinguishedName(subject);
  const all = [...extensions, ...sanExtension(sans, name.length === 0)];
  return { crt: await signItself({ key, name, ...period }, all), key };
}

export async function signItself(
  { key, name, now, lifetimeMs }: {
    readonly key: string;
    readonly name: x509.JsonName | x509.Name;
    readonly now: Date;
    readonly lifetimeMs: number;
  },
  extensions: readonly x509.Extension[],
): Promise<string> {
  const { keys, signature } = await signer(key);
  const crt = await x509.X509CertificateGenerator.createSelfSigned({
    serialNumber: serialNumber(),
    name,
    ...validity(now, lifetimeMs),
    keys,
    signingAlgorithm: signature,
    extensions: [...extensions, await x509.SubjectKeyIdentifierExtension.create(keys.publicKey)],
  });
  return certificatePem(crt);
}

/** Issues a certificate for the subject, the names and the public key in `leaf`. */
async function sign(issuance: Issuance, leaf: CsrInfo): Promise<string> {
  const publicKey = new x509.PublicKey(leaf.spki);
  return await issue(issuance, { ...leaf, publicKey }, [
    new x509.BasicConstraintsExtension(false, undefined, true),
    new x509.KeyUsagesExtension(keyUsage(publicKey), true),
    new x509.ExtendedKeyUsageExtension(issuance.usages.map((usage) => EXTENDED[usage])),
  ]);
}

/** Issues a certificate. Adds the key identifiers and the names of the owner to the extensions. */
async function issue(
  { ca, now, lifetimeMs }: Omit<Issuance, "usages">,
  owner: { readonly subject: Subject; readonly publicKey: x509.PublicKey; readonly sans: Sans },
  extensions: readonly x509.Extension[],
): Promise<string> {
  const { certificate, keyIdentifier, keys, signature } = await loadAuthority(ca);
  const { publicKey } = owner;
  const subject = distinguishedName(owner.subject);
  const issued = await x509.X509CertificateGenerator.create({
    serialNumber: serialNumber(),
    subject,
    issuer: certificate.subjectName,
    ...validityWithin(certificate, now, lifetimeMs),
    publicKey,
    signingKey: keys.privateKey,
    signingAlgorithm: signature,
    extensions: [
      ...extensions,
      await x509.SubjectKeyIdentifierExtension.create(publicKey),
      keyIdentifier,
      ...sanExtension(owner.sans, subject.length === 0),
    ],
  });
  return certificatePem(issued);
}

/** A CA that is ready to sign. */
interface Authority extends Signer {
  readonly certificate: x509.X509Certificate;
  readonly keyIdentifier: x509.Extension;
}

/** A control plane issues several certificates with each CA when it starts. */
const authorities = new WeakMap<PemPair, Authority>();

async function loadAuthority(ca: PemPair): Promise<Authority> {
  const known = authorities.get(ca);
  if (known) return known;
  const certificate = parseCertificate(ca.crt, "CA certificate");
  checkCa(certificate, ca.key);
  // OpenSSL only finds the issuer if this equals the CA's own identifier, and tools differ in how
  // they compute that (RFC 5280, section 4.2.1.2).
  const { keyId } = certificate.getExtension(x509.SubjectKeyIdentifierExtension) ??
    await x509.SubjectKeyIdentifierExtension.create(certificate.publicKey);
  const keyIdentifier = new x509.AuthorityKeyIdentifierExtension(keyId);
  const authority = { ...await signer(ca.key), certificate, keyIdentifier };
  authorities.set(ca, authority);
  return authority;
}

/** Object identifiers of the extended key usages. */
const EXTENDED = {
  clientAuth: x509.ExtendedKeyUsage.clientAuth,
  serverAuth: x509.ExtendedKeyUsage.serverAuth,
} as const;

/** Returns the key usages. RSA keys may also encrypt session keys, and others only sign. */
function keyUsage(key: x509.PublicKey): x509.KeyUsageFlags {
  const { digitalSignature, keyEncipherment } = x509.KeyUsageFlags;
  return key.algorithm.name.startsWith("RSA")
    ? digitalSignature | keyEncipherment
    : digitalSignature;
}

function checkCa(ca: x509.X509Certificate, key: string): void {
  if (!ca.getExtension(x509.BasicConstraintsExtension)?.ca) {
    throw new TypeError(`Cannot sign with "${ca.subject}": its certificate is not a CA`);
  }
  const spki = keySpki(key);
  const known = new Uint8Array(ca.publicKey.rawData);
  if (spki.length !== known.length || spki.some((byte, i) => byte !== known[i])) {
    throw new TypeError(`Cannot sign with "${ca.subject}": the key does not match the certificate`);
  }
}

/** Validity of a cluster's CAs: ten years. */
export const CA_HOURS = 87_600;

export interface CaRequest {
  readonly kind: KeyKind;
  /** Usually `organization: ["talos"]`. The aggregator's CA has `commonName: "front-proxy"`. */
  readonly subject: Subject;
  readonly now: Date;
  /** Default: ten years. */
  readonly lifetimeMs?: number;
}

export async function createCa(request: CaRequest): Promise<PemPair> {
  return await selfSign({ lifetimeMs: hoursMs(CA_HOURS), ...request }, caExtensions());
}

export function caExtensions(): x509.Extension[] {
  const { digitalSignature, keyCertSign, cRLSign } = x509.KeyUsageFlags;
  return [
    new x509.BasicConstraintsExtension(true, undefined, true),
    new x509.KeyUsagesExtension(digitalSignature | keyCertSign | cRLSign, true),
  ];
}

export interface IntermediateRequest extends Omit<Issuance, "usages"> {
  /** The private key of the intermediate CA, PEM. */
  readonly key: string;
  readonly subject: Subject;
  /** Whether further intermediate CAs may follow in a chain. Default: false. */
  readonly signsCas?: boolean;
}

/**
 * Issues the certificate of an intermediate CA that can sign server certificates only. Several CAs
 * may sign the same key; a server certificate below it is then valid under each of them.
 */
export async function issueIntermediate(request: IntermediateRequest): Promise<string> {
  const publicKey = new x509.PublicKey(new Uint8Array(keySpki(request.key)));
  return await issue(request, { subject: request.subject, publicKey, sans: NO_SANS }, [
    new x509.BasicConstraintsExtension(true, request.signsCas ? undefined : 0, true),
    new x509.KeyUsagesExtension(x509.KeyUsageFlags.keyCertSign, true),
    new x509.ExtendedKeyUsageExtension([EXTENDED.serverAuth]),
  ]);
}

const SAN_OID = "2.5.29.17";
/** The attribute of a request that contains its extensions (RFC 2985, section 5.4.2). */
const EXTENSION_REQUEST_OID = "1.2.840.113549.1.9.14";

export interface CsrRequest {
  /** The private key in PEM. */
  readonly key: string;
  readonly subject?: Subject;
  readonly sans?: Sans;
}

export interface CsrInfo {
  readonly subject: Subject;
  readonly sans: Sans;
  /** SubjectPublicKeyInfo in DER. */
  readonly spki: Uint8Array<ArrayBuffer>;
}

/** Creates a certificate request in PEM. */
export async function createCsr(request: CsrRequest): Promise<string> {
  const { keys, signature } = await signer(request.key);
  const name = distinguishedName(request.subject ?? {});
  const csr = await x509.Pkcs10CertificateRequestGenerator.create({
    name,
    keys,
    signingAlgorithm: signature,
    extensions: sanExtension(request.sans ?? NO_SANS, name.length === 0),
  });
  return encodePem("CERTIFICATE REQUEST", new Uint8Array(csr.rawData));
}

/**
 * Parses a request and verifies that its sender has the private key.
 * @throws {SyntaxError} when the request is invalid
 */
export async function readCsr(pem: string): Promise<CsrInfo> {
  const { der } = pemBlock(pem, "certificate request", ["CERTIFICATE REQUEST"]);
  const csr = parseCsr(der);
  const spki = new Uint8Array(csr.publicKey.rawData);
  checkPublicKey(spki);
  if (!(await csr.verify().catch(() => false))) {
    throw new SyntaxError("Cannot use certificate request: its signature does not match its key");
  }
  // Go programs use the last common name, others the first, so a check could approve the wrong one.
  if (csr.subjectName.getField("CN").length > 1) {
    throw new SyntaxError("Cannot use certificate request: it contains multiple common names");
  }
  // Programs in Go read the extensions in all of these attributes, others only those in the first.
  if (csr.getAttributes(EXTENSION_REQUEST_OID).flatMap(({ values }) => values).length > 1) {
    throw new SyntaxError("Cannot use certificate request: it contains multiple extension lists");
  }
  return {
    subject: subjectOf(csr.subjectName),
    sans: sansOf(csr.getExtension(SAN_OID)),
    spki,
  };
}

function parseCsr(der: Uint8Array<ArrayBuffer>): x509.Pkcs10CertificateRequest {
  try {
    return new x509.Pkcs10CertificateRequest(der);
  } catch (cause) {
    throw new SyntaxError("Cannot read certificate request: the PEM body is not a valid request", {
      cause,
    });
  }
}
