/** A reply of an NTP server (RFC 5905). Timestamps are the original 64 bits. */
export interface NtpReply {
  /** 0: none, 1 and 2: a leap second is coming, 3: the server is not synchronised. */
  readonly leap: number;
  readonly version: number;
  readonly mode: number;
  readonly stratum: number;
  /** Poll interval in seconds, as a power of two. */
  readonly poll: number;
  readonly precision: number;
  readonly rootDelayMs: number;
  readonly rootDispersionMs: number;
  /** Four bytes: a kiss code at stratum 0, otherwise the server's time source. */
  readonly referenceId: Uint8Array;
  /** The transmit timestamp of the request. */
  readonly origin: bigint;
  /** Arrival of the request by the server's clock. */
  readonly receive: bigint;
  /** Departure of the reply by the server's clock. */
  readonly transmit: bigint;
}

/** Size of a packet without extension fields. */
export const NTP_PACKET_SIZE = 48;
const VERSION = 4;
const MODE_CLIENT = 3;
const MODE_SERVER = 4;
const UNSYNCHRONISED = 3;
const MAX_STRATUM = 15;
/**
 * Maximum error of a server's clock. Windows servers claim 10 s if they follow their own clock, and
 * up to 16 s (MAXDISP of RFC 5905) more for each server above them.
 */
const MAX_ROOT_DISTANCE_MS = 60_000;

/** Encodes a request. `nonce` is its transmit timestamp, which the server returns as origin. */
export function encodeNtpRequest(nonce: bigint): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(NTP_PACKET_SIZE);
  bytes[0] = VERSION << 3 | MODE_CLIENT;
  new DataView(bytes.buffer).setBigUint64(40, nonce);
  return bytes;
}

/**
 * Decodes a packet.
 * @throws {RangeError} when it is too short
 */
export function decodeNtpReply(bytes: Uint8Array): NtpReply {
  if (bytes.length < NTP_PACKET_SIZE) {
    throw new RangeError(`Cannot read NTP packet: ${bytes.length} of ${NTP_PACKET_SIZE} bytes`);
  }
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  const first = view.getUint8(0);
  return {
    leap: first >> 6,
    version: first >> 3 & 7,
    mode: first & 7,
    stratum: view.getUint8(1),
    poll: view.getInt8(2),
    precision: view.getInt8(3),
    rootDelayMs: view.getInt32(4) / 65.536,
    rootDispersionMs: view.getUint32(8) / 65.536,
    referenceId: bytes.slice(12, 16),
    origin: view.getBigUint64(24),
    receive: view.getBigUint64(32),
    transmit: view.getBigUint64(40),
  };
}

/**
 * Codes with which a server rejects a client (RFC 5905, section 7.4). Others only describe its
 * state.
 */
const KISSES = ["DENY", "RSTR", "RATE"];

/**
 * Returns the code of a kiss-o'-death packet: `DENY`, `RSTR` or `RATE`. Returns undefined for
 * other replies.
 */
export function kissCode(reply: NtpReply): string | undefined {
  const code = stateCode(reply);
  return KISSES.find((kiss) => kiss === code);
}

/** Returns the state of a server without a valid time, such as `INIT`, if it sends one. */
function stateCode(reply: NtpReply): string | undefined {
  if (reply.stratum !== 0) return undefined;
  return String.fromCharCode(...reply.referenceId).replace(/[^\x20-\x7e]/g, "");
}

/**
 * Returns why a reply to the request with `nonce` must not be used, or undefined when it is
 * valid.
 */
export function ntpReplyFault(reply: NtpReply, nonce: bigint): string | undefined {
  if (reply.mode !== MODE_SERVER) return `mode is ${reply.mode}`;
  if (reply.version < 1 || reply.version > VERSION) return `version is ${reply.version}`;
  if (reply.origin !== nonce) return "it is for another request";
  const kiss = kissCode(reply);
  if (kiss !== undefined) return `server rejects requests with "${kiss}"`;
  const state = stateCode(reply);
  if (state) return `server is not synchronized: ${state}`;
  if (state !== undefined || reply.leap === UNSYNCHRONISED) return "server is not synchronized";
  if (reply.stratum > MAX_STRATUM) return `stratum is ${reply.stratum}`;
  if (reply.receive === 0n || reply.transmit === 0n) return "a timestamp is missing";
  if (reply.rootDelayMs / 2 + reply.rootDispersionMs > MAX_ROOT_DISTANCE_MS) {
    return `server may be off by ${Math.round(reply.rootDelayMs / 2 + reply.rootDispersionMs)} ms`;
  }
  return undefined;
}

/** Seconds between the NTP epoch (1900) and the Unix epoch (1970). */
const UNIX_EPOCH = 2_208_988_800n;
const ERA = 1n << 32n;
/**
 * 2020-01-01 in NTP seconds. Smaller numbers belong to the next era, since no server sends an
 * earlier time.
 */
const PIVOT = UNIX_EPOCH + 1_577_836_800n;
const NS = 1_000_000_000n;

/** Converts an NTP timestamp to nanoseconds since 1970, for times from 2020 to 2156. */
export function ntpToUnixNs(timestamp: bigint): bigint {
  const seconds = timestamp >> 32n;
  const unfolded = seconds < PIVOT ? seconds + ERA : seconds;
  return (unfolded - UNIX_EPOCH) * NS + ((timestamp & 0xffffffffn) * NS >> 32n);
}

/** The four timestamps of an exchange in nanoseconds since 1970. */
export interface NtpTimes {
  /** T1: departure of the request by the client's clock. */
  readonly sent: bigint;
  /** T2: arrival of the request by the server's clock. */
  readonly serverReceived: bigint;
  /** T3: departure of the reply by the server's clock. */
  readonly serverSent: bigint;
  /** T4: arrival of the reply by the client's clock. */
  readonly received: bigint;
}

/**
 * Returns how far the client's clock is behind the server's in nanoseconds, assuming symmetric
 * delays.
 */
export function clockOffsetNs(times: NtpTimes): bigint {
  return (times.serverReceived - times.sent + (times.serverSent - times.received)) / 2n;
}

/**
 * Returns the network delay of both directions in nanoseconds. Negative when a clock was changed
 * during the exchange.
 */
export function roundTripNs(times: NtpTimes): bigint {
  return times.received - times.sent - (times.serverSent - times.serverReceived);
}
