/** Queries time servers: single addresses, and all configured servers at once. */
import { createSocket } from "node:dgram";
import { lookup } from "node:dns/promises";
import { isIP } from "node:net";
import { unlessAborted } from "$lib/clock/mod.ts";
import {
  canonicalIp,
  clockOffsetNs,
  decodeNtpReply,
  encodeNtpRequest,
  kissCode,
  ntpReplyFault,
  ntpToUnixNs,
  roundTripNs,
} from "$lib/codec/mod.ts";
import { ProblemError } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";

/** Result of one query. */
export interface Measurement {
  readonly server: string;
  readonly address: string;
  readonly stratum: number;
  /** Offset of the local clock, positive if it is behind. */
  readonly offsetNs: bigint;
  readonly roundTripNs: bigint;
  /** Maximum error of the server itself. */
  readonly rootDistanceNs: bigint;
  /** Local time of the response, in nanoseconds since 1970. */
  readonly localNs: bigint;
}

export interface SntpOptions {
  readonly deadlineMs: number;
  /** The clock to measure, in nanoseconds since 1970. */
  readonly nowNs: () => bigint;
  readonly port?: number;
  readonly signal?: AbortSignal;
}

/** The server refuses to answer (kiss-o'-death). `code` is its reason, such as `RATE`. */
export class RefusedError extends Error {
  override readonly name = "RefusedError";
  constructor(server: string, readonly code: string) {
    super(`Cannot query NTP server "${server}": the server refused the query with code "${code}"`);
  }
}

const NTP_PORT = 123;

/**
 * Resolves a server name; an address is returned as it is. @throws {Error} if it is not found in
 * time
 */
export async function addressesOf(
  server: string,
  { deadlineMs, signal }: Pick<SntpOptions, "deadlineMs" | "signal">,
): Promise<readonly string[]> {
  // Use the canonical form, because the socket reports the sender in it.
  if (isIP(server)) return [server.includes("%") ? server : canonicalIp(server)];
  try {
    const ended = deadlineSignal(deadlineMs, signal);
    const found = await unlessAborted(lookup(server, { all: true }), ended);
    return found.map(({ address }) => address);
  } catch (error) {
    const reason = isTimeout(error) ? "no DNS server is responding" : messageOf(error);
    const detail = `Cannot query NTP server "${server}": ${reason}`;
    const problem = { code: "time.unknownServer", subject: "", detail } as const;
    throw new Error(detail, { cause: new ProblemError(problem, { cause: error }) });
  }
}

/**
 * Queries the first address of `server` once.
 *
 * @throws {RefusedError} if the server refuses to answer
 * @throws {Error} if there is no valid response within the deadline
 */
export async function querySntp(server: string, options: SntpOptions): Promise<Measurement> {
  const [address = server] = await addressesOf(server, options);
  return await queryAddress(server, address, options);
}

/**
 * Queries `server` at `address` once.
 *
 * @throws {RefusedError} if the server refuses to answer
 * @throws {Error} if there is no valid response within the deadline
 */
export async function queryAddress(
  server: string,
  address: string,
  options: SntpOptions,
): Promise<Measurement> {
  try {
    const ended = deadlineSignal(options.deadlineMs, options.signal);
    return await exchange(server, address, ended, options);
  } catch (error) {
    if (error instanceof RefusedError) throw error;
    const at = server === address ? "" : ` at ${address}`;
    throw new Error(`Cannot query NTP server "${server}"${at}: ${reasonOf(error)}`, {
      cause: error,
    });
  }
}

/** Aborted after the deadline, or with `signal`. */
function deadlineSignal(deadlineMs: number, signal: AbortSignal | undefined): AbortSignal {
  return AbortSignal.any([AbortSignal.timeout(deadlineMs), ...(signal ? [signal] : [])]);
}

function exchange(
  server: string,
  address: string,
  ended: AbortSignal,
  { nowNs, port = NTP_PORT }: SntpOptions,
): Promise<Measurement> {
  const socket = createSocket(isIP(address) === 6 ? "udp6" : "udp4");
  const nonce = crypto.getRandomValues(new BigUint64Array(1))[0] ?? 0n;
  let sent = 0n;
  const answered = new Promise<Measurement>((resolve, reject) => {
    socket.on("error", reject);
    socket.on("message", (bytes, from) => {
      const received = nowNs();
      // Any host may send to an open port. Only a response to our nonce counts.
      if (from.address !== address || from.port !== port || !answers(bytes, nonce)) return;
      try {
        resolve(measure(server, address, bytes, { nonce, sent, received }));
      } catch (error) {
        reject(error);
      }
    });
    const request = encodeNtpRequest(nonce);
    sent = nowNs();
    socket.send(request, port, address, (error) => {
      if (error) reject(error);
    });
  });
  return unlessAborted(answered, ended).finally(() => socket.close());
}

function answers(bytes: Uint8Array, nonce: bigint): boolean {
  try {
    return decodeNtpReply(bytes).origin === nonce;
  } catch {
    return false;
  }
}

function measure(
  server: string,
  address: string,
  bytes: Uint8Array,
  { nonce, sent, received }: { nonce: bigint; sent: bigint; received: bigint },
): Measurement {
  const reply = decodeNtpReply(bytes);
  const kiss = kissCode(reply);
  if (kiss !== undefined) throw new RefusedError(server, kiss);
  const fault = ntpReplyFault(reply, nonce);
  if (fault !== undefined) throw new SyntaxError(fault);
  const times = {
    sent,
    serverReceived: ntpToUnixNs(reply.receive),
    serverSent: ntpToUnixNs(reply.transmit),
    received,
  };
  const roundTrip = roundTripNs(times);
  if (roundTrip < 0n) {
    throw new SyntaxError("the response's timestamps are inconsistent with the local clock");
  }
  return {
    server,
    address,
    stratum: reply.stratum,
    offsetNs: clockOffsetNs(times),
    roundTripNs: roundTrip,
    rootDistanceNs: BigInt(Math.round((reply.rootDelayMs / 2 + reply.rootDispersionMs) * 1e6)),
    localNs: received,
  };
}

function isTimeout(error: unknown): boolean {
  return error instanceof DOMException && error.name === "TimeoutError";
}

function reasonOf(error: unknown): string {
  return isTimeout(error) ? "the request timed out" : messageOf(error);
}

export interface SourcesDeps {
  /** Resolves a server name. @throws {Error} if the name is unknown */
  readonly resolve: (server: string, signal: AbortSignal) => Promise<readonly string[]>;
  /** Queries `server` at `address`. @throws {RefusedError} if the server refuses to answer */
  readonly query: (
    server: string,
    address: string,
    signal: AbortSignal,
  ) => Promise<Measurement>;
  readonly monotonicNs: () => bigint;
}

/** Results of querying all servers once. */
export interface QueryResults {
  readonly measurements: readonly Measurement[];
  readonly errors: readonly unknown[];
}

/** Maximum number of addresses to query for one name, such as pool.ntp.org. */
const MAX_ADDRESSES = 4;
const MAX_SERVERS = 8;
/**
 * How long to use the addresses of a name. Servers of pool.ntp.org disappear or become wrong over
 * the months, and the remaining ones of a name may have no majority.
 */
const ADDRESSES_NS = 86_400_000_000_000n;
/** How long to wait after RATE. Doubled each time, up to a day. */
const RATE_WAIT_NS = 1_024_000_000_000n;
/**
 * How long to wait after DENY or RSTR. RFC 5905 demands forever, but one wrong response should not
 * leave a machine without time.
 */
const DENIED_WAIT_NS = 86_400_000_000_000n;

/**
 * Alternates between IPv6 and IPv4 addresses. Many networks assign IPv6 addresses without a
 * connection to the Internet, and names such as time.google.com have four of each.
 */
function alternating(addresses: readonly string[]): string[] {
  const counts = { ipv6: 0, ipv4: 0 };
  const ranked = addresses.map((address) => ({
    address,
    rank: counts[address.includes(":") ? "ipv6" : "ipv4"]++,
  }));
  return ranked.sort((a, b) => a.rank - b.rank).map(({ address }) => address);
}

/** The default server. */
export const POOL = "pool.ntp.org";
/** The only name of the pool that has IPv6 addresses. */
const POOL_WITH_IPV6 = "2.pool.ntp.org";

/** The configured servers, their addresses, and which of them must not be queried for now. */
export class Sources {
  readonly #addresses = new Map<
    string,
    { readonly found: readonly string[]; readonly sinceNs: bigint }
  >();
  /**
   * Whether to resolve POOL_WITH_IPV6 instead of POOL, which needs IPv4. Toggled after each
   * failure.
   */
  #usesIpv6Pool = false;
  readonly #refusals = new Map<string, { readonly untilNs: bigint; readonly waitNs: bigint }>();

  constructor(readonly servers: readonly string[], readonly deps: SourcesDeps) {}

  /** Queries the first MAX_SERVERS servers concurrently. */
  async query(signal: AbortSignal): Promise<QueryResults> {
    const results = await Promise.all(
      this.servers.slice(0, MAX_SERVERS).map((server) => this.#queryServer(server, signal)),
    );
    return {
      measurements: results.flatMap(({ measurements }) => measurements),
      errors: results.flatMap(({ errors }) => errors),
    };
  }

  async #queryServer(server: string, signal: AbortSignal): Promise<QueryResults> {
    let addresses: readonly string[];
    try {
      addresses = await this.#addressesOf(server, signal);
    } catch (error) {
      this.#forget(server);
      return { measurements: [], errors: [error] };
    }
    const allowed = addresses.filter((address) => !this.#isPaused(address));
    const settled = await Promise.allSettled(
      allowed.map((address) => this.#queryAddress(server, address, signal)),
    );
    const measurements = settled.flatMap((one) => one.status === "fulfilled" ? [one.value] : []);
    // The server may have a new address.
    if (measurements.length === 0) this.#forget(server);
    const errors: unknown[] = settled.flatMap((one) =>
      one.status === "rejected" ? [one.reason] : []
    );
    if (allowed.length === 0) {
      errors.push(
        new Error(`Cannot query NTP server "${server}": the server refused previous queries`),
      );
    }
    return { measurements, errors };
  }

  /** Resolves the name again before the next query. */
  #forget(server: string): void {
    this.#addresses.delete(server);
    if (server === POOL) this.#usesIpv6Pool = !this.#usesIpv6Pool;
  }

  /**
   * Addresses are kept for a day while one responds, since only samples of the same server can be
   * compared. They are kept longer if no name server responds.
   */
  async #addressesOf(server: string, signal: AbortSignal): Promise<readonly string[]> {
    const known = this.#addresses.get(server);
    const sinceNs = this.deps.monotonicNs();
    if (known && sinceNs - known.sinceNs < ADDRESSES_NS) return known.found;
    const name = server === POOL && this.#usesIpv6Pool ? POOL_WITH_IPV6 : server;
    try {
      const found = alternating(await this.deps.resolve(name, signal)).slice(0, MAX_ADDRESSES);
      this.#addresses.set(server, { found, sinceNs });
      return found;
    } catch (error) {
      if (known) return known.found;
      throw error;
    }
  }

  async #queryAddress(server: string, address: string, signal: AbortSignal): Promise<Measurement> {
    try {
      const measurement = await this.deps.query(server, address, signal);
      this.#refusals.delete(address);
      return measurement;
    } catch (error) {
      if (error instanceof RefusedError) this.#pause(address, error.code);
      throw error;
    }
  }

  #pause(address: string, code: string): void {
    const former = this.#refusals.get(address)?.waitNs ?? RATE_WAIT_NS / 2n;
    const doubled = former * 2n < DENIED_WAIT_NS ? former * 2n : DENIED_WAIT_NS;
    const waitNs = code === "RATE" ? doubled : DENIED_WAIT_NS;
    this.#refusals.set(address, { untilNs: this.deps.monotonicNs() + waitNs, waitNs });
  }

  #isPaused(address: string): boolean {
    const refusal = this.#refusals.get(address);
    return refusal !== undefined && this.deps.monotonicNs() < refusal.untilNs;
  }
}
