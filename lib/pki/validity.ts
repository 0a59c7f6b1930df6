/** When a certificate is valid, and when to renew it. */
import { ProblemError } from "$lib/problems/mod.ts";

export interface Validity {
  readonly notBefore: Date;
  readonly notAfter: Date;
}

const SECOND_MS = 1_000;
const HOUR_MS = 3_600_000;
/**
 * Maximum time by which certificates are backdated. A machine without time servers whose hardware
 * clock has local time is up to 14 hours ahead or 12 hours behind.
 */
const MAX_BACKDATE_MS = 24 * HOUR_MS;

/** Converts hours to milliseconds. */
export function hoursMs(hours: number): number {
  return hours * HOUR_MS;
}

/**
 * Returns a validity that ends `lifetimeMs` after `now`. It starts up to a day before `now`, at
 * most two thirds of the lifetime, for machines whose clocks are behind. Certificates store whole
 * seconds.
 */
export function validity(now: Date, lifetimeMs: number): Validity {
  if (!(lifetimeMs >= SECOND_MS)) {
    throw new RangeError(
      `Cannot set the certificate's validity: a lifetime of ${lifetimeMs} ms is less than 1 s`,
    );
  }
  const backdateMs = Math.min(MAX_BACKDATE_MS, lifetimeMs * 2 / 3);
  return {
    notBefore: wholeSeconds(now.getTime() - backdateMs),
    notAfter: wholeSeconds(now.getTime() + lifetimeMs),
  };
}

/** Thrown when the CA is not valid now, so that nothing that it signs would be valid. */
export class OutsideValidityError extends ProblemError {
  override readonly name = "OutsideValidityError";
  constructor({ notBefore, notAfter }: Validity, now: Date) {
    // Without the time of day, because callers log the message again when it changes.
    const detail = `Cannot issue a certificate on ${now.toISOString().slice(0, 10)}: the CA is ` +
      `valid only from ${notBefore.toISOString()} to ${notAfter.toISOString()}`;
    super({ code: "time.wrongClock", subject: "", detail });
  }
}

/**
 * Returns a validity within that of the CA, because a certificate is invalid once its CA has
 * expired.
 *
 * @throws {OutsideValidityError} if the CA is not valid now
 */
export function validityWithin(ca: Validity, now: Date, lifetimeMs: number): Validity {
  const leftMs = ca.notAfter.getTime() - now.getTime();
  if (now < ca.notBefore || leftMs < SECOND_MS) throw new OutsideValidityError(ca, now);
  const { notBefore, notAfter } = validity(now, Math.min(lifetimeMs, leftMs));
  return { notBefore: notBefore < ca.notBefore ? ca.notBefore : notBefore, notAfter };
}

/**
 * Returns the time to renew a certificate: after 70 % of its validity. With `validity` and a
 * lifetime under 36 hours, that is half of the lifetime after `now`. Returns `now` if that time has
 * passed, or if the certificate is not valid yet because the clock of its issuer was ahead.
 */
export function renewAt(notBefore: Date, notAfter: Date, now: Date): Date {
  if (now < notBefore) return now;
  const dueMs = notBefore.getTime() + (notAfter.getTime() - notBefore.getTime()) * 0.7;
  return new Date(Math.max(dueMs, now.getTime()));
}

/** The period in which a certificate is used, in milliseconds since 1970. */
export interface UsePeriod {
  readonly fromMs: number;
  readonly renewAtMs: number;
}

/** Returns the period in which to use a certificate with this validity. */
export function usePeriod({ notBefore, notAfter }: Validity, now: Date): UsePeriod {
  return {
    fromMs: notBefore.getTime(),
    renewAtMs: renewAt(notBefore, notAfter, now).getTime(),
  };
}

/**
 * Whether to use the certificate now. False once renewal is due, and before its validity starts,
 * which means that the clock was set back.
 */
export function isUsable(nowMs: number, { fromMs, renewAtMs }: UsePeriod): boolean {
  return nowMs >= fromMs && nowMs < renewAtMs;
}

function wholeSeconds(ms: number): Date {
  return new Date(Math.floor(ms / SECOND_MS) * SECOND_MS);
}
