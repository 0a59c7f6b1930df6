import assert from "node:assert/strict";
import { startTime } from "./mod.ts";

Deno.test("startTime() parses a process name with spaces and parentheses", () => {
  const rest = Array.from({ length: 30 }, (_, index) => String(index + 4)).join(" ");
  assert.equal(startTime(`42 (a) b (c)) S ${rest}`), "22");
});

Deno.test("startTime() returns undefined for a zombie once its last thread has ended", () => {
  const stat = (threads: number) => `42 (x) Z ${"0 ".repeat(16)}${threads} 0 22 0`;
  assert.equal(startTime(stat(2)), "22");
  assert.equal(startTime(stat(1)), undefined);
});
