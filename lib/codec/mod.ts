/**
 * Encoders and decoders: netlink messages for interfaces, routes and WireGuard, kernel events,
 * ARP, DHCP, NTP and IP addresses.
 *
 * Decoders throw a RangeError when data is truncated and a SyntaxError when it has another
 * format. Both name the field.
 *
 * ```ts
 * import { clockOffsetNs, networkOf, parseCidr } from "$lib/codec/mod.ts";
 *
 * if (networkOf(parseCidr("10.1.2.3/8")).address !== "10.0.0.0") throw new Error("network");
 * const times = { sent: 10n, serverReceived: 20n, serverSent: 20n, received: 12n };
 * if (clockOffsetNs(times) !== 9n) throw new Error("offset");
 * ```
 *
 * @module
 */

export {
  arpAnnouncement,
  type ArpPacket,
  arpProbe,
  decodeArp,
  decodeUdpPacket,
  encodeArp,
  encodeUdpPacket,
  internetChecksum,
  isArpConflict,
  type UdpChecksum,
  type UdpPacket,
} from "./frame.ts";
export {
  canonicalIp,
  classPrefix,
  formatIp,
  formatIpv4,
  formatIpv6,
  formatMac,
  hostAndPort,
  type IpPrefix,
  isInNetwork,
  maskPrefix,
  networkOf,
  parseCidr,
  parseHostCidr,
  parseIp,
  parseIpv4,
  parseIpv6,
  parseMac,
  urlHost,
} from "./ip.ts";
export {
  type CardGroup,
  cardNumber,
  type CardValues,
  EthtoolClient,
  WAKE_MODES,
} from "./ethtool.ts";
export {
  AF,
  decodeAttributes,
  decodeErrno,
  decodeErrorText,
  decodeFamily,
  decodeMessages,
  decodeUevent,
  encodeAttributes,
  encodeFamilyQuery,
  encodeMessage,
  GENERIC_CONTROL,
  type NetlinkAttribute,
  type NetlinkMessage,
  NLM_F,
  NLMSG,
  RTM,
  RTMGRP,
  type Uevent,
} from "./netlink.ts";
export {
  ARPHRD,
  BOND_MODES,
  BOND_OPTIONS,
  BOND_VALUES,
  type BondOption,
  type BondOptions,
  type BridgeOptions,
  decodeLink,
  encodeAltName,
  encodeLinkChange,
  encodeLinkQuery,
  encodeLinkRemoval,
  encodeNewLink,
  IFF,
  type Link,
  type LinkChange,
  type NewLink,
  rejectedBondOptions,
} from "./netlink_link.ts";
export {
  decodeWireguard,
  encodeWireguard,
  encodeWireguardQuery,
  isWireguardKey,
  WIREGUARD,
  type WireguardDevice,
  type WireguardPeer,
} from "./wireguard.ts";
export { NetlinkClient, WireguardKernel } from "./netlink_client.ts";
export {
  type Address,
  decodeAddress,
  decodeRoute,
  encodeAddress,
  encodeAddressQuery,
  encodeRoute,
  encodeRouteLookup,
  encodeRouteQuery,
  type Route,
  RT_SCOPE,
  RT_TABLE,
  RTN,
  RTNH_F_ONLINK,
  RTPROT,
} from "./netlink_address.ts";
export {
  decodeNeighbor,
  decodeNeighborState,
  encodeNeighbor,
  encodeNeighborQuery,
  type Neighbor,
  type NeighborEntry,
  type NeighborState,
} from "./netlink_neighbor.ts";
export {
  decodeDhcp4,
  DHCP4_OPTION,
  DHCP4_PORT,
  DHCP4_TYPE,
  type Dhcp4Message,
  type Dhcp4Options,
  type Dhcp4Route,
  encodeDhcp4,
  rawDhcp4Options,
} from "./dhcp4.ts";
export {
  decodeDhcp6,
  DHCP6_OPTION,
  DHCP6_PORT,
  DHCP6_SERVERS,
  DHCP6_TYPE,
  type Dhcp6Identity,
  type Dhcp6Message,
  type Dhcp6Options,
  encodeDhcp6,
} from "./dhcp6.ts";
export {
  clockOffsetNs,
  decodeNtpReply,
  encodeNtpRequest,
  kissCode,
  NTP_PACKET_SIZE,
  type NtpReply,
  ntpReplyFault,
  type NtpTimes,
  ntpToUnixNs,
  roundTripNs,
} from "./ntp.ts";
export { decodeDnsReply, type DnsReply, encodeDnsQuery } from "./dns.ts";
export { decodeAddressDetails, decodeLinkDetails } from "./netlink_details.ts";
export { type FilterInstruction, runFilter } from "./bpf_filter.ts";
export { packetHeaders } from "./packet_headers.ts";
