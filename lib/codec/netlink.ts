/** A netlink message: `struct nlmsghdr` (16 bytes) and its payload. */
export interface NetlinkMessage {
  readonly type: number;
  readonly flags: number;
  readonly sequence: number;
  readonly port: number;
  readonly payload: Uint8Array;
}

/** An attribute of a message: its type and its value. Decoding removes the flags from the type. */
export type NetlinkAttribute = readonly [type: number, value: Uint8Array];

/** Message types of netlink itself. */
export const NLMSG = { NOOP: 1, ERROR: 2, DONE: 3, OVERRUN: 4 } as const;

/** The message flags in use. */
export const NLM_F = {
  REQUEST: 0x1,
  MULTI: 0x2,
  ACK: 0x4,
  DUMP_INTR: 0x10,
  DUMP: 0x300,
  REPLACE: 0x100,
  EXCL: 0x200,
  CREATE: 0x400,
  APPEND: 0x800,
  /** In errors: only the header of the request is included. */
  CAPPED: 0x100,
  /** In errors: attributes with details follow. */
  ACK_TLVS: 0x200,
} as const;

const HEADER_SIZE = 16;
/** An error starts with its errno, followed by the request. */
const ERRNO_SIZE = 4;
const NLMSGERR_ATTR_MSG = 1;
const ATTRIBUTE_HEADER_SIZE = 4;
/** The type field also contains the flags NLA_F_NESTED and NLA_F_NET_BYTEORDER. */
const ATTRIBUTE_TYPE_MASK = 0x3fff;
/** Marks an attribute that contains attributes. Newer families require it. */
export const NLA_F_NESTED = 0x8000;

/** Messages and attributes are aligned to four bytes. */
function align4(size: number): number {
  return (size + 3) & ~3;
}

/**
 * Returns a view of exactly these bytes. Netlink uses host byte order, which is little endian
 * here.
 */
export function viewOf(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}

export function encodeMessage(message: Omit<NetlinkMessage, "port">): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(align4(HEADER_SIZE + message.payload.length));
  const view = viewOf(bytes);
  view.setUint32(0, HEADER_SIZE + message.payload.length, true);
  view.setUint16(4, message.type, true);
  view.setUint16(6, message.flags, true);
  view.setUint32(8, message.sequence, true);
  bytes.set(message.payload, HEADER_SIZE);
  return bytes;
}

/**
 * Decodes the messages in a datagram. Their payloads are views into `bytes`.
 *
 * @throws {RangeError} when a length is larger than the received data
 */
export function decodeMessages(bytes: Uint8Array): NetlinkMessage[] {
  const view = viewOf(bytes);
  const messages: NetlinkMessage[] = [];
  for (let at = 0; at < bytes.length;) {
    if (bytes.length - at < HEADER_SIZE) {
      throw new RangeError(`Cannot read netlink header: ${bytes.length - at} of 16 bytes`);
    }
    const size = view.getUint32(at, true);
    if (size < HEADER_SIZE || size > bytes.length - at) {
      throw new RangeError(
        `Cannot read netlink message: length ${size} of ${bytes.length - at} bytes`,
      );
    }
    messages.push({
      type: view.getUint16(at + 4, true),
      flags: view.getUint16(at + 6, true),
      sequence: view.getUint32(at + 8, true),
      port: view.getUint32(at + 12, true),
      payload: bytes.subarray(at + HEADER_SIZE, at + size),
    });
    at += align4(size);
  }
  return messages;
}

/** Encodes attributes, each padded to four bytes. */
export function encodeAttributes(attributes: readonly NetlinkAttribute[]): Uint8Array<ArrayBuffer> {
  const sizes = attributes.map(([, value]) => align4(ATTRIBUTE_HEADER_SIZE + value.length));
  const bytes = new Uint8Array(sizes.reduce((sum, size) => sum + size, 0));
  const view = viewOf(bytes);
  let at = 0;
  attributes.forEach(([type, value], index) => {
    view.setUint16(at, ATTRIBUTE_HEADER_SIZE + value.length, true);
    view.setUint16(at + 2, type, true);
    bytes.set(value, at + ATTRIBUTE_HEADER_SIZE);
    at += sizes[index] ?? 0;
  });
  return bytes;
}

/**
 * Decodes attributes by type. The last one of a repeated type is returned, as in the kernel.
 *
 * @throws {RangeError} naming `what` when a length is invalid
 */
export function decodeAttributes(bytes: Uint8Array, what: string): Map<number, Uint8Array> {
  return new Map(listAttributes(bytes, what));
}

/**
 * Decodes attributes in order, for lists in which all elements may have the same type.
 *
 * @throws {RangeError} naming `what` when a length is invalid
 */
export function listAttributes(bytes: Uint8Array, what: string): NetlinkAttribute[] {
  const view = viewOf(bytes);
  const attributes: NetlinkAttribute[] = [];
  // Up to three bytes of padding may follow.
  for (let at = 0; bytes.length - at >= ATTRIBUTE_HEADER_SIZE;) {
    const size = view.getUint16(at, true);
    if (size < ATTRIBUTE_HEADER_SIZE || size > bytes.length - at) {
      throw new RangeError(
        `Cannot read attribute of ${what}: length ${size} of ${bytes.length - at} bytes`,
      );
    }
    const type = view.getUint16(at + 2, true) & ATTRIBUTE_TYPE_MASK;
    attributes.push([type, bytes.subarray(at + ATTRIBUTE_HEADER_SIZE, at + size)]);
    at += align4(size);
  }
  return attributes;
}

/**
 * Returns the errno in an NLMSG_ERROR or NLMSG_DONE message. 0 is an acknowledgement.
 *
 * @throws {RangeError} when the message is too short
 */
export function decodeErrno(message: NetlinkMessage): number {
  if (message.type === NLMSG.DONE && message.payload.length < 4) return 0;
  if (message.payload.length < 4) {
    throw new RangeError(`Cannot read errno of netlink message: ${message.payload.length} bytes`);
  }
  // `| 0` turns -0 into 0.
  return -viewOf(message.payload).getInt32(0, true) | 0;
}

/**
 * Returns the kernel's text in an NLMSG_ERROR message, or an empty string. The socket must have
 * requested it.
 */
export function decodeErrorText(message: NetlinkMessage): string {
  if (message.type !== NLMSG.ERROR || !(message.flags & NLM_F.ACK_TLVS)) return "";
  const { payload } = message;
  if (payload.length < ERRNO_SIZE + HEADER_SIZE) return "";
  // The request or only its header follows.
  const request = message.flags & NLM_F.CAPPED
    ? HEADER_SIZE
    : align4(viewOf(payload).getUint32(ERRNO_SIZE, true));
  const tail = payload.subarray(ERRNO_SIZE + request);
  const text = decodeAttributes(tail, "netlink error").get(NLMSGERR_ATTR_MSG);
  return text ? textOf(text) : "";
}

/** Encodes a 32-bit number in host byte order. */
export function uint32Bytes(value: number): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(4);
  viewOf(bytes).setUint32(0, value, true);
  return bytes;
}

/**
 * Decodes a 32-bit number in host byte order.
 * @throws {RangeError} naming `what`
 */
export function uint32Of(bytes: Uint8Array, what: string): number {
  if (bytes.length !== 4) throw new RangeError(`Cannot read ${what}: ${bytes.length} of 4 bytes`);
  return viewOf(bytes).getUint32(0, true);
}

/** Encodes a zero-terminated string. */
export function textBytes(text: string): Uint8Array<ArrayBuffer> {
  return new TextEncoder().encode(`${text}\0`);
}

/** Decodes a string up to the first zero byte. */
export function textOf(bytes: Uint8Array): string {
  const end = bytes.indexOf(0);
  return new TextDecoder().decode(end < 0 ? bytes : bytes.subarray(0, end));
}

/** Message types of NETLINK_ROUTE. */
export const RTM = {
  NEWLINK: 16,
  DELLINK: 17,
  GETLINK: 18,
  NEWADDR: 20,
  DELADDR: 21,
  GETADDR: 22,
  NEWROUTE: 24,
  DELROUTE: 25,
  GETROUTE: 26,
  NEWNEIGH: 28,
  GETNEIGH: 30,
  NEWLINKPROP: 108,
  DELLINKPROP: 109,
} as const;

/** Bits of `nl_groups` for the multicast groups that report changes. */
export const RTMGRP = {
  LINK: 0x1,
  IPV4_IFADDR: 0x10,
  IPV4_ROUTE: 0x40,
  IPV6_IFADDR: 0x100,
  IPV6_ROUTE: 0x400,
} as const;

export const AF = { INET: 2, INET6: 10 } as const;

export interface GenericMessage {
  readonly command: number;
  readonly attributes: Uint8Array;
}

/** Message type of the control family, which knows the IDs of all others (GENL_ID_CTRL). */
export const GENERIC_CONTROL = 16;
const GETFAMILY = 3;
const CTRL_ATTR = { FAMILY_ID: 1, FAMILY_NAME: 2 } as const;
/** `struct genlmsghdr`: command u8 @0, version u8 @1. */
const GENERIC_HEADER_SIZE = 4;
const VERSION = 1;

/** Encodes the payload of a generic message. */
export function encodeGeneric(
  command: number,
  attributes: readonly NetlinkAttribute[],
): Uint8Array<ArrayBuffer> {
  const tail = encodeAttributes(attributes);
  const bytes = new Uint8Array(GENERIC_HEADER_SIZE + tail.length);
  bytes.set([command, VERSION]);
  bytes.set(tail, GENERIC_HEADER_SIZE);
  return bytes;
}

/**
 * Decodes the payload of a generic message.
 * @throws {RangeError} when it is too short
 */
export function decodeGeneric(payload: Uint8Array): GenericMessage {
  if (payload.length < GENERIC_HEADER_SIZE) {
    throw new RangeError(
      `Cannot read generic message: ${payload.length} of ${GENERIC_HEADER_SIZE} bytes`,
    );
  }
  return { command: payload[0] ?? 0, attributes: payload.subarray(GENERIC_HEADER_SIZE) };
}

/** Encodes a request for the ID of the family `name`. */
export function encodeFamilyQuery(name: string): Uint8Array<ArrayBuffer> {
  return encodeGeneric(GETFAMILY, [[CTRL_ATTR.FAMILY_NAME, textBytes(name)]]);
}

/**
 * Decodes the ID of a family, which is its message type.
 * @throws {RangeError} when it is missing
 */
export function decodeFamily(payload: Uint8Array): number {
  const id = decodeAttributes(decodeGeneric(payload).attributes, "family").get(CTRL_ATTR.FAMILY_ID);
  if (id?.length !== 2) throw new RangeError(`Cannot read family: ${id?.length ?? 0} of 2 bytes`);
  return viewOf(id).getUint16(0, true);
}

/** A kernel event about a device that was added, changed or removed. */
export interface Uevent {
  /** Action such as `add`, `remove`, `change` or `bind`. */
  readonly action: string;
  /** Path of the device below /sys. */
  readonly devpath: string;
  /** Subsystem such as `block`, `net` or `pci`. */
  readonly subsystem: string;
  /**
   * Alias by which modprobe finds the drivers of the device. Only devices that need a driver have
   * one.
   */
  readonly modalias?: string;
}

/**
 * Decodes a datagram of NETLINK_KOBJECT_UEVENT: `add@/devices/…` and `KEY=value` pairs, separated
 * by zero bytes.
 *
 * @throws {SyntaxError} when it is not a kernel event
 */
export function decodeUevent(bytes: Uint8Array): Uevent {
  const [head = "", ...lines] = new TextDecoder().decode(bytes).split("\0");
  const values = new Map(lines.map((line) => {
    const at = line.indexOf("=");
    return [line.slice(0, at), line.slice(at + 1)] as const;
  }));
  const action = values.get("ACTION");
  const devpath = values.get("DEVPATH");
  if (action === undefined || devpath === undefined || head !== `${action}@${devpath}`) {
    throw new SyntaxError("Cannot read uevent: no action and device");
  }
  const modalias = values.get("MODALIAS");
  return {
    action,
    devpath,
    subsystem: values.get("SUBSYSTEM") ?? "",
    ...(modalias === undefined ? {} : { modalias }),
  };
}
