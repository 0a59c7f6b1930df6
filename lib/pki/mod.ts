/**
 * Keys and certificates of a cluster in PEM: CAs, certificate requests, server and client
 * certificates.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { createCa, hoursMs, issueServerLeaf, sans } from "$lib/pki/mod.ts";
 *
 * const now = new Date();
 * const ca = await createCa({ kind: "ed25519", subject: { organization: ["talos"] }, now });
 * const names = sans(["127.0.0.1", "node-a"]);
 * const server = await issueServerLeaf({ ca, sans: names, now, lifetimeMs: hoursMs(24) });
 * assert(server.crt.startsWith("-----BEGIN CERTIFICATE-----"));
 * ```
 *
 * @module
 */
export { keyFingerprints, publicParts, tokenSigner } from "./bundle.ts";
export {
  CA_HOURS,
  type CaRequest,
  createCa,
  createCsr,
  type CsrInfo,
  type CsrRequest,
  type IntermediateRequest,
  type Issuance,
  issueClientLeaf,
  issueIntermediate,
  issueLeaf,
  issueServerLeaf,
  type LeafRequest,
  readCsr,
  selfSignedServer,
  signCsr,
} from "./issue.ts";
export {
  type CaCertificates,
  CertificateError,
  type CertificateFault,
  type CertificateInfo,
  type CertificateRequirements,
  crossCertificates,
  inspectCertificate,
  keyMatches,
  serverChain,
  signerOf,
  sortCas,
  spkiFingerprint,
  splitCertificates,
  type Subject,
  type Usage,
  verifyCertificate,
} from "./certificate.ts";
export {
  hoursMs,
  isUsable,
  OutsideValidityError,
  type UsePeriod,
  usePeriod,
  type Validity,
  validity,
} from "./validity.ts";
export { canonicalAddress, covers, NO_SANS, requestedSans, type Sans, sans } from "./sans.ts";
export {
  createKey,
  decodePem,
  encodePem,
  type KeyKind,
  keyPem,
  keySpki,
  type PemBlock,
  type PemPair,
  privateKey,
  publicKeyPem,
  tlsKey,
} from "./key.ts";
