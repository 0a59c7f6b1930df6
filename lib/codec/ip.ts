/**
 * Formats an IPv4 address.
 * @throws {RangeError} when there are not four bytes
 */
export function formatIpv4(bytes: Uint8Array): string {
  if (bytes.length !== 4) throw new RangeError(`Cannot read IPv4 address: ${bytes.length} bytes`);
  return bytes.join(".");
}

/**
 * Parses an IPv4 address.
 * @throws {SyntaxError} when it is invalid
 */
export function parseIpv4(text: string): Uint8Array<ArrayBuffer> {
  const parts = /^(\d{1,3})\.(\d{1,3})\.(\d{1,3})\.(\d{1,3})$/.exec(text)?.slice(1).map(Number);
  if (!parts || parts.some((part) => part > 255)) {
    throw new SyntaxError(`Cannot read IPv4 address: ${JSON.stringify(text)}`);
  }
  return Uint8Array.from(parts);
}

/**
 * Formats an IPv6 address as RFC 5952 recommends.
 * @throws {RangeError} when there are not sixteen bytes
 */
export function formatIpv6(bytes: Uint8Array): string {
  if (bytes.length !== 16) throw new RangeError(`Cannot read IPv6 address: ${bytes.length} bytes`);
  const view = new DataView(bytes.buffer, bytes.byteOffset, 16);
  const groups = Array.from({ length: 8 }, (_, at) => view.getUint16(at * 2).toString(16));
  const { start, length } = longestZeros(groups);
  if (length < 2) return groups.join(":");
  return `${groups.slice(0, start).join(":")}::${groups.slice(start + length).join(":")}`;
}

function longestZeros(groups: string[]): { start: number; length: number } {
  let best = { start: 0, length: 0 };
  let run = 0;
  groups.forEach((group, at) => {
    run = group === "0" ? run + 1 : 0;
    if (run > best.length) best = { start: at - run + 1, length: run };
  });
  return best;
}

/**
 * Parses an IPv6 address without zone.
 * @throws {SyntaxError} when it is invalid
 */
export function parseIpv6(text: string): Uint8Array<ArrayBuffer> {
  const fault = () => new SyntaxError(`Cannot read IPv6 address: ${JSON.stringify(text)}`);
  const halves = withoutDotted(text, fault).split("::");
  if (halves.length > 2) throw fault();
  const [head = [], tail = []] = halves.map((half) => half === "" ? [] : half.split(":"));
  const missing = 8 - head.length - tail.length;
  if (halves.length === 2 ? missing < 1 : missing !== 0) throw fault();
  const groups = [...head, ...Array<string>(missing).fill("0"), ...tail];
  if (!groups.every((group) => /^[0-9a-fA-F]{1,4}$/.test(group))) throw fault();
  const bytes = new Uint8Array(16);
  const view = new DataView(bytes.buffer);
  groups.forEach((group, at) => view.setUint16(at * 2, parseInt(group, 16)));
  return bytes;
}

/** Converts a trailing IPv4 address, as in `::ffff:10.0.0.1`, to two groups. */
function withoutDotted(text: string, fault: () => Error): string {
  const at = text.lastIndexOf(":");
  if (at < 0 || !text.includes(".")) return text;
  let bytes: Uint8Array;
  try {
    bytes = parseIpv4(text.slice(at + 1));
  } catch {
    throw fault();
  }
  const [a = 0, b = 0, c = 0, d = 0] = bytes;
  return `${text.slice(0, at + 1)}${(a << 8 | b).toString(16)}:${(c << 8 | d).toString(16)}`;
}

/**
 * Parses an IPv4 or IPv6 address.
 * @throws {SyntaxError} when it is invalid
 */
export function parseIp(text: string): Uint8Array<ArrayBuffer> {
  return text.includes(":") ? parseIpv6(text) : parseIpv4(text);
}

/**
 * Formats an address of four or sixteen bytes.
 * @throws {RangeError} for another length
 */
export function formatIp(bytes: Uint8Array): string {
  return bytes.length === 16 ? formatIpv6(bytes) : formatIpv4(bytes);
}

/**
 * Returns the canonical text of an address.
 * @throws {SyntaxError} when it is invalid
 */
export function canonicalIp(text: string): string {
  return formatIp(parseIp(text));
}

export interface IpPrefix {
  readonly address: string;
  readonly prefix: number;
}

/**
 * Parses an address with prefix length, such as `10.0.0.2/24` or `fd00::2/64`. Returns the
 * canonical text of the address, so that it can be compared with that of the kernel.
 * @throws {SyntaxError} when it is invalid
 */
export function parseCidr(text: string): IpPrefix {
  const [address = "", prefix = "", ...rest] = text.split("/");
  const bytes = parseIp(address);
  if (rest.length > 0 || !/^\d{1,3}$/.test(prefix) || Number(prefix) > bytes.length * 8) {
    throw new SyntaxError(`Cannot read address with prefix length: ${JSON.stringify(text)}`);
  }
  return { address: formatIp(bytes), prefix: Number(prefix) };
}

/** Like `parseCidr`, but an address without prefix length means only this address. */
export function parseHostCidr(text: string): IpPrefix {
  if (text.includes("/")) return parseCidr(text);
  const bytes = parseIp(text);
  return { address: formatIp(bytes), prefix: bytes.length * 8 };
}

/** Returns the network of an address: all bits after the prefix are zero. */
export function networkOf({ address, prefix }: IpPrefix): IpPrefix {
  const bytes = parseIp(address).map((byte, at) => byte & maskByte(prefix, at));
  return { address: formatIp(bytes), prefix };
}

/** Returns the byte at index `at` of a netmask with `prefix` leading ones. */
function maskByte(prefix: number, at: number): number {
  return 0xff << (8 - Math.max(0, Math.min(8, prefix - at * 8))) & 0xff;
}

/** Whether an address is in a network. False for another address family. */
export function isInNetwork(address: string, { address: network, prefix }: IpPrefix): boolean {
  const ours = parseIp(address);
  const theirs = parseIp(network);
  return ours.length === theirs.length &&
    ours.every((byte, at) => ((byte ^ theirs[at]!) & maskByte(prefix, at)) === 0);
}

/**
 * Returns the prefix length of a netmask.
 * @throws {RangeError} when its ones are not contiguous
 */
export function maskPrefix(mask: Uint8Array): number {
  const bits = Array.from(mask, (octet) => octet.toString(2).padStart(8, "0")).join("");
  if (!/^1*0*$/.test(bits)) throw new RangeError(`Cannot read netmask: ${mask.join(".")}`);
  const end = bits.indexOf("0");
  return end < 0 ? bits.length : end;
}

/**
 * Returns the prefix length of an IPv4 address by its class, the default when there is no
 * netmask.
 */
export function classPrefix(address: string): number {
  const [first = 0] = parseIpv4(address);
  return first < 128 ? 8 : first < 192 ? 16 : 24;
}

/** Formats a hardware address of any length, such as `52:54:00:12:34:56`. */
export function formatMac(bytes: Uint8Array): string {
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(":");
}

/**
 * Parses a hardware address of six bytes.
 * @throws {SyntaxError} when it is invalid
 */
export function parseMac(text: string): Uint8Array<ArrayBuffer> {
  if (!/^([0-9a-f]{2}:){5}[0-9a-f]{2}$/i.test(text)) {
    throw new SyntaxError(`Cannot read MAC address: ${JSON.stringify(text)}`);
  }
  return Uint8Array.from(text.split(":"), (byte) => parseInt(byte, 16));
}

/** Returns a name or an address as the host of a URL, where an IPv6 address needs brackets. */
export function urlHost(host: string): string {
  const isBareIpv6 = host.includes(":") && !host.startsWith("[");
  return isBareIpv6 ? `[${host}]` : host;
}

/** Returns `host:port`, or `[host]:port` for an IPv6 address. */
export function hostAndPort(host: string, port: number | string): string {
  return `${urlHost(host)}:${port}`;
}
