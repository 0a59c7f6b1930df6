import assert from "node:assert/strict";
import { deadlineMs, formatTimeout, parseTimeout } from "./request.ts";

const RULES = { unaryMs: 1_000, imagePullMs: 30_000, maxMs: 60_000 };
const UNARY = "/machine.MachineService/Version";
const STREAM = "/machine.MachineService/Logs";
const UPGRADE = "/machine.MachineService/Upgrade";

for (
  const [text, ms] of [["5S", 5_000], ["250m", 250], ["2H", 7_200_000], ["1M", 60_000], [
    "500000u",
    500,
  ], ["1000000n", 1]] as const
) {
  Deno.test(`parseTimeout() returns ${ms} ms for ${text}`, () =>
    assert.equal(parseTimeout(text), ms));
}

for (const text of ["", "5", "S", "-5S", "123456789S", "5s", "5S "]) {
  Deno.test(`parseTimeout() rejects "${text}"`, () => {
    assert.throws(() => parseTimeout(text), SyntaxError);
  });
}

Deno.test("formatTimeout() uses at most eight digits, and parseTimeout() reads the result", () => {
  assert.equal(formatTimeout(1234.2), "1235m");
  assert.equal(parseTimeout(formatTimeout(200_000_000)), 200_000_000);
});

Deno.test("deadlineMs() limits long deadlines, adds a default to unary calls, and none to streams", () => {
  assert.equal(deadlineMs("5S", UNARY, RULES), 5_000);
  assert.equal(deadlineMs("5H", STREAM, RULES), 60_000);
  assert.equal(deadlineMs(undefined, UNARY, RULES), 1_000);
  assert.equal(deadlineMs(undefined, STREAM, RULES), undefined);
});

Deno.test("deadlineMs() has a longer default for upgrades, which pull an image first", () => {
  assert.equal(deadlineMs(undefined, UPGRADE, RULES), 30_000);
  assert.equal(deadlineMs("5S", UPGRADE, RULES), 5_000);
});
