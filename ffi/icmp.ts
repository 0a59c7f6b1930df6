/**
 * Echo requests of ICMP (RFC 792) and ICMPv6 (RFC 4443), as `ping` sends them.
 *
 * @module
 */
import type { Fd } from "./fd.ts";
import { openSocket, receiveFrom, sendTo, setSocketOption, SOCKET } from "./socket.ts";
import { internetAddress, SOCKADDR_IN6 } from "./udp.ts";

/** `discover` is the level and the number of IP_MTU_DISCOVER or IPV6_MTU_DISCOVER; see ip(7). */
const ICMP4 = {
  family: SOCKET.AF_INET,
  protocol: 1,
  request: 8,
  reply: 0,
  ipBytes: 20,
  discover: [0, 10],
} as const;
const ICMP6 = {
  family: SOCKET.AF_INET6,
  protocol: 58,
  request: 128,
  reply: 129,
  ipBytes: 40,
  discover: [41, 23],
} as const;
/** IP_PMTUDISC_DO: never fragment. */
const DO_NOT_FRAGMENT = 2;

/** Type, code and checksum. The identifier, the sequence number and the data follow. */
const HEADER_BYTES = 4;
const TOKEN_BYTES = 12;
/** The largest IP packet. */
const RECEIVE_BYTES = 65_536;

/** One echo request. It needs CAP_NET_RAW. */
export class Echo implements Disposable {
  readonly #fd: Fd;
  readonly #buffer = new Uint8Array(RECEIVE_BYTES);
  readonly #kind: typeof ICMP4 | typeof ICMP6;
  /** Identifies the reply to this request, because a raw socket gets all replies to the machine. */
  readonly #token = crypto.getRandomValues(new Uint8Array(TOKEN_BYTES));

  /**
   * Sends the request.
   *
   * @param packetBytes the size of the IP packet, at least 56. It is then not fragmented
   * @throws {SyscallError} ENETUNREACH, EPERM, or EMSGSIZE above the known MTU of the path
   */
  constructor(address: string, packetBytes?: number) {
    const kind = this.#kind = address.includes(":") ? ICMP6 : ICMP4;
    const to = internetAddress({ hostname: address, port: 0 });
    const request = new Uint8Array(
      packetBytes ? packetBytes - kind.ipBytes : HEADER_BYTES + TOKEN_BYTES,
    );
    request.set([kind.request, 0, 0, 0, ...this.#token]);
    // The kernel computes the checksum of ICMPv6.
    if (kind === ICMP4) new DataView(request.buffer).setUint16(2, checksum(request));
    this.#fd = openSocket(kind.family, SOCKET.SOCK_RAW, kind.protocol, `icmp ${address}`);
    try {
      if (packetBytes) {
        setSocketOption(this.#fd, kind.discover[0], kind.discover[1], DO_NOT_FRAGMENT);
      }
      sendTo(this.#fd, request, to);
    } catch (error) {
      this.#fd.close();
      throw error;
    }
  }

  /** Returns whether the reply has arrived since the last call. */
  isAnswered(): boolean {
    // Limited, because other hosts can send packets faster than they are read.
    for (let count = 0; count < 100; count++) {
      const received = receiveFrom(this.#fd, this.#buffer, SOCKADDR_IN6.size);
      if (!received) return false;
      const start = this.#kind === ICMP4 ? (received.bytes[0]! & 0xf) * 4 : 0;
      const isOurs = this.#token.every((byte, i) =>
        received.bytes[start + HEADER_BYTES + i] === byte
      );
      if (isOurs && received.bytes[start] === this.#kind.reply) return true;
    }
    return false;
  }

  [Symbol.dispose](): void {
    this.#fd.close();
  }
}

/** The Internet checksum (RFC 1071). */
function checksum(bytes: Uint8Array): number {
  const sum = bytes.reduce((total, byte, i) => total + (i % 2 === 0 ? byte << 8 : byte), 0);
  return 0xffff - (sum % 0xffff || 0xffff);
}
