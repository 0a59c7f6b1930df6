/** Cuts captured packets after their headers, so that they show no content of a connection. */

const ETHERNET_BYTES = 14;
const ETHER_TYPE = { ipv4: 0x0800, ipv6: 0x86dd } as const;
const VLAN_TAGS = new Set([0x8100, 0x88a8]);
/** ARP, LACP and LLDP. */
const LINK_PROTOCOLS = new Set([0x0806, 0x8809, 0x88cc]);
const PROTOCOL = { icmp: 1, tcp: 6, udp: 17, icmpv6: 58 } as const;
/** DNS, DHCP, NTP and DHCPv6. They explain most faults of a network, and carry no credentials. */
const PUBLIC_UDP_PORTS = new Set([53, 67, 68, 123, 546, 547]);
/** Solicitations and advertisements of routers and neighbours. Errors quote other packets. */
const DISCOVERY_TYPES = new Set([133, 134, 135, 136]);

/** How much of a packet stays. A checksum over the rest would tell something about it. */
interface Cut {
  readonly length: number;
  readonly checksumAt?: number;
}

/**
 * Returns a copy of the headers of a packet, up to that of TCP, UDP or ICMP. Packets that only
 * manage the network stay whole. `hasEthernet` is false if the packet begins with its IP header.
 */
export function packetHeaders(packet: Uint8Array, hasEthernet: boolean): Uint8Array {
  const { length, checksumAt } = hasEthernet ? cutFrame(packet) : cutIp(packet, 0);
  const kept = Uint8Array.from(packet.subarray(0, length));
  if (checksumAt !== undefined && length < packet.length) kept.fill(0, checksumAt, checksumAt + 2);
  return kept;
}

/** Returns one byte of a packet, or zero beyond its end. */
function byteAt(packet: Uint8Array, at: number): number {
  return packet[at] ?? 0;
}

function halfAt(packet: Uint8Array, at: number): number {
  return byteAt(packet, at) << 8 | byteAt(packet, at + 1);
}

function cutFrame(packet: Uint8Array): Cut {
  let start = ETHERNET_BYTES;
  while (VLAN_TAGS.has(halfAt(packet, start - 2))) start += 4;
  const type = halfAt(packet, start - 2);
  if (type === ETHER_TYPE.ipv4 || type === ETHER_TYPE.ipv6) return cutIp(packet, start);
  return { length: LINK_PROTOCOLS.has(type) ? packet.length : start };
}

function cutIp(packet: Uint8Array, start: number): Cut {
  const version = byteAt(packet, start) >> 4;
  if (version === 6) return cutTransport(packet, start + 40, byteAt(packet, start + 6));
  if (version !== 4) return { length: start };
  const end = start + 4 * (byteAt(packet, start) & 0xf);
  const isLaterFragment = (halfAt(packet, start + 6) & 0x1fff) > 0;
  return isLaterFragment ? { length: end } : cutTransport(packet, end, byteAt(packet, start + 9));
}

function cutTransport(packet: Uint8Array, start: number, protocol: number): Cut {
  const whole = { length: packet.length };
  switch (protocol) {
    case PROTOCOL.tcp:
      return { length: start + 4 * (byteAt(packet, start + 12) >> 4), checksumAt: start + 16 };
    case PROTOCOL.udp: {
      const ports = [halfAt(packet, start), halfAt(packet, start + 2)];
      const isPublic = ports.some((port) => PUBLIC_UDP_PORTS.has(port));
      return isPublic ? whole : { length: start + 8, checksumAt: start + 6 };
    }
    case PROTOCOL.icmpv6:
      if (DISCOVERY_TYPES.has(byteAt(packet, start))) return whole;
      return { length: start + 8, checksumAt: start + 2 };
    case PROTOCOL.icmp:
      return { length: start + 8, checksumAt: start + 2 };
    default:
      return { length: start };
  }
}
