import assert from "node:assert/strict";
import { linearizableFault, type Operation } from "./testing/linearizable.ts";

const write = (value: string, fromMs: number, toMs: number): Operation => (
  { kind: "write", value, fromMs, toMs }
);
const read = (value: string, fromMs: number, toMs: number): Operation => (
  { kind: "read", value, fromMs, toMs }
);

const CASES: readonly { name: string; history: Operation[]; fault?: RegExp }[] = [
  { name: "accepts reads of the initial value", history: [read("", 0, 1), read("", 2, 3)] },
  { name: "accepts a read after a write", history: [write("a", 0, 1), read("a", 2, 3)] },
  {
    name: "accepts the old and the new value during a write",
    history: [write("a", 0, 1), write("b", 2, 9), read("a", 3, 4), read("b", 5, 6)],
  },
  {
    name: "accepts any order of concurrent writes",
    history: [write("a", 0, 9), write("b", 0, 9), read("b", 10, 11), read("b", 12, 13)],
  },
  {
    name: "accepts that a write of unknown outcome takes effect late or never",
    history: [write("a", 0, Infinity), write("b", 1, Infinity), read("", 2, 3), read("b", 90, 91)],
  },
  {
    name: "rejects an old value after a newer one was read",
    history: [write("a", 0, 1), write("b", 2, 3), read("b", 4, 5), read("a", 6, 7)],
    fault: /"a" was seen until 6, and "b" from 3|"b" was set and replaced/,
  },
  {
    name: "rejects a stale read after a completed write",
    history: [write("a", 0, 1), write("b", 2, 3), read("a", 4, 5)],
    fault: /"b" was set and replaced by 3, while the value was always "a"/,
  },
  {
    name: "rejects a lost write",
    history: [write("a", 0, 1), read("", 2, 3)],
    fault: /the value was always/,
  },
  {
    name: "rejects a value that changes back",
    history: [
      write("a", 0, 20),
      write("b", 0, 20),
      read("a", 1, 2),
      read("b", 3, 4),
      read("a", 5, 6),
    ],
    fault: /"a"|"b"/,
  },
  {
    name: "rejects a value that was never written",
    history: [read("x", 0, 1)],
    fault: /never written/,
  },
  {
    name: "rejects a value that is read before it is written",
    history: [read("a", 0, 1), write("a", 2, 3)],
    fault: /before it was written/,
  },
];

for (const { name, history, fault } of CASES) {
  Deno.test(`linearizableFault() ${name}`, () => {
    const found = linearizableFault(history);
    if (fault) assert.match(found ?? "", fault);
    else assert.equal(found, undefined);
  });
}

Deno.test("linearizableFault() agrees with a brute-force search on random histories", () => {
  let refused = 0;
  for (let round = 0; round < 3_000; round++) {
    const history = randomHistory();
    const fault = linearizableFault(history);
    if (fault !== undefined) refused++;
    assert.equal(fault === undefined, tryAll(history, ""), JSON.stringify(history));
  }
  assert.ok(refused > 300 && refused < 2_700, `${refused} of 3,000 refused`);
});

function randomHistory(): Operation[] {
  const time = () => Math.floor(Math.random() * 100) + Math.random();
  const values = ["a", "b", "c"];
  const writes = values.map((value) => {
    const fromMs = time();
    const toMs = Math.random() < 0.2 ? Infinity : fromMs + time() / 2;
    return write(value, fromMs, toMs);
  });
  const reads = Array.from({ length: 3 }, () => {
    const fromMs = time();
    const value = ["", ...values][Math.floor(Math.random() * 4)]!;
    return read(value, fromMs, fromMs + time() / 2);
  });
  return [...writes, ...reads];
}

/**
 * Returns whether the remaining operations have a valid order. A write of unknown outcome may be
 * omitted.
 */
function tryAll(left: readonly Operation[], value: string): boolean {
  if (left.every(({ kind, toMs }) => kind === "write" && toMs === Infinity)) return true;
  const firstEnd = Math.min(...left.map(({ toMs }) => toMs));
  return left.some((operation, index) => {
    if (operation.fromMs > firstEnd) return false;
    if (operation.kind === "read" && operation.value !== value) return false;
    return tryAll(left.toSpliced(index, 1), operation.value);
  });
}
