/**
 * The packets of VMware's guest RPC on a vsock stream: a length, and fields with a type, an ID and
 * a value. All numbers have 32 bits, big endian.
 */

const TYPE = { number: 1, text: 2 } as const;
const FIELD = { kind: 1, payload: 2 } as const;
const KIND_DATA = 1;

/** Returns the packet with a command, or with a reply. */
export function encodeRpcPacket(payload: string): Uint8Array<ArrayBuffer> {
  const bytes = new TextEncoder().encode(payload);
  // A number has 64 bits, with the lower half first.
  const words = [TYPE.number, FIELD.kind, KIND_DATA, 0, TYPE.text, FIELD.payload, bytes.length];
  const packet = new Uint8Array(4 + 4 * words.length + bytes.length);
  const view = new DataView(packet.buffer);
  [packet.length - 4, ...words].forEach((word, i) => view.setUint32(4 * i, word));
  packet.set(bytes, packet.length - bytes.length);
  return packet;
}

/**
 * Returns the payload of a packet, or undefined while it is incomplete.
 *
 * @throws {SyntaxError} if it has none
 */
export function decodeRpcPacket(packet: Uint8Array): string | undefined {
  const view = new DataView(packet.buffer, packet.byteOffset, packet.length);
  if (packet.length < 4 || packet.length < 4 + view.getUint32(0)) return undefined;
  for (let at = 4; at + 12 <= packet.length;) {
    const isText = view.getUint32(at) === TYPE.text;
    const end = isText ? at + 12 + view.getUint32(at + 8) : at + 16;
    if (isText && view.getUint32(at + 4) === FIELD.payload && end <= packet.length) {
      return new TextDecoder().decode(packet.subarray(at + 12, end)).replace(/\0+$/, "");
    }
    at = end;
  }
  throw new SyntaxError("Cannot read VMware's reply: the payload is missing");
}
