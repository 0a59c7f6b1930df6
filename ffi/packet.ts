/**
 * Packet sockets. DHCP uses them to send and receive IP and ARP packets before an interface has an
 * address.
 *
 * @module
 */
import { filterProgram, type Instruction } from "./bpf.ts";
import type { Fd } from "./fd.ts";
import { keepAlive } from "./libc.ts";
import type { FdPoller } from "./poller.ts";
import { bindSocket, openSocket, receiveFrom, sendTo, setSocketOption, SOCKET } from "./socket.ts";

/** Byte offsets in struct sockaddr_ll. */
export const SOCKADDR_LL = {
  size: 20,
  family: 0,
  protocol: 2,
  ifindex: 4,
  packetType: 10,
  addressLength: 11,
  address: 12,
  PACKET_OUTGOING: 4,
} as const;

/** Ethernet protocol numbers. */
const ETH_P = { IP: 0x0800, ARP: 0x0806 } as const;
const RECEIVE_BYTES = 65536;
const BROADCAST = new Uint8Array(6).fill(0xff);

export interface PacketOptions {
  /** Default: IP. Packets start with the header of this protocol. */
  protocol?: keyof typeof ETH_P;
  /** A filter that runs in the kernel, such as udpPortFilter(). */
  filter?: readonly Instruction[];
}

/** A packet and the hardware address of its sender. */
export interface LinkPacket {
  bytes: Uint8Array<ArrayBuffer>;
  from: Uint8Array<ArrayBuffer>;
}

/** A socket for packets of one protocol on one interface. Needs CAP_NET_RAW. */
export class PacketSocket implements Disposable {
  readonly fd: Fd;
  readonly #ifindex: number;
  readonly #protocol: number;
  readonly #buffer = new Uint8Array(RECEIVE_BYTES);

  constructor(ifindex: number, { protocol = "IP", filter }: PacketOptions = {}) {
    this.#ifindex = ifindex;
    this.#protocol = ETH_P[protocol];
    const subject = `packets of interface ${ifindex}`;
    // With protocol 0, no packet arrives before the filter is set.
    this.fd = openSocket(SOCKET.AF_PACKET, SOCKET.SOCK_DGRAM, 0, subject);
    try {
      if (filter) attachFilter(this.fd, filter);
      bindSocket(this.fd, linkAddress(ifindex, this.#protocol));
    } catch (error) {
      this.fd.close();
      throw error;
    }
  }

  /** Sends a packet to the hardware address `to`. Default: broadcast. */
  send(bytes: Uint8Array<ArrayBuffer>, to: Uint8Array = BROADCAST): void {
    if (!sendTo(this.fd, bytes, linkAddress(this.#ifindex, this.#protocol, to))) {
      throw new RangeError(`Cannot send to ${this.fd.subject}: the send buffer is full`);
    }
  }

  /**
   * Returns the next packet from another host, or undefined when there is none. The UDP checksum
   * may be incomplete if the sender runs on this machine, for example behind a bridge.
   */
  tryReceive(): LinkPacket | undefined {
    for (;;) {
      const received = receiveFrom(this.fd, this.#buffer, SOCKADDR_LL.size);
      if (received === undefined) return undefined;
      const { bytes, address } = received;
      if (address.getUint8(SOCKADDR_LL.packetType) === SOCKADDR_LL.PACKET_OUTGOING) continue;
      const length = address.getUint8(SOCKADDR_LL.addressLength);
      const start = SOCKADDR_LL.address;
      return { bytes, from: new Uint8Array(address.buffer.slice(start, start + length)) };
    }
  }

  /** Waits for the next packet. @throws the reason of `signal` when it is aborted. */
  receive(poller: FdPoller, signal?: AbortSignal): Promise<LinkPacket> {
    return poller.whenReadable(this.fd, () => this.tryReceive(), signal);
  }

  close(): void {
    this.fd.close();
  }

  [Symbol.dispose](): void {
    this.close();
  }
}

/** Constants of linux/if_ether.h, linux/if_packet.h and linux/sockios.h. */
const CAPTURE = {
  ETH_P_ALL: 3,
  SOL_PACKET: 263,
  ADD_MEMBERSHIP: 1,
  MR_PROMISC: 1,
  IGNORE_OUTGOING: 23,
  SIOCGSTAMP: 0x8906,
} as const;
/** The largest packet of a capture, as in tcpdump. */
export const CAPTURE_BYTES = 262_144;

export interface CaptureOptions {
  /** Also receives packets for other hosts, until the socket is closed. */
  readonly promiscuous: boolean;
  /**
   * Whether to skip outgoing packets. A loopback interface would otherwise show each packet twice.
   */
  readonly ignoreOutgoing: boolean;
  /** An empty filter passes all packets. */
  readonly filter: readonly Instruction[];
}

/** A packet with its link header, and the time at which the kernel has received it. */
export interface CapturedPacket {
  readonly bytes: Uint8Array<ArrayBuffer>;
  readonly seconds: number;
  readonly microseconds: number;
}

/** Receives the packets of all protocols on one interface. Needs CAP_NET_RAW. */
export class CaptureSocket implements Disposable {
  readonly fd: Fd;
  readonly #buffer = new Uint8Array(CAPTURE_BYTES);

  /** @throws {SyscallError} EINVAL for an invalid filter, ENODEV */
  constructor(ifindex: number, { promiscuous, ignoreOutgoing, filter }: CaptureOptions) {
    this.fd = openSocket(SOCKET.AF_PACKET, SOCKET.SOCK_RAW, 0, `packets of interface ${ifindex}`);
    try {
      if (filter.length > 0) attachFilter(this.fd, filter);
      if (ignoreOutgoing) setSocketOption(this.fd, CAPTURE.SOL_PACKET, CAPTURE.IGNORE_OUTGOING, 1);
      // struct packet_mreq
      const request = new Uint8Array(Int32Array.of(ifindex, CAPTURE.MR_PROMISC, 0, 0).buffer);
      if (promiscuous) {
        setSocketOption(this.fd, CAPTURE.SOL_PACKET, CAPTURE.ADD_MEMBERSHIP, request);
      }
      bindSocket(this.fd, linkAddress(ifindex, CAPTURE.ETH_P_ALL));
    } catch (error) {
      this.fd.close();
      throw error;
    }
  }

  /** Returns the next packet. Undefined when there is none, or when it was too large. */
  tryReceive(): CapturedPacket | undefined {
    try {
      const bytes = receiveFrom(this.fd, this.#buffer, SOCKADDR_LL.size)?.bytes;
      if (!bytes) return undefined;
      const time = new BigInt64Array(2);
      this.fd.ioctl("SIOCGSTAMP", CAPTURE.SIOCGSTAMP, time);
      return { bytes, seconds: Number(time[0]), microseconds: Number(time[1]) };
    } catch (error) {
      if (error instanceof RangeError) return undefined;
      throw error;
    }
  }

  [Symbol.dispose](): void {
    this.fd.close();
  }
}

function attachFilter(fd: Fd, filter: readonly Instruction[]): void {
  const program = filterProgram(filter);
  setSocketOption(fd, SOCKET.SOL_SOCKET, SOCKET.SO_ATTACH_FILTER, program.bytes);
  keepAlive(program.filter);
}

function linkAddress(ifindex: number, protocol: number, to?: Uint8Array): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(SOCKADDR_LL.size);
  const view = new DataView(bytes.buffer);
  view.setUint16(SOCKADDR_LL.family, SOCKET.AF_PACKET, true);
  view.setUint16(SOCKADDR_LL.protocol, protocol, false);
  view.setInt32(SOCKADDR_LL.ifindex, ifindex, true);
  if (to) {
    if (to.length > 8) {
      throw new RangeError(`Cannot send packet: the MAC address has ${to.length} bytes`);
    }
    bytes[SOCKADDR_LL.addressLength] = to.length;
    bytes.set(to, SOCKADDR_LL.address);
  }
  return bytes;
}
