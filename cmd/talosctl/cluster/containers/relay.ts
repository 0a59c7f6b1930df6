/**
 * Carries connections between two network namespaces. Each has a process with a Unix socket, which
 * connects to the address that a client names. No interface, route or firewall rule joins them.
 */
import { createSocket } from "node:dgram";

export interface Destination {
  readonly hostname: string;
  readonly port: number;
}

/** The size of the request with which each connection begins: JSON, padded with spaces. */
const REQUEST_BYTES = 128;
const BUFFER_BYTES = 64 * 1024;
const DNS_MS = 5_000;

type Request = Destination & { readonly datagram?: true; readonly update?: true };

/**
 * Serves the other namespace on the socket `path`.
 *
 * @param route returns where to connect for a request over TCP, or undefined to refuse it
 * @param onUpdate answers `requestUpdate`
 */
export function serveRelay(
  path: string,
  route = (to: Destination): Destination | undefined => to,
  onUpdate = () => {},
): void {
  acceptAll(Deno.listen({ transport: "unix", path }), async (client) => {
    const header = new Uint8Array(REQUEST_BYTES);
    for (let at = 0; at < header.length;) {
      const count = await client.read(header.subarray(at));
      if (count === null) return;
      at += count;
    }
    const { datagram, update, ...to }: Request = JSON.parse(new TextDecoder().decode(header));
    if (update) {
      onUpdate();
      return await writeAll(client, Uint8Array.of(1));
    }
    if (datagram) return await writeAll(client, await exchange(await readAll(client), to));
    const routed = route(to);
    if (!routed) return;
    using server = await Deno.connect(routed);
    await copyBothWays(client, tuned(server));
  });
}

/**
 * Listens, and passes each connection to the relay at `path`.
 *
 * @param route returns where to connect for the address that the client has called
 */
export function forward(
  listen: Destination,
  path: string,
  route: (called: string) => Destination,
): void {
  acceptAll(listenOn(listen), async (client) => {
    using relay = await open(path, route(client.localAddr.hostname));
    await copyBothWays(tuned(client), relay);
  });
}

/** Like `Deno.listen`, whose error doesn't include the address. */
function listenOn({ hostname, port }: Destination): Deno.TcpListener {
  try {
    return Deno.listen({ hostname, port });
  } catch (error) {
    if (!(error instanceof Deno.errors.AddrInUse)) throw error;
    throw new Error(
      `${hostname}:${port} is in use; try again, or find its process with \`ss -tnap\``,
      { cause: error },
    );
  }
}

/** Asks the process of a relay to read its settings again. Returns whether it has. */
export async function requestUpdate(path: string): Promise<boolean> {
  using relay = await open(path, { hostname: "127.0.0.1", port: 0, update: true });
  return (await readAll(relay)).length > 0;
}

/** Like `forward`, for a protocol over UDP with one response to each request, such as DNS. */
export function forwardDatagrams(listen: Destination, path: string, to: Destination): void {
  const socket = createSocket("udp4");
  socket.on("message", async (query, { address, port }) => {
    try {
      using relay = await open(path, { ...to, datagram: true });
      await writeAll(relay, query);
      await relay.closeWrite();
      const response = await readAll(relay);
      if (response.length > 0) socket.send(response, port, address, () => {});
    } catch {
      // The client repeats its request.
    }
  });
  socket.bind(listen.port, listen.hostname);
}

function exchange(query: Uint8Array, { hostname, port }: Destination): Promise<Uint8Array> {
  const socket = createSocket(hostname.includes(":") ? "udp6" : "udp4");
  const { promise, resolve, reject } = Promise.withResolvers<Uint8Array>();
  const timer = setTimeout(reject, DNS_MS);
  socket.on("message", resolve).on("error", reject).send(query, port, hostname);
  return promise.finally(() => {
    clearTimeout(timer);
    socket.close();
  });
}

async function open(path: string, request: Request): Promise<Deno.Conn> {
  const relay = await Deno.connect({ transport: "unix", path });
  await writeAll(relay, new TextEncoder().encode(JSON.stringify(request).padEnd(REQUEST_BYTES)));
  return relay;
}

/** Closes each connection when `handle` ends. That is all that its client learns about an error. */
async function acceptAll<C extends Deno.Conn>(
  listener: { accept(): Promise<C> },
  handle: (client: C) => Promise<void>,
): Promise<void> {
  while (true) {
    // Fails while the process has too many open files.
    const client = await listener.accept().catch(() => undefined);
    if (client) handle(client).catch(() => {}).finally(() => client[Symbol.dispose]());
    else await new Promise((resolve) => setTimeout(resolve, 100));
  }
}

function tuned(connection: Deno.TcpConn): Deno.TcpConn {
  connection.setNoDelay(true);
  connection.setKeepAlive(true);
  return connection;
}

async function copyBothWays(a: Deno.Conn, b: Deno.Conn): Promise<void> {
  await Promise.all([copy(a, b), copy(b, a)]);
}

async function copy(from: Deno.Conn, to: Deno.Conn): Promise<void> {
  const buffer = new Uint8Array(BUFFER_BYTES);
  for (let count; (count = await from.read(buffer)) !== null;) {
    await writeAll(to, buffer.subarray(0, count));
  }
  await to.closeWrite();
}

async function writeAll(to: Deno.Conn, bytes: Uint8Array): Promise<void> {
  for (let at = 0; at < bytes.length;) at += await to.write(bytes.subarray(at));
}

/** Reads one datagram, which ends where the sender closes its side. */
async function readAll(from: Deno.Conn): Promise<Uint8Array> {
  const buffer = new Uint8Array(BUFFER_BYTES);
  let at = 0;
  for (let count; (count = await from.read(buffer.subarray(at)));) at += count;
  return buffer.subarray(0, at);
}
