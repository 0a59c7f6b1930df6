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

/** Where the fields of an echo message begin. The type and the code come first. */
const OFFSET = { checksum: 2, identifier: 4, sequence: 6, data: 8 } as const;
const TOKEN_BYTES = 8;
/** The largest IP packet. */
const RECEIVE_BYTES = 65_536;
/** Limits one read of the replies, because other hosts can send faster than we read. */
const MAX_READS = 200;

/** Echo requests to one address. They need CAP_NET_RAW. */
export class Echo implements Disposable {
  readonly #fd: Fd;
  readonly #buffer = new Uint8Array(RECEIVE_BYTES);
  readonly #kind: typeof ICMP4 | typeof ICMP6;
  readonly #to: ReturnType<typeof internetAddress>;
  readonly #request: Uint8Array<ArrayBuffer>;
  /** Identifies the replies to these requests, because a raw socket gets those of the machine. */
  readonly #token = crypto.getRandomValues(new Uint8Array(TOKEN_BYTES));
  #sent = 0;

  /**
   * Sends the first request.
   *
   * @param packetBytes the size of the IP packet, at least 56. It is then not fragmented
   * @throws {SyscallError} ENETUNREACH, EPERM, or EMSGSIZE above the known MTU of the path
   */
  constructor(address: string, packetBytes?: number) {
    const kind = this.#kind = address.includes(":") ? ICMP6 : ICMP4;
    this.#to = internetAddress({ hostname: address, port: 0 });
    this.#request = new Uint8Array(
      packetBytes ? packetBytes - kind.ipBytes : OFFSET.data + TOKEN_BYTES,
    );
    this.#request[0] = kind.request;
    // With one identifier, a firewall sees all requests as one connection.
    this.#request.set(crypto.getRandomValues(new Uint8Array(2)), OFFSET.identifier);
    this.#request.set(this.#token, OFFSET.data);
    this.#fd = openSocket(kind.family, SOCKET.SOCK_RAW, kind.protocol, `icmp ${address}`);
    try {
      if (packetBytes) {
        setSocketOption(this.#fd, kind.discover[0], kind.discover[1], DO_NOT_FRAGMENT);
      }
      this.send();
    } catch (error) {
      this.#fd.close();
      throw error;
    }
  }

  /**
   * Sends another request, and returns its sequence number. The first one had 0.
   *
   * @throws {SyscallError} like the constructor
   */
  send(): number {
    const sequence = this.#sent++;
    const fields = new DataView(this.#request.buffer);
    fields.setUint16(OFFSET.sequence, sequence);
    fields.setUint16(OFFSET.checksum, 0);
    // The kernel computes the checksum of ICMPv6.
    if (this.#kind === ICMP4) fields.setUint16(OFFSET.checksum, checksum(this.#request));
    sendTo(this.#fd, this.#request, this.#to);
    return sequence;
  }

  /** Returns the sequence numbers of the replies that have arrived since the last read. */
  readReplies(): number[] {
    const sequences: number[] = [];
    for (let count = 0; count < MAX_READS; count++) {
      const received = receiveFrom(this.#fd, this.#buffer, SOCKADDR_IN6.size);
      if (!received) break;
      // Only with IPv4 does the socket return the IP header, too.
      const start = this.#kind === ICMP4 ? (received.bytes[0]! & 0xf) * 4 : 0;
      const message = received.bytes.subarray(start);
      const isOurs = this.#token.every((byte, i) => message[OFFSET.data + i] === byte);
      if (!isOurs || message[0] !== this.#kind.reply) continue;
      sequences.push(new DataView(message.buffer, message.byteOffset).getUint16(OFFSET.sequence));
    }
    return sequences;
  }

  /** Returns whether a reply has arrived since the last read. */
  isAnswered(): boolean {
    return this.readReplies().length > 0;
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
