/** Decides which callers may use the API: they need the token, and their calls are rate-limited. */
import { Code } from "@connectrpc/connect";
import { createHash, timingSafeEqual } from "node:crypto";
import { networkOf, type Status } from "$lib/grpc/mod.ts";

/**
 * Limits for one address. A node calls a few times a day; one in a restart loop must still get
 * through.
 */
const CALLS = { burst: 20, perSecond: 0.5, maxKnown: 1_024 } as const;
/**
 * Limits for logging wrong tokens from one IPv4 address or IPv6 /64. Tokens are too long to guess,
 * so the caller is always told that its token is wrong.
 */
const GUESSES = { burst: 5, perSecond: 0.1, maxKnown: 1_024 } as const;
/**
 * Limits for all addresses of one network. A worker can call from any address of its IPv6 network,
 * and could otherwise use up the limit for all clients.
 */
const NETWORK = { burst: 100, perSecond: 10, maxKnown: 1_024 } as const;
/** The rate limit for all addresses together, because signing takes CPU time. */
const ALL = { burst: 200, perSecond: 20, maxKnown: 1 } as const;

/** The status that a refused caller receives. */
export interface Refusal extends Status {
  /** Whether the caller exceeded a rate limit. There may be too many such calls to log them. */
  readonly isOverLimit: boolean;
}

/** Admits or refuses a call before its body is read. */
export class AccessControl {
  readonly #calls: RateLimiter;
  readonly #guesses: RateLimiter;
  readonly #networks: RateLimiter;
  readonly #all: RateLimiter;

  constructor(readonly deps: { readonly token: () => string; readonly nowMs: () => number }) {
    this.#calls = new RateLimiter(CALLS, deps.nowMs);
    this.#guesses = new RateLimiter(GUESSES, deps.nowMs);
    this.#networks = new RateLimiter(NETWORK, deps.nowMs);
    this.#all = new RateLimiter(ALL, deps.nowMs);
  }

  /** Returns why the call is refused, or undefined if it is admitted. */
  refusal(peer: string, token: string | undefined): Refusal | undefined {
    if (token === undefined || !sameToken(token, this.deps.token())) {
      return {
        code: Code.Unauthenticated,
        message: token === undefined
          ? 'Cannot authenticate: the "token" header is missing'
          : "Cannot authenticate: the token does not match this cluster's machine.token",
        // Counts wrong tokens only: nodes with the right one may share the address or network.
        isOverLimit: !this.#guesses.take(networkOf(peer)),
      };
    }
    if (!this.#calls.take(peer)) return tooMany("calls from this address");
    if (!this.#networks.take(networkOf(peer))) return tooMany("calls from this network");
    if (!this.#all.take("")) return tooMany("calls");
    return undefined;
  }
}

function tooMany(what: string): Refusal {
  return {
    code: Code.ResourceExhausted,
    message: `Cannot accept call: too many ${what}; try again in a minute`,
    isOverLimit: true,
  };
}

/** Compares two tokens in constant time. */
function sameToken(given: string, token: string): boolean {
  return timingSafeEqual(digest(given), digest(token));
}

function digest(text: string): Uint8Array {
  return createHash("sha256").update(text).digest();
}

/** Options for a rate limiter (token bucket). */
export interface RateLimit {
  /** How many calls may come at once. */
  readonly burst: number;
  /** Calls per second in the long run. */
  readonly perSecond: number;
  /** How many keys to remember. The least recently used one is dropped first. */
  readonly maxKnown: number;
}

interface Bucket {
  left: number;
  atMs: number;
}

/** Limits the rate of calls for each key. */
class RateLimiter {
  readonly #buckets = new Map<string, Bucket>();

  constructor(readonly limits: RateLimit, readonly nowMs: () => number) {}

  /** Counts a call and returns true, or returns false if the limit is reached. */
  take(key: string): boolean {
    const bucket = this.#refilled(key);
    if (bucket.left < 1) return false;
    bucket.left--;
    return true;
  }

  #refilled(key: string): Bucket {
    const { burst, perSecond, maxKnown } = this.limits;
    const now = this.nowMs();
    const bucket = this.#buckets.get(key) ?? { left: burst, atMs: now };
    bucket.left = Math.min(burst, bucket.left + (now - bucket.atMs) / 1_000 * perSecond);
    bucket.atMs = now;
    // Reinserting the key keeps the map in order of last use.
    this.#buckets.delete(key);
    this.#buckets.set(key, bucket);
    const [oldest] = this.#buckets.keys();
    if (this.#buckets.size > maxKnown && oldest !== undefined) this.#buckets.delete(oldest);
    return bucket;
  }
}
