import assert from "node:assert/strict";
import { MAX_OBJECT_LENGTH, parseObject } from "./limits.ts";

function parsed<T>(object: T) {
  return parseObject<T>(JSON.stringify(object));
}

Deno.test("parseObject() keeps an ordinary object", () => {
  const object = { metadata: { name: "web" }, spec: { replicas: 2, args: ["a"], none: null } };
  assert.deepEqual(parsed(object), object);
});

Deno.test("parseObject() cuts a string and a list in a small object", () => {
  assert.equal(parsed({ list: [{ text: "a".repeat(5_000) }] }).list[0]?.text.length, 4_096);
  assert.equal(parsed({ map: { list: Array(2_000).fill(0) } }).map.list.length, 1_024);
});

Deno.test("parseObject() cuts a string, a list and a map, and keeps what follows them", () => {
  const names = Array.from({ length: 50_000 }, (_, at) => `k${at}`);
  const map = Object.fromEntries(names.map((name) => [name, ""]));
  const object = parsed({ text: "a".repeat(1e6), list: names, map, status: { phase: "Running" } });
  assert.equal(object.text, `${"a".repeat(4_095)}…`);
  assert.deepEqual([object.list.length, Object.keys(object.map).length], [1_024, 1_024]);
  assert.deepEqual(object.status, { phase: "Running" });
  assert.ok(object.originalLength! > 1e6);
});

Deno.test("parseObject() lowers its limits for many values that each are within them", () => {
  const name = "n".repeat(253);
  const containers = Array(20).fill({ args: Array(20).fill("a".repeat(4_000)) });
  const object = parsed({ metadata: { name }, spec: { containers, nodeName: "w1" } });
  assert.ok(JSON.stringify(object).length <= MAX_OBJECT_LENGTH);
  assert.deepEqual([object.metadata.name, object.spec.nodeName], [name, "w1"]);
});

Deno.test("parseObject() keeps its limit for large maps in short lists of lists", () => {
  const keys = Array.from({ length: 64 }, (_, at) => `${at}`.padEnd(300, "k"));
  const labels = Object.fromEntries(keys.map((key) => [key, ""]));
  const object = parsed({ terms: Array(8).fill(Array(8).fill(labels)) });
  assert.ok(JSON.stringify(object).length <= MAX_OBJECT_LENGTH);
});

Deno.test("parseObject() cuts a name so that it can be a part of a URL", () => {
  assert.doesNotThrow(() => encodeURIComponent(parsed({ name: "😀".repeat(2_100) }).name));
});

Deno.test("parseObject() reads an object with 10,000 levels", () => {
  const json = `{"kind":"Deep","spec":${"[".repeat(10_000)}${"]".repeat(10_000)}}`;
  assert.ok(JSON.stringify(parseObject(json)).length < 200);
});
