/** The tables of sockets in /proc/net, such as `tcp` and `udp6`. */
import { formatIp } from "$lib/codec/mod.ts";

/** One row of a table. The field names are those of the API. */
export interface SocketRow {
  readonly localip: string;
  readonly localport: number;
  readonly remoteip: string;
  readonly remoteport: number;
  /** A state of TCP as the kernel numbers it. 7 for an unconnected socket of other protocols. */
  readonly state: number;
  readonly txqueue: bigint;
  readonly rxqueue: bigint;
  readonly tr: number;
  readonly timerwhen: bigint;
  readonly retrnsmt: bigint;
  readonly uid: number;
  readonly timeout: bigint;
  readonly inode: bigint;
}

const ROW =
  /^ *\d+: (\w+):(\w+) (\w+):(\w+) (\w+) (\w+):(\w+) (\w+):(\w+) (\w+) +(\d+) +(\d+) (\d+) /gm;

/** Yields the rows of a table. Skips the header and an incomplete last line. */
export function* parseSockets(text: string): Generator<SocketRow> {
  for (const match of text.matchAll(ROW)) {
    const hex = (index: number) => BigInt(`0x${match[index]}`);
    yield {
      localip: addressOf(match[1]!),
      localport: Number(hex(2)),
      remoteip: addressOf(match[3]!),
      remoteport: Number(hex(4)),
      state: Number(hex(5)),
      txqueue: hex(6),
      rxqueue: hex(7),
      tr: Number(hex(8)),
      timerwhen: hex(9),
      retrnsmt: hex(10),
      uid: Number(match[11]),
      timeout: BigInt(match[12]!),
      inode: BigInt(match[13]!),
    };
  }
}

/**
 * Decodes an IP address. The kernel prints each 32-bit word of an address as a little-endian
 * number.
 */
function addressOf(hex: string): string {
  return formatIp(Uint8Array.fromHex(hex).map((_, index, bytes) => bytes[index ^ 3]!));
}
