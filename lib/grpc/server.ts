/** Servers of HTTP/2 streams on a TCP port or a unix socket, with or without TLS. */
import * as net from "node:net";
import * as tls from "node:tls";
import { removeIfPresent } from "$lib/files/mod.ts";
import { setImmediate } from "node:timers";
import type { Identity } from "./channel.ts";
import { type ConnectionOptions, Connections, INTERNAL_LIMITS } from "./connections.ts";
import { stopReading } from "./tls_input.ts";

/** Where a server listens: TCP, a unix socket with its file mode, or an inherited socket. */
export type Listen =
  | { readonly host: string; readonly port: number }
  | { readonly path: string; readonly mode: number }
  | { readonly fd: number };

export interface ServeOptions extends ConnectionOptions {
  readonly listen: Listen;
  /** TLS 1.3. Without it, connections are neither encrypted nor authenticated. */
  readonly tls?: {
    readonly identity: Identity;
    /**
     * Returns why a client is refused, or undefined. Its certificate is signed by the identity's
     * CA. Without this function, clients need no certificate.
     */
    readonly clientFault?: (socket: tls.TLSSocket) => string | undefined;
    /**
     * Returns whether an accepted client forwards the calls of many others. `INTERNAL_LIMITS` apply
     * to it, because one of those clients could otherwise use up the limits for all.
     */
    readonly forwards?: (socket: tls.TLSSocket) => boolean;
  };
}

export interface GrpcServer {
  /** The TCP port; 0 for a unix socket. */
  readonly port: number;
  /** Returns the number of open connections. */
  connections(): number;
  /** Uses another identity for new connections; open ones stay. */
  renew(identity: Identity): void;
  /** Finishes the open calls within `ms` milliseconds and takes no new ones. */
  drain(ms: number): Promise<void>;
  /** Stops listening and ends every connection. */
  close(): Promise<void>;
}

/** Listens and passes each request to `onStream`. */
export async function serveStreams(options: ServeOptions): Promise<GrpcServer> {
  const clientsAreKnown = !options.tls || options.tls.clientFault !== undefined;
  const connections = new Connections(options, clientsAreKnown);
  const { server, port } = await startServer(options, connections);
  let stopped: Promise<void> | undefined;
  const stop = () => stopped ??= new Promise((resolve) => server.close(() => resolve()));
  return {
    port,
    connections: () => connections.size,
    renew(identity) {
      if (server instanceof tls.Server) server.setSecureContext(secureContext(identity));
    },
    async drain(ms) {
      void stop();
      await connections.drain(ms);
    },
    async close() {
      const over = stop();
      connections.close();
      await over;
    },
  };
}

/** Creates a server and listens. If that fails, closes the server and `connections`. */
async function startServer(
  options: ServeOptions,
  connections: Connections,
): Promise<{ readonly server: net.Server; readonly port: number }> {
  let server: net.Server | undefined;
  try {
    server = options.tls ? secureServer(options.tls, connections) : plainServer(connections);
    return { server, port: await listen(server, options.listen) };
  } catch (error) {
    if (server?.listening) server.close();
    connections.close();
    throw error;
  }
}

function plainServer(connections: Connections): net.Server {
  return net.createServer((socket) => {
    connections.accept(socket);
    connections.serve(socket);
  });
}

function secureServer(
  { identity, clientFault, forwards }: NonNullable<ServeOptions["tls"]>,
  connections: Connections,
): tls.Server {
  const server = tls.createServer({
    ...secureContext(identity),
    requestCert: clientFault !== undefined,
    rejectUnauthorized: clientFault !== undefined,
    ALPNProtocols: ["h2"],
    // Disables the runtime's timer, which keeps a closed connection in memory until it fires.
    handshakeTimeout: -1,
  });
  server.prependListener("connection", (socket: net.Socket) => {
    destroyLater(socket);
    connections.accept(socket);
  });
  server.on("connection", (socket: net.Socket) => connections.beginHandshake(socket));
  server.on("secureConnection", (socket: tls.TLSSocket) => {
    // Clients may omit ALPN, as with Talos 0.9. If they offer only other protocols, the handshake
    // fails.
    const fault = clientFault?.(socket);
    if (fault !== undefined) connections.refuse(socket, fault);
    else connections.serve(socket, forwards?.(socket) ? INTERNAL_LIMITS : connections.limits);
  });
  server.on("tlsClientError", (error: Error, socket: tls.TLSSocket) => {
    connections.refuse(socket, refusal(error, socket));
  });
  return server;
}

/**
 * Lets `socket.destroy()` wait for the next turn of the event loop. Otherwise the runtime often
 * closes the connection of a refused client before it sends the TLS alert, which tells the client
 * the reason.
 */
function destroyLater(socket: net.Socket): void {
  const { destroy } = socket;
  socket.destroy = (error) => {
    // Otherwise the runtime reads megabytes from each such connection in this turn.
    stopReading(socket);
    setImmediate(() => destroy.call(socket, error));
    return socket;
  };
}

function secureContext({ ca, cert, key }: Identity): tls.SecureContextOptions {
  return { ca, cert, key, minVersion: "TLSv1.3" };
}

/**
 * Returns why a handshake failed. The TLS layer reports the same code for every fault of a
 * certificate.
 */
function refusal(error: Error, socket: tls.TLSSocket): string {
  const code: unknown = socket.authorizationError;
  if (!code) return error.message;
  return "client certificate: expired, not valid yet, not signed by this node's CA, or not for " +
    `client authentication (${String(code)})`;
}

/**
 * Returns the wildcard address that covers all interfaces: `::`, or `0.0.0.0` if the kernel has no
 * IPv6.
 */
export function allInterfaces(): "::" | "0.0.0.0" {
  try {
    Deno.listen({ hostname: "::", port: 0 }).close();
    return "::";
  } catch {
    return "0.0.0.0";
  }
}

async function listen(server: net.Server, where: Listen): Promise<number> {
  if ("path" in where) await removeIfPresent(where.path);
  await new Promise<void>((resolve, reject) => {
    server.once("error", reject);
    const listening = (): void => {
      server.off("error", reject);
      resolve();
    };
    if ("path" in where) server.listen(where.path, listening);
    else if ("fd" in where) server.listen({ fd: where.fd }, listening);
    else server.listen(where.port, where.host, listening);
  });
  if ("path" in where) {
    await Deno.chmod(where.path, where.mode);
    return 0;
  }
  return (server.address() as net.AddressInfo).port;
}
