/** Connections to nodes through an HTTP or SOCKS5 proxy, as clients in Go make them. */
import { Buffer } from "node:buffer";
import { lookup } from "node:dns/promises";
import { once } from "node:events";
import { connect, isIP } from "node:net";
import { Duplex } from "node:stream";
import { unlessAborted } from "$lib/clock/mod.ts";
import { hostAndPort } from "$lib/codec/ip.ts";
import { proxyFor } from "$lib/http/proxy.ts";
import { messageOf } from "$lib/text/mod.ts";

/** The variables `HTTPS_PROXY` and `NO_PROXY`, in upper or lower case. */
export type ProxyEnvironment = Readonly<Record<string, string | undefined>>;

/** As in Go, the proxy resolves names with both. */
const SOCKS_PROTOCOLS = ["socks5:", "socks5h:"];

/** Limit for resolving the name of a node, in milliseconds. */
const LOOKUP_MS = 2_000;

/**
 * Returns the proxy for a server, given as `host:port`. A name also bypasses the proxy if
 * `NO_PROXY` has its address. @throws {Error} if the proxy has another protocol
 */
export async function proxyOf(
  server: string,
  env: ProxyEnvironment,
  resolve: (name: string) => Promise<string[]> = addressesOf,
): Promise<URL | undefined> {
  // Clients in Go do not know ALL_PROXY, which often names a proxy for another protocol.
  const https_proxy = env.HTTPS_PROXY || env.https_proxy;
  const url = URL.parse(`https://${server}`);
  if (!https_proxy || !url) return undefined;
  const variables = { https_proxy, no_proxy: env.NO_PROXY || env.no_proxy };
  const proxy = proxyFor(url, variables);
  if (proxy === undefined) return undefined;
  // The proxy may know names that this host does not.
  const addresses = isIP(url.hostname) || url.hostname.startsWith("[")
    ? []
    : await unlessAborted(resolve(url.hostname), AbortSignal.timeout(LOOKUP_MS)).catch(() => []);
  const direct = addresses.some((address) => {
    const resolved = new URL(`https://${hostAndPort(address, url.port || 443)}`);
    return proxyFor(resolved, variables) === undefined;
  });
  if (direct) return undefined;
  const parsed = URL.parse(proxy);
  if (parsed && ["http:", ...SOCKS_PROTOCOLS].includes(parsed.protocol)) return parsed;
  throw new Error("HTTPS_PROXY must be an http:// or socks5:// URL");
}

async function addressesOf(name: string): Promise<string[]> {
  return (await lookup(name, { all: true })).map(({ address }) => address);
}

/** Asks a proxy for a connection to `server`. @throws {Error} if it refuses */
export function connectThrough(proxy: URL, server: Server, signal: AbortSignal): Promise<Duplex> {
  return SOCKS_PROTOCOLS.includes(proxy.protocol)
    ? connectThroughSocks(proxy, server, signal)
    : connectThroughHttp(proxy, hostAndPort(server.host, server.port), signal);
}

interface Server {
  readonly host: string;
  readonly port: number;
}

function hostOf(proxy: URL): string {
  return proxy.hostname.replace(/^\[|\]$/g, "");
}

async function connectThroughSocks(proxy: URL, server: Server, signal: AbortSignal) {
  const { SocksClient } = await import("socks");
  const address = { host: hostOf(proxy), port: Number(proxy.port || 1080) };
  const userId = decodeURIComponent(proxy.username);
  const password = decodeURIComponent(proxy.password);
  // The library takes no signal, so this function owns the socket.
  const socket = connect(address);
  try {
    await once(socket, "connect", { signal });
    const connected = SocksClient.createConnection({
      command: "connect",
      proxy: { ...address, type: 5, userId, password },
      destination: { host: server.host, port: server.port },
      existing_socket: socket,
    });
    await unlessAborted(connected, signal);
    return socket;
  } catch (error) {
    socket.destroy();
    // An error of the library has the password in its fields.
    throw new Error(messageOf(error));
  }
}

async function connectThroughHttp(proxy: URL, server: string, signal: AbortSignal) {
  const port = Number(proxy.port || 80);
  const connection = await Deno.connect({ hostname: hostOf(proxy), port, signal });
  try {
    await unlessAborted(requestTunnel(connection, proxy, server), signal);
    return Duplex.fromWeb({ readable: connection.readable, writable: connection.writable });
  } catch (error) {
    connection.close();
    throw error;
  }
}

/** Maximum size of the headers in a proxy's answer. */
const MAX_HEADER_BYTES = 64 * 1024;

async function requestTunnel(connection: Deno.Conn, proxy: URL, server: string): Promise<void> {
  const login = [proxy.username, proxy.password].map(decodeURIComponent).join(":");
  const lines = [
    `CONNECT ${server} HTTP/1.1`,
    `Host: ${server}`,
    "User-Agent: talosctl",
    ...login === ":" ? [] : [`Proxy-Authorization: Basic ${Buffer.from(login).toString("base64")}`],
  ];
  const request = new TextEncoder().encode(`${lines.join("\r\n")}\r\n\r\n`);
  for (let at = 0; at < request.length;) at += await connection.write(request.subarray(at));
  // The answer ends with its headers, because in TLS the client sends first.
  let answer = "";
  const buffer = new Uint8Array(4096);
  while (!answer.includes("\r\n\r\n")) {
    const size = await connection.read(buffer);
    if (size === null || answer.length > MAX_HEADER_BYTES) {
      throw new Error("the server is not an HTTP proxy");
    }
    answer += new TextDecoder("latin1").decode(buffer.subarray(0, size));
  }
  const [, status = "", reason = ""] = /^HTTP\/1\.\d (\d{3}) ?([^\r]*)/.exec(answer) ?? [];
  if (!/^2/.test(status)) {
    throw new Error(`the proxy responded with ${`${status} ${reason}`.trim()}`);
  }
}
