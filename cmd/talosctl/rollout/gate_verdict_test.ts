import assert from "node:assert/strict";
import { judgeCheck } from "./gate_verdict.ts";

const QUIET = { symptom: undefined, failingProbe: undefined, pauseMs: 2_000 };
const TERMS = {
  scope: { hosts: ["w1"], isDisruptive: false },
  isFinal: true,
  notBeforeMs: 1_000,
  probesDeadlineMs: 5_000,
};

Deno.test("judgeCheck() passes only a check that started after the earliest time", () => {
  const early = judgeCheck(QUIET, TERMS, { startMs: 900, endMs: 1_100 });
  assert.deepEqual(early, { hasPassed: false, pauseMs: 10 });
  assert.ok(judgeCheck(QUIET, TERMS, { startMs: 1_000, endMs: 1_100 }).hasPassed);
});

Deno.test("judgeCheck() waits for a failing probe until its deadline", () => {
  const failing = { ...QUIET, failingProbe: "a probe is failing" };
  assert.deepEqual(judgeCheck(failing, TERMS, { startMs: 4_000, endMs: 4_900 }), {
    hasPassed: false,
    pauseMs: 2_000,
    reason: "waiting: a probe is failing",
  });
  assert.ok(judgeCheck(failing, TERMS, { startMs: 4_900, endMs: 5_000 }).hasPassed);
});
