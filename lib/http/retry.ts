/** The policy for repeating a request to a registry, to S3 or to the Kubernetes API. */
import { type Clock, retry, systemClock } from "$lib/clock/mod.ts";

/** A server that asks for a longer pause has a quota or an outage, which the user should see. */
const MAX_PAUSE_MS = 60_000;

export interface RetryPolicy {
  readonly isTransient: (error: unknown) => boolean;
  /** The pause after the first failure, unless the server names one. It doubles each time. */
  readonly firstPauseMs: number;
  /** The number of attempts. */
  readonly times: number;
  /** No attempt starts later than this after the first. Default: no limit. */
  readonly limitMs?: number;
  readonly signal?: AbortSignal;
  readonly clock?: Pick<Clock, "sleep" | "monotonic">;
}

/** Whether a response with this status means that the same request may succeed later. */
export function isTransientStatus(status: number): boolean {
  return [408, 429, 500, 502, 503, 504].includes(status);
}

/** Returns the pause that a response's `Retry-After` header asks for, if it has a valid one. */
export function retryAfterMs(headers: Headers): number | undefined {
  const value = headers.get("retry-after") ?? "";
  if (/^\d+$/.test(value)) return Number(value) * 1_000;
  if (!value.endsWith(" GMT")) return undefined;
  // This machine's clock may differ from the server's.
  const ms = Date.parse(value) - (Date.parse(headers.get("date") ?? "") || systemClock.now());
  return Number.isNaN(ms) ? undefined : Math.max(0, ms);
}

/**
 * Calls `attempt` until it succeeds. An error's `retryAfterMs` property sets the next pause.
 *
 * @throws the last error, as soon as the next pause would exceed a limit
 */
export function retryRequest<T>(attempt: () => Promise<T>, policy: RetryPolicy): Promise<T> {
  const { isTransient, firstPauseMs, times, limitMs = Infinity, clock = systemClock } = policy;
  const deadlineMs = clock.monotonic() + limitMs;
  const fits = (pauseMs = 0) => pauseMs <= Math.min(MAX_PAUSE_MS, deadlineMs - clock.monotonic());
  return retry(attempt, {
    isRetriable: (error) => isTransient(error) && fits(requestedPauseMs(error)),
    pauseMs: (failures, error) => requestedPauseMs(error) ?? firstPauseMs * 2 ** (failures - 1),
    times,
    clock,
    signal: policy.signal,
  });
}

function requestedPauseMs(error: unknown): number | undefined {
  return (error as { readonly retryAfterMs?: number } | undefined)?.retryAfterMs;
}
