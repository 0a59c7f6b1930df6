/** The lease of DHCPv4 and DHCPv6: its values, its times and its routes. */
import { type Dhcp4Route, networkOf } from "$lib/codec/mod.ts";

/** A DHCP lease. All times are from the monotonic clock. */
export interface Lease {
  readonly address: string;
  readonly prefix: number;
  /** Address of the server, or its DUID in hexadecimal for DHCPv6. */
  readonly server: string;
  readonly routers: readonly string[];
  readonly routes: readonly Dhcp4Route[];
  readonly dns: readonly string[];
  readonly hostname?: string;
  readonly domains: readonly string[];
  /** Further domains to search, which are not those of the host. */
  readonly search?: readonly string[];
  readonly ntp?: readonly string[];
  readonly mtu?: number;
  /** When to ask this server for renewal (T1). */
  readonly renewAtMs: number;
  /** When to ask any server (T2). */
  readonly rebindAtMs: number;
  /** When the address expires; Infinity if never. */
  readonly expiresAtMs: number;
  /** Descriptions of malformed options that are not used. */
  readonly faults?: readonly string[];
  /** Valid options that are not used, for the log. */
  readonly unused?: readonly string[];
}

/** Returns the given lists without the empty ones. */
export function filled<K extends string>(
  lists: Record<K, readonly string[]>,
): { [P in K]?: readonly string[] } {
  const entries = Object.entries<readonly string[]>(lists).filter(([, { length }]) => length > 0);
  return Object.fromEntries(entries) as { [P in K]?: readonly string[] };
}

/** Leases by link index, IPv4 first. */
export type Leases = ReadonlyMap<number, readonly Lease[]>;

const MIN_RENEW_MS = 5_000;
const INFINITE_SECONDS = 0xffffffff;

/** Lifetimes as sent by the server. T1 and T2 are optional. */
export interface LeaseSeconds {
  readonly leaseSeconds: number;
  readonly renewSeconds?: number | undefined;
  readonly rebindSeconds?: number | undefined;
}

/** Converts lifetimes received at `nowMs`. */
export function leaseTimes(
  { leaseSeconds, renewSeconds, rebindSeconds }: LeaseSeconds,
  nowMs: number,
): Pick<Lease, "renewAtMs" | "rebindAtMs" | "expiresAtMs"> {
  const isInfinite = leaseSeconds === INFINITE_SECONDS;
  const leaseMs = isInfinite ? Infinity : Math.max(leaseSeconds * 1_000, 2 * MIN_RENEW_MS);
  const { renewMs, rebindMs } = renewal(leaseMs, renewSeconds, rebindSeconds);
  return {
    renewAtMs: nowMs + renewMs,
    rebindAtMs: nowMs + rebindMs,
    expiresAtMs: nowMs + leaseMs,
  };
}

/**
 * Returns the server's T1 and T2 if they are in order, otherwise 50 % and 87.5 % of the lease time.
 * If the server's T2 is earlier than that T1, T1 is half of T2.
 */
function renewal(leaseMs: number, t1?: number, t2?: number): { renewMs: number; rebindMs: number } {
  if (leaseMs === Infinity) return { renewMs: Infinity, rebindMs: Infinity };
  const rebind = (t2 ?? 0) * 1_000;
  const rebindMs = rebind > MIN_RENEW_MS && rebind < leaseMs ? rebind : leaseMs * 0.875;
  const renew = (t1 ?? 0) * 1_000;
  const defaultMs = (leaseMs / 2 < rebindMs ? leaseMs : rebindMs) / 2;
  const renewMs = renew >= MIN_RENEW_MS && renew < rebindMs ? renew : defaultMs;
  return { renewMs: Math.max(MIN_RENEW_MS, renewMs), rebindMs };
}

/** Returns the remaining lifetime in seconds, or undefined if the lease never expires. */
export function secondsLeft(lease: Lease, nowMs: number): number | undefined {
  if (lease.expiresAtMs === Infinity) return undefined;
  return Math.max(1, Math.round((lease.expiresAtMs - nowMs) / 1_000));
}

/** Returns the routes of option 121, or else a default route through the first router. */
export function leaseRoutes(lease: Lease): readonly Dhcp4Route[] {
  // RFC 3442: option 121 overrides option 3.
  if (lease.routes.length > 0) {
    return lease.routes.map((route) => ({ ...route, ...networkOf(route) }));
  }
  const [gateway] = lease.routers;
  return gateway === undefined ? [] : [{ address: "0.0.0.0", prefix: 0, gateway }];
}
