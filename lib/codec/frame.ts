import { formatIpv4, formatMac, parseIpv4, parseMac } from "./ip.ts";

/** An IPv4 packet with a UDP datagram, as sent and received by AF_PACKET sockets. */
export interface UdpPacket {
  readonly source: string;
  readonly sourcePort: number;
  readonly destination: string;
  readonly destinationPort: number;
  readonly payload: Uint8Array;
}

/** State of the checksum in a received datagram. */
export type UdpChecksum = "right" | "wrong" | "none";

const IP_HEADER_SIZE = 20;
const UDP_HEADER_SIZE = 8;
const PROTOCOL_UDP = 17;
const MORE_FRAGMENTS_OR_OFFSET = 0x3fff;

/** Encodes an IPv4 packet with a UDP datagram and both checksums. */
export function encodeUdpPacket(packet: UdpPacket): Uint8Array<ArrayBuffer> {
  const udpSize = UDP_HEADER_SIZE + packet.payload.length;
  const bytes = new Uint8Array(IP_HEADER_SIZE + udpSize);
  const view = new DataView(bytes.buffer);
  bytes[0] = 0x45;
  // DSCP "network control", so that busy switches do not drop it.
  bytes[1] = 0xc0;
  view.setUint16(2, bytes.length);
  bytes[8] = 64;
  bytes[9] = PROTOCOL_UDP;
  bytes.set(parseIpv4(packet.source), 12);
  bytes.set(parseIpv4(packet.destination), 16);
  view.setUint16(10, internetChecksum(bytes.subarray(0, IP_HEADER_SIZE)));
  view.setUint16(20, packet.sourcePort);
  view.setUint16(22, packet.destinationPort);
  view.setUint16(24, udpSize);
  bytes.set(packet.payload, IP_HEADER_SIZE + UDP_HEADER_SIZE);
  // In UDP, zero means "no checksum". A sum of zero is sent as all ones.
  view.setUint16(26, udpChecksum(bytes.subarray(12, 20), bytes.subarray(IP_HEADER_SIZE)) || 0xffff);
  return bytes;
}

/**
 * Decodes an IPv4 packet with a complete UDP datagram. Ignores padding. Accepts a wrong UDP
 * checksum and reports it, because packets from the same host may not have theirs yet.
 *
 * @throws {RangeError} when a header or length is invalid
 * @throws {SyntaxError} when it is not IPv4, not UDP, a fragment, or has a wrong header checksum
 */
export function decodeUdpPacket(bytes: Uint8Array): UdpPacket & { readonly checksum: UdpChecksum } {
  const headerSize = ((bytes[0] ?? 0) & 0x0f) * 4;
  if (bytes.length < IP_HEADER_SIZE || headerSize < IP_HEADER_SIZE || headerSize > bytes.length) {
    throw new RangeError(`Cannot read IPv4 header: ${bytes.length} bytes`);
  }
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  const size = view.getUint16(2);
  if ((bytes[0] ?? 0) >> 4 !== 4) {
    throw new SyntaxError("Cannot read IPv4 packet: wrong IP version");
  }
  if (size < headerSize + UDP_HEADER_SIZE || size > bytes.length) {
    throw new RangeError(`Cannot read IPv4 packet: length ${size} of ${bytes.length} bytes`);
  }
  if (internetChecksum(bytes.subarray(0, headerSize)) !== 0) {
    throw new SyntaxError("Cannot read IPv4 packet: header checksum is wrong");
  }
  if (bytes[9] !== PROTOCOL_UDP) throw new SyntaxError(`Cannot read UDP: protocol ${bytes[9]}`);
  if (view.getUint16(6) & MORE_FRAGMENTS_OR_OFFSET) {
    throw new SyntaxError("Cannot read UDP: packet is a fragment");
  }
  const udpSize = view.getUint16(headerSize + 4);
  if (udpSize < UDP_HEADER_SIZE || udpSize > size - headerSize) {
    throw new RangeError(`Cannot read UDP: length ${udpSize} of ${size - headerSize} bytes`);
  }
  const udp = bytes.subarray(headerSize, headerSize + udpSize);
  return {
    source: formatIpv4(bytes.subarray(12, 16)),
    sourcePort: view.getUint16(headerSize),
    destination: formatIpv4(bytes.subarray(16, 20)),
    destinationPort: view.getUint16(headerSize + 2),
    payload: udp.subarray(UDP_HEADER_SIZE),
    checksum: checksumState(view.getUint16(headerSize + 6), bytes.subarray(12, 20), udp),
  };
}

function checksumState(sent: number, addresses: Uint8Array, udp: Uint8Array): UdpChecksum {
  if (sent === 0) return "none";
  return udpChecksum(addresses, udp) === 0 ? "right" : "wrong";
}

/** Sum over pseudo header and datagram. Zero when the datagram contains its correct checksum. */
function udpChecksum(addresses: Uint8Array, udp: Uint8Array): number {
  const covered = new Uint8Array(12 + udp.length);
  covered.set(addresses);
  covered[9] = PROTOCOL_UDP;
  new DataView(covered.buffer).setUint16(10, udp.length);
  covered.set(udp, 12);
  return internetChecksum(covered);
}

/** Returns the checksum of RFC 1071. Zero for bytes that include their correct checksum. */
export function internetChecksum(bytes: Uint8Array): number {
  let sum = 0;
  for (let at = 0; at < bytes.length; at += 2) {
    sum += ((bytes[at] ?? 0) << 8) | (bytes[at + 1] ?? 0);
  }
  while (sum > 0xffff) sum = (sum & 0xffff) + Math.floor(sum / 0x10000);
  return ~sum & 0xffff;
}

/** An ARP packet for IPv4 over Ethernet, without the Ethernet header. */
export interface ArpPacket {
  readonly operation: "request" | "reply";
  readonly senderMac: string;
  readonly senderIp: string;
  readonly targetMac: string;
  readonly targetIp: string;
}

/** hardware u16, protocol u16, lengths u8 u8, operation u16, sender and target: MAC and address. */
const SIZE = 28;
/** Ethernet, IPv4, six and four bytes. */
const PREAMBLE = [0, 1, 8, 0, 6, 4];
const OPERATIONS = { request: 1, reply: 2 } as const;

export function encodeArp(packet: ArpPacket): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(SIZE);
  bytes.set(PREAMBLE);
  bytes[7] = OPERATIONS[packet.operation];
  bytes.set(parseMac(packet.senderMac), 8);
  bytes.set(parseIpv4(packet.senderIp), 14);
  bytes.set(parseMac(packet.targetMac), 18);
  bytes.set(parseIpv4(packet.targetIp), 24);
  return bytes;
}

/**
 * Decodes a packet. Ignores padding.
 * @throws {RangeError|SyntaxError} with the reason when it is invalid
 */
export function decodeArp(bytes: Uint8Array): ArpPacket {
  if (bytes.length < SIZE) {
    throw new RangeError(`Cannot read ARP packet: ${bytes.length} of ${SIZE} bytes`);
  }
  const operation = bytes[6] === 0 && (bytes[7] === 1 ? "request" : bytes[7] === 2 && "reply");
  if (!operation || PREAMBLE.some((byte, at) => bytes[at] !== byte)) {
    throw new SyntaxError("Cannot read ARP packet: not for IPv4 over Ethernet");
  }
  return {
    operation,
    senderMac: formatMac(bytes.subarray(8, 14)),
    senderIp: formatIpv4(bytes.subarray(14, 18)),
    targetMac: formatMac(bytes.subarray(18, 24)),
    targetIp: formatIpv4(bytes.subarray(24, 28)),
  };
}

/** The target of an ARP request, whose hardware address is not known yet. */
const UNKNOWN_MAC = "00:00:00:00:00:00";

/**
 * Returns a packet that asks whether another host uses `address`, without claiming it (RFC 5227).
 */
export function arpProbe(mac: string, address: string): ArpPacket {
  return {
    operation: "request",
    senderMac: mac,
    senderIp: "0.0.0.0",
    targetMac: UNKNOWN_MAC,
    targetIp: address,
  };
}

/** Returns a packet that announces `address` to all hosts on the link. */
export function arpAnnouncement(mac: string, address: string): ArpPacket {
  return { ...arpProbe(mac, address), senderIp: address };
}

/** Whether a packet shows that a host other than `mac` uses or claims `address`. */
export function isArpConflict(packet: ArpPacket, mac: string, address: string): boolean {
  if (packet.senderMac === mac) return false;
  const probes = packet.operation === "request" && packet.senderIp === "0.0.0.0";
  return packet.senderIp === address || (probes && packet.targetIp === address);
}
