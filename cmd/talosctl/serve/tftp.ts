/** A read-only TFTP server (RFC 1350) with the options `blksize` and `tsize` (RFC 2347 to 2349). */
import { Buffer } from "node:buffer";
import type { RemoteInfo } from "node:dgram";
import { Peers } from "./peers.ts";
import { bind, send } from "./udp.ts";

const OP = { READ: 1, WRITE: 2, DATA: 3, ACK: 4, ERROR: 5, OPTIONS: 6 };
const ERROR = { NOT_FOUND: 1, ACCESS: 2 };
/**
 * The largest block, in bytes. Firmware cannot join IP fragments, so a block must fit into one
 * packet even on a link with a tunnel.
 */
const MAX_BLOCK = 1400;
const RESEND_MS = 1_000;
const SENDS = 8;

type Files = ReadonlyMap<string, Uint8Array>;

function packet(op: number, number: number, data: Uint8Array | string): Buffer {
  return Buffer.concat([Uint8Array.of(0, op, number >> 8, number), Buffer.from(data)]);
}

/**
 * Yields the packets that answer a request. The caller sends each after the previous one was
 * acknowledged.
 */
function* packets(request: Buffer, files: Files): Generator<Buffer, void> {
  const [name = "", mode, ...words] = request.toString("latin1", 2).toLowerCase().split("\0");
  let file = files.get(name.replace(/^\//, ""));
  if (request[1] === OP.WRITE) return yield packet(OP.ERROR, ERROR.ACCESS, "read-only server\0");
  if (!file) return yield packet(OP.ERROR, ERROR.NOT_FOUND, "file not found\0");
  if (mode === "netascii") {
    const text = Buffer.from(file).toString("latin1");
    file = Buffer.from(text.replaceAll("\r", "\r\0").replaceAll("\n", "\r\n"), "latin1");
  }
  const wanted = parseInt(words.find((_, at) => words[at - 1] === "blksize") ?? "");
  const size = wanted >= 8 ? Math.min(wanted, MAX_BLOCK) : 512;
  const options = (wanted >= 8 ? `blksize\0${size}\0` : "") +
    (words.includes("tsize") ? `tsize\0${file.length}\0` : "");
  if (options) yield Buffer.from([0, OP.OPTIONS, ...Buffer.from(options)]);
  for (let at = 0; at <= file.length; at += size) {
    yield packet(OP.DATA, at / size + 1, file.subarray(at, at + size));
  }
}

export async function serveTftp(
  address: string,
  files: Files,
  port = 69,
): Promise<AsyncDisposable> {
  const all = new AsyncDisposableStack();
  const peers = all.use(new Peers());
  async function transfer(request: Buffer, peer: RemoteInfo) {
    if (request[0] !== 0 || ![OP.READ, OP.WRITE].includes(request[1]!)) return;
    await using socket = await bind(address, 0);
    let block = 0;
    let isOver = false;
    let wake = (_isAcknowledged: boolean) => {};
    const end = () => wake(isOver = true);
    using place = peers.add(peer.address, end);
    socket.on("message", (bytes, from) => {
      if (from.address !== peer.address || from.port !== peer.port || bytes.length < 4) return;
      // An error ends the transfer. UEFI ends its first request so, because it wanted only the
      // size.
      if (bytes[1] === OP.ERROR) end();
      if (bytes[1] === OP.ACK && bytes.readUInt16BE(2) === block) wake(true);
    });
    for (const bytes of packets(request, files)) {
      place.touch();
      block = bytes[1] === OP.DATA ? bytes.readUInt16BE(2) : 0;
      let isAcknowledged = false;
      for (let sends = 0; !isAcknowledged; sends++) {
        if (isOver || sends === SENDS) return;
        const woken = new Promise<boolean>((resolve) => wake = resolve);
        await send(socket, bytes, peer.port, peer.address);
        if (bytes[1] === OP.ERROR) return;
        const timer = setTimeout(() => wake(false), RESEND_MS);
        isAcknowledged = await woken;
        clearTimeout(timer);
      }
    }
  }
  // Errors are ignored, because the client repeats a request that fails.
  all.use(await bind(address, port)).on("message", (...got) => transfer(...got).catch(() => {}));
  return all;
}
