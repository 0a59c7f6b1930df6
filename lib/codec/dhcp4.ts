import { readDomains, unknownOptions, writeDomains } from "./dhcp_options.ts";
import {
  formatIpv4,
  formatMac,
  type IpPrefix,
  maskPrefix,
  networkOf,
  parseIpv4,
  parseMac,
} from "./ip.ts";

/** A route of option 121. The router `0.0.0.0` means a directly connected network. */
export interface Dhcp4Route extends IpPrefix {
  readonly gateway: string;
}

/** The supported options. Absent and empty options are undefined. */
export interface Dhcp4Options {
  readonly type?: number;
  /** Prefix length of the subnet mask. */
  readonly prefix?: number;
  readonly routers?: readonly string[];
  readonly dns?: readonly string[];
  readonly hostname?: string;
  readonly domain?: string;
  readonly mtu?: number;
  readonly broadcast?: string;
  readonly ntp?: readonly string[];
  readonly requestedIp?: string;
  readonly leaseSeconds?: number;
  readonly serverId?: string;
  readonly parameters?: readonly number[];
  readonly message?: string;
  readonly maxMessageSize?: number;
  /** T1: time after which to renew the lease with the same server. */
  readonly renewSeconds?: number;
  /** T2: time after which to ask any server. */
  readonly rebindSeconds?: number;
  readonly clientId?: Uint8Array;
  readonly routes?: readonly Dhcp4Route[];
  /** Routes in the same format from servers of Microsoft. They do not replace `routers`. */
  readonly furtherRoutes?: readonly Dhcp4Route[];
  readonly search?: readonly string[];
}

/** Option codes of RFC 2132, RFC 3397 and RFC 3442. */
export const DHCP4_OPTION = {
  SUBNET: 1,
  ROUTER: 3,
  DNS: 6,
  HOSTNAME: 12,
  DOMAIN: 15,
  MTU: 26,
  BROADCAST: 28,
  NTP: 42,
  REQUESTED_IP: 50,
  LEASE: 51,
  OVERLOAD: 52,
  TYPE: 53,
  SERVER_ID: 54,
  PARAMETERS: 55,
  MESSAGE: 56,
  MAX_SIZE: 57,
  T1: 58,
  T2: 59,
  CLIENT_ID: 61,
  SEARCH: 119,
  ROUTES: 121,
  FURTHER_ROUTES: 249,
} as const;

interface Field<T> {
  readonly code: number;
  readonly read: (bytes: Uint8Array, what: string) => T;
  readonly write: (value: T) => Uint8Array;
}

/** The code, decoder and encoder of each option. */
const FIELDS: { readonly [K in keyof Dhcp4Options]-?: Field<NonNullable<Dhcp4Options[K]>> } = {
  type: { code: DHCP4_OPTION.TYPE, read: readUint(1), write: writeUint(1) },
  requestedIp: { code: DHCP4_OPTION.REQUESTED_IP, read: readIp, write: parseIpv4 },
  serverId: { code: DHCP4_OPTION.SERVER_ID, read: readIp, write: parseIpv4 },
  prefix: { code: DHCP4_OPTION.SUBNET, read: readMask, write: writeMask },
  routers: { code: DHCP4_OPTION.ROUTER, read: readIps, write: writeIps },
  dns: { code: DHCP4_OPTION.DNS, read: readIps, write: writeIps },
  hostname: { code: DHCP4_OPTION.HOSTNAME, read: readText, write: writeText },
  domain: { code: DHCP4_OPTION.DOMAIN, read: readText, write: writeText },
  mtu: { code: DHCP4_OPTION.MTU, read: readUint(2), write: writeUint(2) },
  broadcast: { code: DHCP4_OPTION.BROADCAST, read: readIp, write: parseIpv4 },
  ntp: { code: DHCP4_OPTION.NTP, read: readIps, write: writeIps },
  leaseSeconds: { code: DHCP4_OPTION.LEASE, read: readUint(4), write: writeUint(4) },
  message: { code: DHCP4_OPTION.MESSAGE, read: readText, write: writeText },
  maxMessageSize: { code: DHCP4_OPTION.MAX_SIZE, read: readUint(2), write: writeUint(2) },
  renewSeconds: { code: DHCP4_OPTION.T1, read: readUint(4), write: writeUint(4) },
  rebindSeconds: { code: DHCP4_OPTION.T2, read: readUint(4), write: writeUint(4) },
  clientId: { code: DHCP4_OPTION.CLIENT_ID, read: (bytes) => bytes.slice(), write: (id) => id },
  routes: { code: DHCP4_OPTION.ROUTES, read: readRoutes, write: writeRoutes },
  furtherRoutes: { code: DHCP4_OPTION.FURTHER_ROUTES, read: readRoutes, write: writeRoutes },
  search: { code: DHCP4_OPTION.SEARCH, read: readDomains, write: writeDomains },
  parameters: {
    code: DHCP4_OPTION.PARAMETERS,
    read: (bytes) => [...bytes],
    write: (codes) => Uint8Array.from(codes),
  },
};

const PAD = 0;
const END = 255;

/**
 * Adds the options in one area of a message to `found`. Joins repeated options (RFC 3396). The
 * end option is not required.
 *
 * @throws {RangeError} when an option is longer than the rest of its area
 */
function collectOptions(
  area: Uint8Array,
  name: string,
  found: Map<number, number[]>,
): void {
  for (let at = 0; at < area.length;) {
    const code = area[at++];
    if (code === PAD) continue;
    if (code === undefined || code === END) return;
    const size = area[at++];
    if (size === undefined || size > area.length - at) {
      throw new RangeError(
        `Cannot read DHCP option ${code} in ${name}: length ${size} of ${area.length - at} bytes`,
      );
    }
    // Appends in place: with a copy for each part, one datagram could block networkd for a minute.
    const value = found.get(code) ?? [];
    value.push(...area.subarray(at, at + size));
    found.set(code, value);
    at += size;
  }
}

/** Options that decide what a message means. If one is malformed, the whole message is rejected. */
const ESSENTIAL: readonly string[] = ["type", "requestedIp", "serverId", "prefix", "leaseSeconds"];

/**
 * Decodes collected options. Leaves out malformed ones and describes them in `faults`.
 * @throws {RangeError} naming a malformed option that is essential
 */
function readOptions(
  found: ReadonlyMap<number, readonly number[]>,
): Pick<Dhcp4Message, "options" | "faults" | "unknown"> {
  const options: Record<string, unknown> = {};
  const faults: string[] = [];
  for (const [name, field] of Object.entries(FIELDS)) {
    const bytes = found.get(field.code);
    if (!bytes || bytes.length === 0) continue;
    try {
      options[name] = field.read(Uint8Array.from(bytes), `DHCP option ${name}`);
    } catch (error) {
      if (ESSENTIAL.includes(name) || !(error instanceof RangeError)) throw error;
      faults.push(error.message);
    }
  }
  return {
    options: options as Dhcp4Options,
    ...(faults.length > 0 ? { faults } : {}),
    ...unknownOptions(found.keys(), DHCP4_OPTION),
  };
}

/**
 * Encodes options with the end option.
 * @throws {RangeError} when a value is too long
 */
function writeOptions(options: Dhcp4Options, more: readonly number[] = []): Uint8Array {
  const bytes: number[] = [];
  for (const [name, { code, write }] of Object.entries(FIELDS)) {
    const value = options[name as keyof Dhcp4Options];
    if (value === undefined) continue;
    const written = (write as (value: unknown) => Uint8Array)(value);
    if (written.length > 255) {
      throw new RangeError(`Cannot write DHCP option ${name}: ${written.length} bytes`);
    }
    bytes.push(code, written.length, ...written);
  }
  return Uint8Array.from([...bytes, ...more, END]);
}

function exactly(size: number, bytes: Uint8Array, what: string): void {
  if (bytes.length !== size) {
    throw new RangeError(`Cannot read ${what}: ${bytes.length} of ${size} bytes`);
  }
}

function readUint(size: 1 | 2 | 4): (bytes: Uint8Array, what: string) => number {
  return (bytes, what) => {
    exactly(size, bytes, what);
    return bytes.reduce((number, byte) => number * 256 + byte, 0);
  };
}

function writeUint(size: 1 | 2 | 4): (value: number) => Uint8Array {
  return (value) => {
    const bytes = new Uint8Array(4);
    new DataView(bytes.buffer).setUint32(0, value);
    return bytes.subarray(4 - size);
  };
}

function readIp(bytes: Uint8Array, what: string): string {
  exactly(4, bytes, what);
  return formatIpv4(bytes);
}

function readIps(bytes: Uint8Array, what: string): string[] {
  if (bytes.length % 4 !== 0) throw new RangeError(`Cannot read ${what}: ${bytes.length} bytes`);
  return Array.from(
    { length: bytes.length / 4 },
    (_, at) => formatIpv4(bytes.subarray(at * 4, at * 4 + 4)),
  );
}

function writeIps(addresses: readonly string[]): Uint8Array {
  return Uint8Array.from(addresses.flatMap((address) => [...parseIpv4(address)]));
}

function readMask(bytes: Uint8Array, what: string): number {
  exactly(4, bytes, what);
  return maskPrefix(bytes);
}

function writeMask(prefix: number): Uint8Array {
  return parseIpv4(networkOf({ address: "255.255.255.255", prefix }).address);
}

/** Decodes a text option. Some servers append zero bytes, which clients must remove (RFC 2132). */
function readText(bytes: Uint8Array): string {
  return new TextDecoder().decode(bytes).replace(/(?<!\0)\0+$/, "");
}

function writeText(text: string): Uint8Array {
  return new TextEncoder().encode(text);
}

/**
 * Decodes classless routes (RFC 3442). Each has a prefix length, the significant bytes of the
 * destination, and a router.
 */
function readRoutes(bytes: Uint8Array, what: string): Dhcp4Route[] {
  const routes: Dhcp4Route[] = [];
  for (let at = 0; at < bytes.length;) {
    const prefix = bytes[at] ?? 0;
    const significant = Math.ceil(prefix / 8);
    if (prefix > 32 || bytes.length - at < 1 + significant + 4) {
      throw new RangeError(
        `Cannot read ${what}: prefix length ${prefix} in ${bytes.length - at} bytes`,
      );
    }
    const destination = new Uint8Array(4);
    destination.set(bytes.subarray(at + 1, at + 1 + significant));
    const gateway = formatIpv4(bytes.subarray(at + 1 + significant, at + 5 + significant));
    routes.push({ ...networkOf({ address: formatIpv4(destination), prefix }), gateway });
    at += 5 + significant;
  }
  return routes;
}

function writeRoutes(routes: readonly Dhcp4Route[]): Uint8Array {
  return Uint8Array.from(routes.flatMap(({ address, prefix, gateway }) => [
    prefix,
    ...parseIpv4(address).subarray(0, Math.ceil(prefix / 8)),
    ...parseIpv4(gateway),
  ]));
}

/** A DHCPv4 message (RFC 2131) for Ethernet. Absent addresses are `0.0.0.0`. */
export interface Dhcp4Message {
  readonly op: "request" | "reply";
  /** 32-bit transaction ID. */
  readonly xid: number;
  /** Seconds since the client started the exchange. */
  readonly secs: number;
  /** Whether the server should broadcast its reply. */
  readonly broadcastReply: boolean;
  /** The current address of the client, for which it answers ARP requests. */
  readonly clientIp: string;
  /** The address that the server assigns. */
  readonly yourIp: string;
  readonly relayIp: string;
  readonly mac: string;
  readonly options: Dhcp4Options;
  /** Descriptions of received options that were left out because they are malformed. */
  readonly faults?: readonly string[];
  /** Codes of received options that are not supported. */
  readonly unknown?: readonly number[];
}

/** Values of option 53. */
export const DHCP4_TYPE = {
  DISCOVER: 1,
  OFFER: 2,
  REQUEST: 3,
  DECLINE: 4,
  ACK: 5,
  NAK: 6,
  RELEASE: 7,
} as const;

/** UDP ports of server and client. */
export const DHCP4_PORT = { SERVER: 67, CLIENT: 68 } as const;

/** Offsets in a message. */
const AT = {
  op: 0,
  htype: 1,
  hlen: 2,
  xid: 4,
  secs: 8,
  flags: 10,
  ciaddr: 12,
  yiaddr: 16,
  siaddr: 20,
  giaddr: 24,
  chaddr: 28,
  sname: 44,
  file: 108,
  cookie: 236,
  options: 240,
} as const;
const COOKIE = 0x63825363;
const ETHERNET = 1;
const BROADCAST = 0x8000;
/** Messages are padded to BOOTP's minimum size, because old relays drop shorter ones. */
const MINIMUM_SIZE = 300;

/**
 * Encodes a message. `boot` has what a PXE client loads, and its options as bytes.
 * @throws {RangeError} when an option is too long
 */
export function encodeDhcp4(
  message: Dhcp4Message,
  boot?: { server: string; file: string; options: readonly number[] },
): Uint8Array<ArrayBuffer> {
  const options = writeOptions(message.options, boot?.options);
  const bytes = new Uint8Array(Math.max(MINIMUM_SIZE, AT.options + options.length));
  const view = new DataView(bytes.buffer);
  bytes.set([message.op === "request" ? 1 : 2, ETHERNET, 6]);
  view.setUint32(AT.xid, message.xid);
  view.setUint16(AT.secs, Math.min(message.secs, 0xffff));
  view.setUint16(AT.flags, message.broadcastReply ? BROADCAST : 0);
  bytes.set(parseIpv4(message.clientIp), AT.ciaddr);
  bytes.set(parseIpv4(message.yourIp), AT.yiaddr);
  bytes.set(parseIpv4(message.relayIp), AT.giaddr);
  bytes.set(parseMac(message.mac), AT.chaddr);
  if (boot) {
    bytes.set(parseIpv4(boot.server), AT.siaddr);
    bytes.set(writeText(boot.file), AT.file);
  }
  view.setUint32(AT.cookie, COOKIE);
  bytes.set(options, AT.options);
  return bytes;
}

/**
 * Decodes a message, including options in the file and server name fields (option 52).
 *
 * @throws {RangeError} naming the essential field that is missing, too long or has a wrong size
 * @throws {SyntaxError} when it is not a DHCP message for Ethernet
 */
export function decodeDhcp4(bytes: Uint8Array): Dhcp4Message {
  if (bytes.length < AT.options) {
    throw new RangeError(`Cannot read DHCP message: ${bytes.length} of ${AT.options} bytes`);
  }
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  if (view.getUint32(AT.cookie) !== COOKIE) {
    throw new SyntaxError("Cannot read DHCP message: no magic cookie");
  }
  const op = bytes[AT.op];
  if (op !== 1 && op !== 2) throw new SyntaxError(`Cannot read DHCP message: op ${op}`);
  if (bytes[AT.htype] !== ETHERNET || bytes[AT.hlen] !== 6) {
    throw new SyntaxError(`Cannot read DHCP message: hardware type ${bytes[AT.htype]}`);
  }
  const ip = (at: number) => formatIpv4(bytes.subarray(at, at + 4));
  return {
    op: op === 1 ? "request" : "reply",
    xid: view.getUint32(AT.xid),
    secs: view.getUint16(AT.secs),
    broadcastReply: (view.getUint16(AT.flags) & BROADCAST) !== 0,
    clientIp: ip(AT.ciaddr),
    yourIp: ip(AT.yiaddr),
    relayIp: ip(AT.giaddr),
    mac: formatMac(bytes.subarray(AT.chaddr, AT.chaddr + 6)),
    ...readOptions(rawDhcp4Options(bytes)),
  };
}

/** Collects the options of all areas in the order of RFC 3396: options, file, server name. */
export function rawDhcp4Options(bytes: Uint8Array): Map<number, number[]> {
  const found = new Map<number, number[]>();
  collectOptions(bytes.subarray(AT.options), "options", found);
  const overload = found.get(DHCP4_OPTION.OVERLOAD);
  if (overload === undefined) return found;
  const areas = overload.length === 1 ? overload[0] : undefined;
  if (areas === undefined || areas < 1 || areas > 3) {
    throw new RangeError(`Cannot read DHCP option overload: ${overload.join(" ")}`);
  }
  if (areas & 1) collectOptions(bytes.subarray(AT.file, AT.cookie), "file", found);
  if (areas & 2) collectOptions(bytes.subarray(AT.sname, AT.file), "server name", found);
  return found;
}
