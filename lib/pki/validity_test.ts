import assert from "node:assert/strict";
import { hoursMs, renewAt, validity, validityWithin } from "./validity.ts";

const NOW = new Date("2026-01-02T03:04:05.678Z");
const at = (text: string): Date => new Date(`2026-01-${text}Z`);

const LIFETIMES: [string, number, Date, Date][] = [
  ["a day", hoursMs(24), at("01T11:04:05"), at("03T03:04:05")],
  ["two minutes", 120_000, at("02T03:02:45"), at("02T03:06:05")],
  ["a week", hoursMs(168), at("01T03:04:05"), at("09T03:04:05")],
];
for (const [name, lifetimeMs, notBefore, notAfter] of LIFETIMES) {
  Deno.test(`validity() backdates the start of a lifetime of ${name}, in whole seconds`, () => {
    assert.deepEqual(validity(NOW, lifetimeMs), { notBefore, notAfter });
  });
}

Deno.test("validity() rejects lifetimes under a second", () => {
  for (const bad of [0, 999, -1, NaN]) assert.throws(() => validity(NOW, bad), RangeError);
});

Deno.test("validityWithin() limits a certificate to its CA, and rejects a CA that is not valid now", () => {
  const ca = { notBefore: at("02T00:00:00"), notAfter: at("05T00:00:00") };
  const within = (now: Date) => validityWithin(ca, now, hoursMs(48));
  assert.deepEqual(within(at("02T12:00:00")), { ...ca, notAfter: at("04T12:00:00") });
  // Shortly before the CA expires, the certificate must not be due for renewal at once.
  const last = within(at("04T21:00:00"));
  assert.deepEqual(last, { notBefore: at("04T19:00:00"), notAfter: ca.notAfter });
  assert.deepEqual(
    renewAt(last.notBefore, last.notAfter, at("04T21:00:00")),
    at("04T22:30:00"),
  );
  for (const now of [at("01T23:59:59"), at("05T00:00:00"), at("06T00:00:00")]) {
    assert.throws(() => within(now), /the CA is valid only from 2026-01-02T00:00:00\.000Z to/);
  }
  assert.throws(
    () => within(new Date("1970-01-01T00:00:05Z")),
    /^OutsideValidityError: Cannot issue a certificate on 1970-01-01: .*; check .* time are correct$/,
  );
});

const RENEWALS: [string, Date, Date][] = [
  ["the time after 70 % of the validity", at("02T10:00:00"), at("02T16:48:00")],
  ["the same time when called later", at("02T16:47:59"), at("02T16:48:00")],
  ["now when that time has passed", at("02T18:00:00"), at("02T18:00:00")],
  ["now for an expired certificate", at("09T00:00:00"), at("09T00:00:00")],
  ["now for a certificate that is not valid yet", at("01T00:00:00"), at("01T00:00:00")],
];
for (const [name, now, want] of RENEWALS) {
  Deno.test(`renewAt() returns ${name}`, () => {
    assert.deepEqual(renewAt(at("02T00:00:00"), at("03T00:00:00"), now), want);
  });
}

Deno.test("renewAt() returns half of a short lifetime, and 70 % of a long one", () => {
  const parts = [[120_000, 0.5], [hoursMs(24), 0.5], [hoursMs(87_600), 0.7]] as const;
  for (const [lifetimeMs, part] of parts) {
    const { notBefore, notAfter } = validity(NOW, lifetimeMs);
    const waitMs = renewAt(notBefore, notAfter, NOW).getTime() - NOW.getTime();
    assert.ok(Math.abs(waitMs / lifetimeMs - part) < 0.01, `${waitMs} of ${lifetimeMs}`);
  }
});
