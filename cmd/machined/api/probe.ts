/** Answers `talosctl probe`: tests each layer of the way to a host, until one fails. */
import { Code, ConnectError } from "@connectrpc/connect";
import { lookup } from "node:dns/promises";
import { once } from "node:events";
import { connect, isIP } from "node:net";
import { Echo } from "$ffi/icmp.ts";
import { SyscallError } from "$ffi/libc.ts";
import { type AccessRole, roleFault } from "$lib/access/mod.ts";
import { unlessAborted } from "$lib/clock/mod.ts";
import { reasonOf, type UnreachableCause, UnreachableError } from "$lib/http/mod.ts";
import { proxyFor } from "$lib/http/proxy.ts";
import { hideSecrets } from "$lib/text/mod.ts";
import { ping } from "../probes/packets.ts";
import { type Environment, outsideClient } from "../settings/environment.ts";

/** The result of one test. The test has failed if there is a remedy. */
export interface LayerResult {
  readonly name: "proxy" | "name" | "route" | "ping" | "mtu" | "tcp" | "tls" | "http";
  readonly detail: string;
  readonly remedy?: string;
}

export interface ProbeTarget {
  readonly host: string;
  readonly port?: number;
  readonly url?: URL;
}

const LIMIT_MS = { name: 10_000, tcp: 5_000, http: 10_000, ping: 1_000, largePing: 250 } as const;
/** The sizes of packets to try. The largest is above the usual jumbo frames. */
const PACKET_BYTES = { least: 68, most: 9_216 } as const;
/** Several pings are sent, so that one lost packet does not look like a size limit. */
const PINGS = 2;

/** @throws {ConnectError} unless `text` is HOST, HOST:PORT, or a URL of HTTP without a login */
export function parseTarget(text: string): ProbeTarget {
  if (isIP(text)) return { host: text };
  const isUrl = text.includes("://");
  // This scheme has no default port, which the parser would drop.
  const url = URL.parse(isUrl ? text : `tcp://${text}`);
  const isValid = url && url.hostname !== "" && url.port !== "0" &&
    url.username + url.password === "" &&
    (isUrl ? /^https?:$/.test(url.protocol) : url.pathname + url.search + url.hash === "");
  if (!isValid) {
    throw new ConnectError(
      `Cannot probe "${hideSecrets(text)}": expected HOST, HOST:PORT, or an http or https URL ` +
        "without credentials",
      Code.InvalidArgument,
    );
  }
  if (isUrl) return { ...serverOf(url), url };
  return url.port === "" ? { host: url.hostname.replace(/^\[|\]$/g, "") } : serverOf(url);
}

/**
 * Only an administrator may make the node send a request. Servers trust the address of a node: they
 * send its user data, or serve its configuration only once. A list of such servers would miss some.
 * @throws {ConnectError} unless a client with these roles may probe `target`
 */
export function refuseProbe({ url }: ProbeTarget, roles: readonly AccessRole[]): void {
  const denied = url && roleFault("Probing a URL", ["os:admin"], roles);
  if (denied) throw new ConnectError(`${denied}; probe HOST:PORT instead`, Code.PermissionDenied);
}

function serverOf({ hostname, port, protocol }: URL): ProbeTarget {
  return {
    host: hostname.replace(/^\[|\]$/g, ""),
    port: Number(port || (protocol === "https:" ? 443 : 80)),
  };
}

/** Runs the steps until one fails. It sends at most 31 pings, and never reads a body. */
export async function probe(
  target: ProbeTarget,
  env: Environment,
  signal: AbortSignal,
): Promise<LayerResult[]> {
  const done: LayerResult[] = [];
  for await (const step of steps(target, env, signal)) {
    signal.throwIfAborted();
    done.push(step);
    if (step.remedy) break;
  }
  return done;
}

async function* steps(
  target: ProbeTarget,
  env: Environment,
  signal: AbortSignal,
): AsyncGenerator<LayerResult> {
  const { url } = target;
  const within = (ms: number) => AbortSignal.any([signal, AbortSignal.timeout(ms)]);
  const proxy = url && proxyFor(url, env);
  const { host, port } = proxy ? serverOf(new URL(proxy)) : target;
  if (proxy) yield { name: "proxy", detail: `the node connects through ${host}, port ${port}` };
  let address = host;
  if (!isIP(host)) {
    try {
      ({ address } = await unlessAborted(lookup(host), within(LIMIT_MS.name)));
    } catch (error) {
      const detail = `${host} does not resolve: ${codeOf(error)}`;
      return yield {
        name: "name",
        detail,
        remedy: "check the name and machine.network.nameservers",
      };
    }
    yield { name: "name", detail: `${host} resolves to ${address}` };
  }
  yield routeStep(address);
  yield* pingSteps(address, target, signal);
  if (port !== undefined) yield await tcpStep(address, port, within(LIMIT_MS.tcp));
  if (url) yield* httpSteps(url, env, within(LIMIT_MS.http));
}

function codeOf(error: unknown): string {
  const { code } = error as { readonly code?: unknown };
  return typeof code === "string" ? code : reasonOf(error);
}

function routeStep(address: string): LayerResult {
  try {
    // Sending selects a route. The MTU of every link admits this size.
    new Echo(address, PACKET_BYTES.least)[Symbol.dispose]();
    return { name: "route", detail: `the node has a route to ${address}` };
  } catch (error) {
    const remedy = "check the addresses and routes in machine.network.interfaces";
    return { name: "route", detail: `cannot send to ${address}: ${codeOf(error)}`, remedy };
  }
}

/** Repeats a ping while it is lost. One that cannot be sent counts as lost. */
async function pingRepeatedly(
  address: string,
  bytes: number,
  limitMs: number,
  signal: AbortSignal,
) {
  for (let count = 0; count < PINGS; count++) {
    try {
      // The result has the time of the answer, so the pauses must stay short.
      const result = await ping({ signal, limitMs, pollMs: 5 }, address, bytes);
      if (result !== "lost") return result;
    } catch (error) {
      if (!(error instanceof SyscallError)) throw error;
    }
  }
  return "lost";
}

async function* pingSteps(
  address: string,
  { port, url }: ProbeTarget,
  signal: AbortSignal,
): AsyncGenerator<LayerResult> {
  const startMs = performance.now();
  let passing: number = PACKET_BYTES.least;
  if (await pingRepeatedly(address, passing, LIMIT_MS.ping, signal) !== "answered") {
    const remedy = "the host is down or pings are blocked; add a port to test TCP";
    return yield port === undefined
      ? { name: "ping", detail: "no response", remedy }
      : { name: "ping", detail: "no response, so the MTU was not tested" };
  }
  const answerMs = Math.ceil(performance.now() - startMs);
  yield { name: "ping", detail: `responded in ${answerMs} ms` };
  const limitMs = Math.min(LIMIT_MS.largePing + 2 * answerMs, LIMIT_MS.ping);
  let failing = { bytes: PACKET_BYTES.most + 1, isLost: false };
  while (failing.bytes - passing > 1) {
    const bytes = Math.floor((passing + failing.bytes) / 2);
    const result = await pingRepeatedly(address, bytes, limitMs, signal);
    if (result === "answered") passing = bytes;
    else failing = { bytes, isLost: result === "lost" };
  }
  const detail = `packets of ${passing} bytes get through`;
  if (!failing.isLost) return yield { name: "mtu", detail };
  yield {
    name: "mtu",
    detail: `${detail}, but larger ones are silently dropped`,
    // Many web servers drop large pings, and the request shows whether that matters.
    ...url ? {} : {
      remedy: "set the same MTU on all links along the path; ignore this if the host just blocks " +
        "large pings",
    },
  };
}

async function tcpStep(address: string, port: number, signal: AbortSignal): Promise<LayerResult> {
  const socket = connect({ host: address, port }).on("error", () => {});
  const step = (detail: string, remedy: string): LayerResult => ({ name: "tcp", detail, remedy });
  try {
    await once(socket, "connect", { signal });
    return { name: "tcp", detail: `port ${port} is open` };
  } catch (error) {
    if (signal.aborted) {
      return step(
        `port ${port} does not respond`,
        "a firewall is dropping the packets, or the host is down",
      );
    }
    return codeOf(error) === "ECONNREFUSED"
      ? step(
        `port ${port} is closed`,
        "nothing is listening on that port, or a firewall is rejecting the connection",
      )
      : step(
        `port ${port} cannot be reached: ${codeOf(error)}`,
        "check that the host is up, and check the routers along the path",
      );
  } finally {
    socket.destroy();
  }
}

const TLS_REMEDIES: Partial<Record<UnreachableCause, string>> = {
  untrusted: "the node does not trust this CA by default; for a registry, add the CA in " +
    "machine.registries (Kubernetes uses its own CA)",
  wrongName: "use a name that the certificate covers, or add this name to the certificate",
  outsideValidity: "renew the certificate, or correct the node's clock",
};

async function* httpSteps(
  url: URL,
  env: Environment,
  signal: AbortSignal,
): AsyncGenerator<LayerResult> {
  let status: number;
  try {
    using client = await outsideClient(url.href, env);
    const response = await fetch(url, { client, signal, redirect: "manual" });
    status = response.status;
    await response.body?.cancel();
  } catch (error) {
    // The runtime names the URL, whose query can be a secret.
    const detail = hideSecrets(reasonOf(error).replaceAll(url.href, url.origin));
    const remedy = TLS_REMEDIES[new UnreachableError(detail).kind];
    return yield remedy
      ? {
        name: "tls",
        detail: detail.replace(/^.*invalid peer certificate: /, "invalid certificate: "),
        remedy,
      }
      : {
        name: "http",
        detail,
        remedy: "check the URL's scheme and port, and check the server",
      };
  }
  if (url.protocol === "https:") yield { name: "tls", detail: "the certificate is valid" };
  yield {
    name: "http",
    detail: `status ${status}`,
    ...status >= 500 ? { remedy: "check the server" } : {},
  };
}
