/** Parses the address of an endpoint, connects to it, and explains why a connection failed. */
import { createPrivateKey, X509Certificate } from "node:crypto";
import * as net from "node:net";
import { Duplex } from "node:stream";
import * as tls from "node:tls";
import { formatDuration } from "$lib/cli/mod.ts";
import { afterRunning, cancellableTimeout } from "$lib/clock/mod.ts";
import { hostAndPort } from "$lib/codec/ip.ts";
import { isMaintenanceCertificate, maintenanceFailure } from "$lib/role/maintenance.ts";
import { APID_PORT } from "$lib/role/paths.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { ProxyEnvironment } from "./proxy.ts";

export interface Endpoint {
  readonly host: string;
  readonly port: number;
}

/**
 * Parses `host`, `host:port`, `::1` or `[::1]:port`. The default port is that of apid. Ignores
 * `https://`, which users copy from the endpoint of Kubernetes.
 */
export function parseEndpoint(text: string): Endpoint {
  const authority = text.replace(/^https:\/\/([^/]*)\/?$/i, "$1");
  const bracketed = /^\[([^\]]+)\](?::(\d+))?$/.exec(authority);
  if (bracketed) return endpoint(text, bracketed[1] ?? "", bracketed[2]);
  if (authority.split(":").length > 2) return endpoint(text, authority, undefined);
  const [host = "", port] = authority.split(":");
  return endpoint(text, host, port);
}

function endpoint(text: string, host: string, port: string | undefined): Endpoint {
  const number = port === undefined ? APID_PORT : Number(port);
  // Without this check, a URL or a subnet would be reported as a name that does not resolve.
  const isHost = host !== "" && !/[\s/]/.test(host);
  if (!isHost || !Number.isInteger(number) || number < 1 || number > 65_535) {
    throw new TypeError(`Invalid endpoint "${text}": expected a host or host:port`);
  }
  return { host, port: number };
}

/** Formats an endpoint for messages. */
export function endpointName({ host, port }: Endpoint): string {
  return hostAndPort(host, port);
}

/** The client's certificate and the CA that it trusts, as PEM, from a context of talosconfig. */
export interface Identity {
  /** CA that signed the certificates of the nodes. Default: the roots of the system. */
  readonly ca?: string;
  readonly cert?: string;
  readonly key?: string;
  /**
   * Replaces the check against `ca`. Returns whether the server's certificate (DER) is accepted.
   */
  readonly accept?: (certificate: Uint8Array) => boolean;
  /** Checks the server's certificate, in addition to `ca`. */
  readonly isPinned?: (certificate: Uint8Array) => boolean;
}

export class DialError extends Error {
  override readonly name = "DialError";
}

/**
 * Opens a TLS 1.3 connection for HTTP/2, through the proxy that `env` names for this endpoint.
 * @throws {DialError} if that fails or takes longer than `ms`
 */
export async function dial(
  endpoint: Endpoint,
  identity: Identity,
  ms: number,
  env: ProxyEnvironment = {},
): Promise<tls.TLSSocket> {
  try {
    return await handshake(endpoint, identity, ms, env);
  } catch (error) {
    const isRejected = error instanceof DialError && isCertificateError(error.cause);
    if (!isRejected || !await hasMaintenanceCertificate(endpoint, ms, env)) throw error;
    throw new DialError(maintenanceFailure(endpoint), { cause: error.cause });
  }
}

function isCertificateError(error: unknown): boolean {
  const text = errorText(error);
  return [WRONG_NAME, WRONG_DATE, WRONG_ISSUER].some((pattern) => pattern.test(text));
}

/**
 * The runtime doesn't reveal a certificate that it has rejected, so this starts a second handshake
 * to read it. That handshake has no client certificate, and nothing is sent after it.
 */
async function hasMaintenanceCertificate(
  endpoint: Endpoint,
  ms: number,
  env: ProxyEnvironment,
): Promise<boolean> {
  try {
    (await handshake(endpoint, { accept: isMaintenanceCertificate }, ms, env)).destroy();
    return true;
  } catch {
    return false;
  }
}

async function handshake(
  endpoint: Endpoint,
  identity: Identity,
  ms: number,
  env: ProxyEnvironment,
): Promise<tls.TLSSocket> {
  const tcp = endpoint.host.includes("%")
    ? await dialZoned(endpoint, ms)
    : env.HTTPS_PROXY || env.https_proxy
    ? await dialProxy(endpoint, ms, env)
    : undefined;
  return await new Promise((resolve, reject) => {
    const socket = tls.connect({
      ...(tcp ? { socket: tcp } : {}),
      host: endpoint.host,
      port: endpoint.port,
      ALPNProtocols: ["h2"],
      minVersion: "TLSv1.3",
      // SNI must not contain an IP address.
      ...(net.isIP(endpoint.host) === 0 ? { servername: endpoint.host } : {}),
      // Without `ca` or default CAs, the runtime would ignore `rejectUnauthorized`.
      ca: identity.ca || [],
      ...(identity.cert ? { cert: identity.cert } : {}),
      ...(identity.key ? { key: identity.key } : {}),
      ...(identity.accept ? { rejectUnauthorized: false } : {}),
    });
    const fail = (message: string, cause?: unknown): void => {
      cancelTimeout();
      socket.destroy();
      reject(new DialError(message, { cause }));
    };
    const cancelTimeout = afterRunning(ms, () => {
      fail(`Cannot reach ${endpointName(endpoint)}: no response within ${formatDuration(ms)}`);
    });
    socket.once("error", (error) => {
      fail(credentialFault(identity) ?? dialFailure(endpoint, error, identity), error);
    });
    socket.once("secureConnect", () => {
      cancelTimeout();
      const accept = identity.accept ?? identity.isPinned;
      if (accept && !accept(socket.getPeerCertificate().raw)) {
        return fail(
          `Cannot trust ${endpointName(endpoint)}: its certificate does not match any of the ` +
            "pinned fingerprints",
        );
      }
      socket.removeAllListeners("error");
      // A refusal can follow before the caller listens, and an uncaught error ends the program.
      socket.on("error", () => {});
      resolve(socket);
    });
  });
}

/**
 * Connects to an address with a zone, such as `fe80::1%eth0`. The runtime's `node:net` does not
 * support them.
 */
async function dialZoned(endpoint: Endpoint, ms: number): Promise<net.Socket> {
  const { host: hostname, port } = endpoint;
  using timeout = cancellableTimeout(ms);
  try {
    const { readable, writable } = await Deno.connect({ hostname, port, signal: timeout.signal });
    // TLS needs only a duplex stream, though the types require a socket.
    return Duplex.fromWeb({ readable, writable }) as net.Socket;
  } catch (error) {
    throw new DialError(dialFailure(endpoint, error), { cause: error });
  }
}

/** Connects to an endpoint through its proxy. Returns undefined if it has none. */
async function dialProxy(
  endpoint: Endpoint,
  ms: number,
  env: ProxyEnvironment,
): Promise<net.Socket | undefined> {
  const name = endpointName(endpoint);
  let through = "its proxy";
  let signal: AbortSignal | undefined;
  try {
    const { connectThrough, proxyOf } = await import("./proxy.ts");
    const proxy = await proxyOf(name, env);
    if (!proxy) return undefined;
    through = `the proxy ${proxy.host}`;
    using timeout = cancellableTimeout(ms);
    signal = timeout.signal;
    return await connectThrough(proxy, endpoint, signal) as net.Socket;
  } catch (error) {
    const remedy = `to bypass the proxy, add ${endpoint.host} to NO_PROXY`;
    const reason = signal?.aborted ? `no response within ${formatDuration(ms)}` : messageOf(error);
    const message = `Cannot reach ${name} through ${through}: ${reason}; ${remedy}`;
    throw new DialError(message, { cause: error });
  }
}

/**
 * Returns which credentials of a context are not valid. The runtime reports only an "unsupported
 * protocol".
 */
export function credentialFault({ ca, cert, key }: Identity): string | undefined {
  const isValid = (read: () => unknown): boolean => {
    try {
      read();
      return true;
    } catch {
      return false;
    }
  };
  const fault = (what: string) => `Cannot use this context: its ${what}; merge a new talosconfig`;
  if (ca && !isValid(() => new X509Certificate(ca))) {
    return fault('"ca" field is not a valid certificate');
  }
  if (!cert || !key) return undefined;
  if (!isValid(() => new X509Certificate(cert))) {
    return fault('"crt" field is not a valid certificate');
  }
  if (!isValid(() => createPrivateKey(key))) return fault('"key" field is not a valid private key');
  const belongs = new X509Certificate(cert).checkPrivateKey(createPrivateKey(key));
  // Avoid the word "certificate", which isUntrusted() takes as a sign of a wiped or foreign node.
  return belongs ? undefined : fault('"key" field does not match its "crt" field');
}

/** The port of the Kubernetes API, which users may give as an endpoint by mistake. */
const KUBERNETES_PORT = 6443;

/** The ways in which the runtime reports that it has rejected a server's certificate. */
const WRONG_NAME = /NotValidForName|not valid for|ALTNAME|Hostname\/IP/i;
const WRONG_DATE = /Expired|NotValidYet/i;
const WRONG_ISSUER =
  /UnknownIssuer|BadSignature|SELF_SIGNED|UNABLE_TO|unknown issuer|invalid peer cert/i;

function errorText(error: unknown): string {
  const { code = "" } = (error ?? {}) as { code?: string };
  return `${code} ${messageOf(error)}`;
}

export function dialFailure(endpoint: Endpoint, error: unknown, identity: Identity = {}): string {
  const name = endpointName(endpoint);
  const text = errorText(error);
  if (/ECONNREFUSED|refused/i.test(text)) return `Cannot reach ${name}: connection refused`;
  if (/ENOTFOUND|EAI_|lookup address|name resolution/i.test(text)) {
    return `Cannot reach ${name}: the hostname does not resolve`;
  }
  if (/EHOSTUNREACH|ENETUNREACH|unreachable/i.test(text)) {
    return `Cannot reach ${name}: no route to host`;
  }
  if (/ETIMEDOUT|timed out/i.test(text)) return `Cannot reach ${name}: connection timed out`;
  const refusal = clientRefusal(endpoint, identity, error);
  if (refusal) return refusal;
  if (WRONG_NAME.test(text)) {
    return `Cannot trust ${name}: its certificate is not valid for "${endpoint.host}"`;
  }
  if (WRONG_DATE.test(text)) {
    return `Cannot trust ${name}: its certificate has expired or is not yet valid`;
  }
  if (WRONG_ISSUER.test(text)) {
    const reason = "its certificate is not signed by this context's CA";
    if (endpoint.port === KUBERNETES_PORT) {
      return `Cannot trust ${name}: ${reason}; port ${KUBERNETES_PORT} is the Kubernetes API, ` +
        `and the Talos API is on port ${APID_PORT}`;
    }
    // The runtime reports an expired certificate in the same way.
    const today = new Date().toISOString().slice(0, 10);
    return `Cannot trust ${name}: ${reason}, or is not valid on this computer's current date ` +
      `(${today})`;
  }
  if (/ECONNRESET/.test(text)) {
    return `Cannot reach ${name}: connection reset; if the machine is still booting, ` +
      "try again later";
  }
  if (/WRONG_VERSION_NUMBER/.test(text)) {
    return `Cannot connect to ${name}: the server does not use TLS; ` +
      `the Talos API is on port ${APID_PORT}`;
  }
  return `Cannot connect to ${name}: ${messageOf(error)}`;
}

const RENEWAL = 'follow "Issue a client certificate" in docs/recover.md, ' +
  'or run "talosctl gen talosconfig" if you have a cluster folder';

/** A node requires a client certificate as soon as it has a configuration. */
function noCertificate({ accept }: Identity): string {
  return accept
    ? "the node is not in maintenance mode; omit --insecure"
    : "the node requires a client certificate, and this context has none";
}

/** Describes the TLS alert of a node that refused this client's certificate, if `error` is one. */
export function clientRefusal(
  endpoint: Endpoint,
  identity: Identity,
  error: unknown,
): string | undefined {
  const text = error instanceof Error
    ? `${error.message} ${String(error.cause ?? "")}`
    : String(error);
  const alert =
    /alert:? ?(?:received)?:?\s*(CertificateRequired|BadCertificate|UnknownCA|UnsupportedCertificate|CertificateExpired|CertificateRevoked|CertificateUnknown|DecryptError|AccessDenied)/i
      .exec(text)?.[1];
  if (!alert) return undefined;
  const why: Record<string, string> = {
    CertificateRequired: noCertificate(identity),
    UnknownCA: "the node does not trust the CA that signed this context's certificate",
    CertificateExpired: `this context's client certificate has expired; ${RENEWAL}`,
  };
  return `Cannot authenticate to ${endpointName(endpoint)}: ` +
    `${why[alert] ?? `the node rejected this context's client certificate (${alert})`}`;
}

/** Time for a node to report that it refuses a client, in milliseconds. */
const PROBE_MS = 2_000;

/**
 * Asks `endpoint` why it refuses this client, if it does. In TLS 1.3 the server checks the
 * certificate after the client's handshake. A client that has sent a request by then sees only a
 * broken connection.
 */
export async function refusalOf(
  endpoint: Endpoint,
  identity: Identity,
  env?: ProxyEnvironment,
): Promise<string | undefined> {
  try {
    const socket = await dial(endpoint, identity, PROBE_MS, env);
    return await new Promise((resolve) => {
      const end = (refusal: string | undefined): void => {
        clearTimeout(timer);
        socket.destroy();
        resolve(refusal);
      };
      const timer = setTimeout(() => end(undefined), PROBE_MS);
      socket.on("error", (error) => end(clientRefusal(endpoint, identity, error)));
      socket.on("close", () => end(closedFailure(endpoint, identity)));
      // A server that accepts a client sends its HTTP/2 settings at once.
      socket.on("data", () => end(undefined));
    });
  } catch (error) {
    return error instanceof DialError ? error.message : undefined;
  }
}

function closedFailure(endpoint: Endpoint, identity: Identity): string {
  const reason = certificateFault(identity, new Date()) ??
    "the node closed the connection, probably because it rejected this context's " +
      "client certificate";
  return `Cannot authenticate to ${endpointName(endpoint)}: ${reason}`;
}

/** Returns what is wrong with the client certificate, as far as the client can know. */
function certificateFault(identity: Identity, now: Date): string | undefined {
  const { ca, cert } = identity;
  if (!cert) return noCertificate(identity);
  const certificate = new X509Certificate(cert);
  if (now > new Date(certificate.validTo)) {
    return `this context's client certificate expired at ${certificate.validTo}; ${RENEWAL}`;
  }
  if (now < new Date(certificate.validFrom)) {
    return `this context's client certificate is not valid until ${certificate.validFrom}`;
  }
  if (ca && !certificate.verify(new X509Certificate(ca).publicKey)) {
    return "this context's client certificate is not signed by the cluster's CA";
  }
  return undefined;
}
