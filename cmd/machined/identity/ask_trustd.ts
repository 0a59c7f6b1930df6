/** Gets a worker's API certificate from trustd on a control plane, which may run Talos. */
import { X509Certificate } from "node:crypto";
import { Code, ConnectError, createClient } from "@connectrpc/connect";
import { tlsTransport } from "$lib/grpc/mod.ts";
import {
  createCsr,
  createKey,
  inspectCertificate,
  type KeyKind,
  keyMatches,
  type PemPair,
  sans,
  splitCertificates,
  tlsKey,
  verifyCertificate,
} from "$lib/pki/mod.ts";
import { type ProblemCode, ProblemError } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { SecurityService } from "$proto/security/security_pb.ts";

/** A certificate with its key, and the machine CA that signed it. */
export interface SignedIdentity extends PemPair {
  readonly ca: string;
}

export interface TrustdAddress {
  readonly host: string;
  readonly port: number;
}

export interface TrustRequest {
  /** The trustd addresses of the control planes, in the order of the attempts. */
  readonly endpoints: readonly TrustdAddress[];
  /**
   * The machine CA, which must have signed the certificate of trustd and the new one. Can be empty.
   */
  readonly ca: string;
  /**
   * The Kubernetes CA. Without a machine CA it verifies trustd, which then returns the machine CA.
   */
  readonly clusterCa: string;
  readonly token: string;
  readonly names: readonly string[];
  readonly now: () => Date;
}

/**
 * The token is missing, or a control plane has refused it and no other one has signed the
 * certificate.
 */
export class TokenError extends Error {
  override readonly name = "TokenError";
}

const DIAL_MS = 4_000;
const CALL_MS = 10_000;
/** How far a control plane's clock may be ahead. Kubernetes allows the same for kubelets. */
const MAX_SKEW_MS = 5 * 60_000;

/** Why one trustd didn't provide a certificate. */
type Cause =
  | "token"
  | "keyType"
  | "clock"
  | "wrongName"
  | "untrusted"
  | "unreachable"
  | "rateLimit"
  | "serverError"
  | "other";

interface Failure {
  readonly cause: Cause;
  readonly message: string;
}

/**
 * Creates a key, and requests a certificate for it from the first trustd that signs it. The token
 * is only sent to servers with a certificate from the request's CAs.
 *
 * The key is ECDSA, because BoringSSL clients reject Ed25519. Talos signs only keys of the same
 * type as its CA's, so that type is used if no control plane signs the ECDSA key.
 *
 * @throws {Error} with the error of each trustd; a `TokenError` if the token is wrong
 */
export async function askTrustd(
  request: TrustRequest,
  signal: AbortSignal,
): Promise<SignedIdentity> {
  const { names, ca, clusterCa, token } = request;
  if (ca === "" && clusterCa === "") throw new Error(missing("machine.ca.crt"));
  if (token === "") {
    const detail = missing("machine.token");
    throw new TokenError(detail, {
      cause: new ProblemError({ code: "trustd.tokenRejected", subject: "", detail }),
    });
  }
  const commonName = names.find((name) => /[a-z]/i.test(name) && name !== "localhost") ?? "node";
  const subject = { commonName: commonName.slice(0, 64) };
  const failures = new Map<TrustdAddress, Failure>();
  let { endpoints } = request;
  for (const kind of keyKinds(ca)) {
    const key = tlsKey(await createKey(kind));
    const csr = await createCsr({ key, subject, sans: sans(names) });
    for (const endpoint of endpoints) {
      try {
        return { ...await requestSignature(endpoint, csr, key, request, signal), key };
      } catch (error) {
        signal.throwIfAborted();
        failures.set(endpoint, { cause: causeOf(error), message: messageOf(error) });
      }
    }
    endpoints = endpoints.filter((endpoint) => failures.get(endpoint)?.cause === "keyType");
    if (endpoints.length === 0) break;
  }
  throw combinedError(failures, request.now());
}

/** Returns the key types to try, in order. During a rotation, any of the CAs may be signing. */
function keyKinds(cas: string): Set<KeyKind> {
  const kinds = new Set<KeyKind>(["ecdsa-p256"]);
  for (const ca of splitCertificates(cas)) {
    const type = new X509Certificate(ca).publicKey.asymmetricKeyType;
    if (type === "ed25519") kinds.add("ed25519");
    if (type === "rsa") kinds.add("rsa-4096");
  }
  return kinds;
}

function missing(field: string): string {
  return `Cannot request a certificate from the control plane: ${field} is not set; copy it from ` +
    "a control plane node's configuration, and leave machine.ca.key empty";
}

/** Asks one trustd to sign the request `csr` for `key`, and verifies the certificate. */
async function requestSignature(
  { host, port }: TrustdAddress,
  csr: string,
  key: string,
  { ca: known, clusterCa, token, now }: TrustRequest,
  signal: AbortSignal,
): Promise<{ crt: string; ca: string }> {
  const anchor = known || clusterCa;
  const transport = tlsTransport({ host, port, ca: anchor, dialMs: DIAL_MS, timeoutMs: CALL_MS });
  try {
    const client = createClient(SecurityService, transport);
    const request = { csr: new TextEncoder().encode(csr) };
    const answer = await client.certificate(request, { headers: { token }, signal });
    const crt = new TextDecoder().decode(answer.crt);
    const ca = known || new TextDecoder().decode(answer.ca);
    await verifyCertificate({ crt, ca, now: verificationTime(crt, now()), usage: "serverAuth" });
    if (!keyMatches(crt, key)) throw new Error("the issued certificate is for a different key");
    return { crt, ca };
  } finally {
    transport.close();
  }
}

class ClockSkewError extends Error {
  override readonly name = "ClockSkewError";
}

/**
 * Returns the time at which to verify a new certificate. Talos doesn't backdate certificates, so
 * they start in the future if this machine's clock is even slightly behind.
 */
function verificationTime(crt: string, now: Date): Date {
  const { notBefore } = inspectCertificate(crt);
  if (notBefore <= now) return now;
  if (notBefore.getTime() - now.getTime() <= MAX_SKEW_MS) return notBefore;
  const minutes = MAX_SKEW_MS / 60_000;
  throw new ClockSkewError(`its clock is more than ${minutes} minutes ahead of this machine's`);
}

const WRONG_NAME = /altnames/;
const UNTRUSTED = /self.signed|issuer|unable to (get|verify)|signature/i;
/** The runtime's other errors for a handshake with a host that does respond. */
const TLS_FAULT = /certificate|alert|\bSSL|_SSL_|corrupt message/i;
/** Talos passes on this error from Go's crypto/x509. */
const WRONG_KEY_TYPE = /SignatureAlgorithm does not match/;
/** The codes with which trustd objects to the request itself, such as to the names in it. */
const REJECTIONS: readonly Code[] = [Code.InvalidArgument, Code.PermissionDenied];

function causeOf(error: unknown): Cause {
  if (error instanceof ClockSkewError) return "clock";
  if (!(error instanceof ConnectError)) return "other";
  const { code, rawMessage } = error;
  // Talos sends the name of the status code as the message, with the code Unknown.
  if (code === Code.Unauthenticated || rawMessage === "Unauthenticated") return "token";
  if (WRONG_KEY_TYPE.test(rawMessage)) return "keyType";
  if (code === Code.ResourceExhausted) return "rateLimit";
  if (code === Code.DeadlineExceeded) return "unreachable";
  if (REJECTIONS.includes(code)) return "other";
  // Any other code is a response from trustd, so the connection and its certificate were fine.
  if (code !== Code.Unavailable) return "serverError";
  if (WRONG_NAME.test(rawMessage)) return "wrongName";
  if (UNTRUSTED.test(rawMessage)) return "untrusted";
  return TLS_FAULT.test(rawMessage) ? "other" : "unreachable";
}

/** Returns one error for all control planes, with the problem that is most useful to report. */
function combinedError(failures: ReadonlyMap<TrustdAddress, Failure>, now: Date): Error {
  const reasons = [...failures].map(([{ host }, failure]) => `${host}: ${reasonOf(failure, now)}`);
  const why = reasons.join("; ") || "no control plane nodes were found";
  const detail = `Cannot get a certificate from the control plane: ${why}`;
  const causes = [...failures.values()].map(({ cause }) => cause);
  const problem = (code: ProblemCode) => new ProblemError({ code, subject: "", detail });
  if (causes.every((cause) => cause === "unreachable")) return problem("trustd.unreachable");
  if (causes.includes("token")) {
    return new TokenError(detail, { cause: problem("trustd.tokenRejected") });
  }
  if (causes.includes("clock")) return new Error(detail, { cause: problem("time.wrongClock") });
  if (causes.includes("untrusted") || causes.includes("wrongName")) {
    return new Error(detail, { cause: problem("trustd.untrusted") });
  }
  if (causes.includes("rateLimit")) return problem("trustd.rateLimited");
  if (causes.includes("serverError")) return problem("trustd.failed");
  return new Error(detail);
}

/**
 * Adds the settings that cause most verification errors to a failure's message. The runtime reports
 * an expired certificate like one from another CA, so this machine's date is shown, too.
 */
function reasonOf({ cause, message }: Failure, now: Date): string {
  if (cause === "wrongName") {
    return `${message} (add this address to machine.certSANs on the control plane nodes)`;
  }
  if (cause !== "untrusted") return message;
  return `${message} (check that this node's machine.ca, or cluster.ca if that is empty, matches ` +
    `the control plane's, and that today's date is ${now.toISOString().slice(0, 10)})`;
}
