/**
 * Limits the input of a server's TLS connection. The runtime keeps all input that it cannot decrypt
 * yet, and continues to read while the socket is paused. It has no public way to prevent this, so
 * this module uses its internals, and tests cover each use.
 */
import type * as net from "node:net";
import * as tls from "node:tls";

/** The runtime's TLS layer of one connection. */
interface TlsLayer {
  /** The runtime calls it with each chunk from the network. */
  receive(encrypted: Uint8Array): void;
  /** Returns the number of bytes that were decrypted so far. */
  getBytesRead(): number;
}

/** The runtime's TCP connection. A symbol refers to the socket that owns it. */
interface TcpHandle {
  readonly [owner: symbol]: unknown;
  readStart(): void;
  readStop(): void;
}

/** Returns the runtime's object below a socket, unless that is closed. */
function handleOf<Handle = TcpHandle>(socket: net.Socket): Handle | undefined {
  return (socket as { _handle?: Handle | null })._handle ?? undefined;
}

/** Stops reading from the network, even if a TLS socket uses `tcp`. */
export function stopReading(tcp: net.Socket): void {
  handleOf(tcp)?.readStop();
}

/** Returns the TLS socket that a server has put on `tcp`, unless the connection is closed. */
function tlsSocketOn(tcp: net.Socket): tls.TLSSocket | undefined {
  const handle = handleOf(tcp);
  return Object.getOwnPropertySymbols(handle ?? {}).map((key) => handle?.[key])
    .find((value) => value instanceof tls.TLSSocket);
}

/** Bytes that a client may send to finish its handshake. Ours send 1 to 5 KiB. */
const HANDSHAKE_BYTES = 16 * 1024;
/** More than the largest TLS record, so that this much input must contain data. */
const RECORD_BYTES = 17 * 1024;

/** The connection whose input is limited. */
export interface TlsInputOwner {
  stage(): "handshake" | "anonymous" | "authenticated" | "closed";
  /** Called after each part of the input was processed. */
  onInput(bytes: number): void;
  drop(reason: string): void;
}

/**
 * Drops a connection whose input stays in the TLS layer, during the handshake or after it. Reads
 * nothing while its TLS socket is paused. Returns false if the connection is closed already.
 */
export function limitTlsInput(tcp: net.Socket, owner: TlsInputOwner): boolean {
  const socket = tlsSocketOn(tcp);
  const layer = socket && handleOf<TlsLayer>(socket);
  if (!layer) return false;
  socket.on("pause", () => stopReading(tcp));
  socket.on("resume", () => {
    if (owner.stage() !== "closed" && !socket.isPaused()) handleOf(tcp)?.readStart();
  });
  const receive = layer.receive.bind(layer);
  let unchecked = 0;
  let decrypted = 0;
  const pass = (part: Uint8Array): void => {
    const wasHandshake = owner.stage() === "handshake";
    receive(part);
    owner.onInput(part.length);
    unchecked += part.length;
    if (owner.stage() === "handshake") {
      if (unchecked >= HANDSHAKE_BYTES) owner.drop("the TLS handshake is too large");
    } else if (wasHandshake) unchecked = 0;
    else if (unchecked > RECORD_BYTES) {
      const before = decrypted;
      decrypted = layer.getBytesRead();
      unchecked = 0;
      if (decrypted === before) owner.drop("the client is sending empty TLS records");
    }
  };
  layer.receive = (chunk) => {
    if (owner.stage() === "authenticated") return pass(chunk);
    // The buffer of the TLS layer keeps the size of the largest part.
    for (let at = 0; at < chunk.length && owner.stage() !== "closed"; at += HANDSHAKE_BYTES / 2) {
      pass(chunk.subarray(at, at + HANDSHAKE_BYTES / 2));
    }
  };
  return true;
}
