import { formatIp, parseIp } from "./ip.ts";
import {
  decodeAttributes,
  encodeAttributes,
  type NetlinkAttribute,
  textBytes,
  textOf,
  uint32Bytes,
  uint32Of,
  viewOf,
} from "./netlink.ts";

/** An address of an interface in RTM_NEWADDR. */
export interface Address {
  /** AF_INET 2 or AF_INET6 10. */
  readonly family: number;
  readonly index: number;
  readonly address: string;
  readonly prefix: number;
  /** RT_SCOPE_*: 0 is global, 253 link, 254 host. */
  readonly scope: number;
  readonly label?: string;
  readonly broadcast?: string;
  /** The metric of the route to its network. Absent for the default of the kernel. */
  readonly metric?: number;
  /** Seconds until the kernel removes the address. Absent when it never does. */
  readonly validSeconds?: number;
  /**
   * Only for encodeAddress(): the kernel does not use the address as the source of new connections.
   */
  readonly deprecated?: boolean;
  /** Not usable yet: the kernel is still checking whether another host uses it. */
  readonly tentative?: boolean;
  /** Whether another host uses this address. */
  readonly duplicate?: boolean;
  /** The creator of the address (IFA_PROTO). Kernels before 5.18 do not store it. */
  readonly protocol?: number;
}

const IFA = {
  ADDRESS: 1,
  LOCAL: 2,
  LABEL: 3,
  BROADCAST: 4,
  CACHEINFO: 6,
  RT_PRIORITY: 9,
  PROTO: 11,
} as const;
/** `struct ifaddrmsg`: family u8 @0, prefixlen u8 @1, flags u8 @2, scope u8 @3, index u32 @4. */
const IFADDRMSG_SIZE = 8;
/** `struct ifa_cacheinfo`: preferred u32 @0, valid u32 @4, cstamp u32 @8, tstamp u32 @12. */
const CACHEINFO_SIZE = 16;
const FOREVER = 0xffffffff;
const IFA_F = { DADFAILED: 0x08, TENTATIVE: 0x40 } as const;

/**
 * Decodes the payload of RTM_NEWADDR or RTM_DELADDR.
 * @throws {RangeError} naming the field
 */
export function decodeAddress(payload: Uint8Array): Address {
  if (payload.length < IFADDRMSG_SIZE) {
    throw new RangeError(`Cannot read address: ${payload.length} of ${IFADDRMSG_SIZE} bytes`);
  }
  const view = viewOf(payload);
  const attributes = decodeAttributes(payload.subarray(IFADDRMSG_SIZE), "address");
  // On a point-to-point link, IFA_ADDRESS is the peer and IFA_LOCAL the address.
  const address = attributes.get(IFA.LOCAL) ?? attributes.get(IFA.ADDRESS);
  if (!address) throw new RangeError("Cannot read address: no IFA_ADDRESS");
  const label = attributes.get(IFA.LABEL);
  const broadcast = attributes.get(IFA.BROADCAST);
  const metric = attributes.get(IFA.RT_PRIORITY);
  const validSeconds = lifetime(attributes.get(IFA.CACHEINFO));
  const protocol = attributes.get(IFA.PROTO)?.[0];
  return {
    family: view.getUint8(0),
    index: view.getUint32(4, true),
    address: formatIp(address),
    prefix: view.getUint8(1),
    scope: view.getUint8(3),
    ...(label ? { label: textOf(label) } : {}),
    ...(broadcast ? { broadcast: formatIp(broadcast) } : {}),
    ...(metric ? { metric: uint32Of(metric, "address metric") } : {}),
    ...(validSeconds === undefined ? {} : { validSeconds }),
    ...(view.getUint8(2) & IFA_F.TENTATIVE ? { tentative: true } : {}),
    ...(view.getUint8(2) & IFA_F.DADFAILED ? { duplicate: true } : {}),
    ...(protocol === undefined ? {} : { protocol }),
  };
}

function lifetime(cacheInfo: Uint8Array | undefined): number | undefined {
  if (!cacheInfo) return undefined;
  if (cacheInfo.length < CACHEINFO_SIZE) {
    throw new RangeError(`Cannot read address lifetime: ${cacheInfo.length} of 16 bytes`);
  }
  const valid = uint32Of(cacheInfo.subarray(4, 8), "address lifetime");
  return valid === FOREVER ? undefined : valid;
}

/** Encodes the payload of RTM_NEWADDR or RTM_DELADDR. */
export function encodeAddress(address: Address): Uint8Array {
  const local = parseIp(address.address);
  const attributes: NetlinkAttribute[] = [[IFA.LOCAL, local], [IFA.ADDRESS, local]];
  if (address.broadcast) attributes.push([IFA.BROADCAST, parseIp(address.broadcast)]);
  if (address.metric) attributes.push([IFA.RT_PRIORITY, uint32Bytes(address.metric)]);
  if (address.label) attributes.push([IFA.LABEL, textBytes(address.label)]);
  if (address.validSeconds !== undefined || address.deprecated) {
    const { validSeconds = FOREVER, deprecated } = address;
    const info = new Uint8Array(CACHEINFO_SIZE);
    const view = viewOf(info);
    view.setUint32(0, deprecated ? 0 : validSeconds, true);
    view.setUint32(4, validSeconds, true);
    attributes.push([IFA.CACHEINFO, info]);
  }
  if (address.protocol !== undefined) {
    attributes.push([IFA.PROTO, Uint8Array.of(address.protocol)]);
  }
  const tail = encodeAttributes(attributes);
  const bytes = new Uint8Array(IFADDRMSG_SIZE + tail.length);
  const view = viewOf(bytes);
  view.setUint8(0, address.family);
  view.setUint8(1, address.prefix);
  view.setUint8(3, address.scope);
  view.setUint32(4, address.index, true);
  bytes.set(tail, IFADDRMSG_SIZE);
  return bytes;
}

/** Encodes the payload of RTM_GETADDR for the addresses of a family. 0 means all. */
export function encodeAddressQuery(family = 0): Uint8Array {
  const bytes = new Uint8Array(IFADDRMSG_SIZE);
  bytes[0] = family;
  return bytes;
}

/** A route in RTM_NEWROUTE. */
export interface Route {
  /** AF_INET 2 or AF_INET6 10. */
  readonly family: number;
  /** Network address. `0.0.0.0` or `::` with prefix length 0 is the default route. */
  readonly destination: string;
  readonly prefix: number;
  readonly gateway?: string;
  /** Index of the outgoing interface. Absent for multipath and unreachable routes. */
  readonly index?: number;
  /** Preferred source address. */
  readonly source?: string;
  readonly metric: number;
  /** The MTU of the path, if it is not that of the interface. */
  readonly mtu?: number;
  readonly table: number;
  /** RTPROT_*: the creator of the route. */
  readonly protocol: number;
  /** RT_SCOPE_*. */
  readonly scope: number;
  /** RTN_*: 1 is unicast, 2 local, 3 broadcast. */
  readonly type: number;
  readonly flags: number;
}

export const RT_TABLE = { MAIN: 254, LOCAL: 255 } as const;
/** Creators of routes. */
export const RTPROT = { KERNEL: 2, BOOT: 3, STATIC: 4, DHCP: 16 } as const;
/** Distances to a destination. */
export const RT_SCOPE = { UNIVERSE: 0, LINK: 253, HOST: 254 } as const;
export const RTN = { UNICAST: 1, LOCAL: 2, BROADCAST: 3 } as const;
/**
 * RTNH_F_ONLINK: the gateway is on the link even if no address of the interface is in its
 * network.
 */
export const RTNH_F_ONLINK = 4;

const RTA = { DST: 1, OIF: 4, GATEWAY: 5, PRIORITY: 6, PREFSRC: 7, METRICS: 8, TABLE: 15 } as const;
/** Attribute within RTA_METRICS. */
const RTAX_MTU = 2;
/**
 * `struct rtmsg`: family, dst_len, src_len, tos, table, protocol, scope, type (u8 @0-7), flags
 * u32 @8.
 */
const RTMSG_SIZE = 12;
/** RT_TABLE_COMPAT: the number is too large for this byte and is in RTA_TABLE. */
const TABLE_COMPAT = 252;

/**
 * Decodes the payload of RTM_NEWROUTE or RTM_DELROUTE.
 * @throws {RangeError} naming the field
 */
export function decodeRoute(payload: Uint8Array): Route {
  if (payload.length < RTMSG_SIZE) {
    throw new RangeError(`Cannot read route: ${payload.length} of ${RTMSG_SIZE} bytes`);
  }
  const view = viewOf(payload);
  const attributes = decodeAttributes(payload.subarray(RTMSG_SIZE), "route");
  const number = (type: number, what: string) => {
    const bytes = attributes.get(type);
    return bytes && uint32Of(bytes, what);
  };
  const family = view.getUint8(0);
  const destination = attributes.get(RTA.DST);
  const gateway = attributes.get(RTA.GATEWAY);
  const source = attributes.get(RTA.PREFSRC);
  const index = number(RTA.OIF, "route interface");
  const metrics = attributes.get(RTA.METRICS);
  const mtu = metrics && decodeAttributes(metrics, "route metrics").get(RTAX_MTU);
  return {
    family,
    destination: destination ? formatIp(destination) : family === 10 ? "::" : "0.0.0.0",
    prefix: view.getUint8(1),
    ...(gateway ? { gateway: formatIp(gateway) } : {}),
    ...(index === undefined ? {} : { index }),
    ...(source ? { source: formatIp(source) } : {}),
    metric: number(RTA.PRIORITY, "route metric") ?? 0,
    ...(mtu ? { mtu: uint32Of(mtu, "route mtu") } : {}),
    table: number(RTA.TABLE, "route table") ?? view.getUint8(4),
    protocol: view.getUint8(5),
    scope: view.getUint8(6),
    type: view.getUint8(7),
    flags: view.getUint32(8, true),
  };
}

/** Encodes the payload of RTM_NEWROUTE or RTM_DELROUTE. */
export function encodeRoute(route: Route): Uint8Array {
  const attributes: NetlinkAttribute[] = [];
  if (route.prefix > 0) attributes.push([RTA.DST, parseIp(route.destination)]);
  if (route.gateway) attributes.push([RTA.GATEWAY, parseIp(route.gateway)]);
  if (route.source) attributes.push([RTA.PREFSRC, parseIp(route.source)]);
  if (route.index !== undefined) attributes.push([RTA.OIF, uint32Bytes(route.index)]);
  if (route.metric > 0) attributes.push([RTA.PRIORITY, uint32Bytes(route.metric)]);
  if (route.mtu) {
    attributes.push([RTA.METRICS, encodeAttributes([[RTAX_MTU, uint32Bytes(route.mtu)]])]);
  }
  attributes.push([RTA.TABLE, uint32Bytes(route.table)]);
  const tail = encodeAttributes(attributes);
  const bytes = new Uint8Array(RTMSG_SIZE + tail.length);
  const table = route.table > 255 ? TABLE_COMPAT : route.table;
  bytes.set([route.family, route.prefix, 0, 0, table, route.protocol, route.scope, route.type]);
  viewOf(bytes).setUint32(8, route.flags, true);
  bytes.set(tail, RTMSG_SIZE);
  return bytes;
}

/** Encodes the payload of RTM_GETROUTE for the routes of a family. 0 means all. */
export function encodeRouteQuery(family = 0): Uint8Array {
  const bytes = new Uint8Array(RTMSG_SIZE);
  bytes[0] = family;
  return bytes;
}

/** RTM_F_LOOKUP_TABLE: the answer names the table that has the route, instead of the main one. */
const LOOKUP_TABLE = 0x1000;

/** Encodes the payload of RTM_GETROUTE for the route that a packet to `destination` would take. */
export function encodeRouteLookup(destination: string): Uint8Array {
  const kind = destination.includes(":") ? { family: 10, prefix: 128 } : { family: 2, prefix: 32 };
  const unset = { metric: 0, table: 0, protocol: 0, scope: 0, type: 0 };
  return encodeRoute({ ...unset, ...kind, destination, flags: LOOKUP_TABLE });
}
