/** PEM texts with several certificates or keys. Each is identified by its public key. */
import { Buffer } from "node:buffer";
import { inspectCertificate, spkiFingerprint } from "./certificate.ts";
import { decodePem, encodePem, publicKeyPem } from "./key.ts";

/**
 * Returns the certificates and public keys in `pem`, the first one for each key. A private key
 * yields its public key.
 *
 * @throws {SyntaxError} when one is unreadable
 */
export function publicParts(pem: string): string[] {
  const parts = new Map<string, string>();
  for (const { label, der } of decodePem(pem)) {
    const isPrivate = label.endsWith("PRIVATE KEY");
    if (!isPrivate && label !== "CERTIFICATE" && label !== "PUBLIC KEY") continue;
    const part = isPrivate ? publicKeyPem(encodePem(label, der)) : encodePem(label, der);
    if (!parts.has(fingerprintOf(part))) parts.set(fingerprintOf(part), part);
  }
  return [...parts.values()];
}

/** Returns the SHA-256 of the public key, in base64, for each of `publicParts(pem)`. */
export function keyFingerprints(pem: string): string[] {
  return publicParts(pem).map(fingerprintOf);
}

function fingerprintOf(part: string): string {
  const { label, der } = decodePem(part)[0]!;
  return label === "CERTIFICATE" ? inspectCertificate(part).fingerprint : spkiFingerprint(der);
}

/**
 * Returns the fingerprint of the key that has signed a token of a Kubernetes service account, or
 * undefined if `token` is none. Only reads the header, and does not verify the signature.
 */
export function tokenSigner(token: string): string | undefined {
  try {
    const { kid } = JSON.parse(Buffer.from(token.split(".")[0] ?? "", "base64url").toString());
    // The ID of the key is the same hash in another encoding.
    return /^[\w-]{43}$/.test(kid) ? Buffer.from(kid, "base64url").toString("base64") : undefined;
  } catch {
    return undefined;
  }
}
