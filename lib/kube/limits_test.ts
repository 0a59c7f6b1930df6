import assert from "node:assert/strict";
import {
  MAX_OBJECT_BYTES,
  memorySize,
  ObjectTooLargeError,
  parseObject,
  parseWhole,
} from "./limits.ts";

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
  assert.equal(object.isTruncated, true);
});

Deno.test("parseObject() lowers its limits for many values that each are within them", () => {
  const name = "n".repeat(253);
  const containers = Array(20).fill({ args: Array(20).fill("a".repeat(4_000)) });
  const object = parsed({ metadata: { name }, spec: { containers, nodeName: "w1" } });
  assert.ok(memorySize(object) <= MAX_OBJECT_BYTES / 4);
  assert.deepEqual([object.metadata.name, object.spec.nodeName], [name, "w1"]);
});

Deno.test("parseObject() keeps its limit for large maps in short lists of lists", () => {
  const keys = Array.from({ length: 64 }, (_, at) => `${at}`.padEnd(300, "k"));
  const labels = Object.fromEntries(keys.map((key) => [key, ""]));
  const object = parsed({ terms: Array(8).fill(Array(8).fill(labels)) });
  assert.ok(memorySize(object) <= MAX_OBJECT_BYTES / 4);
});

Deno.test("parseObject() cuts a name so that it can be a part of a URL", () => {
  assert.doesNotThrow(() => encodeURIComponent(parsed({ name: "😀".repeat(2_100) }).name));
});

Deno.test("parseObject() reads an object with 10,000 levels", () => {
  const json = `{"kind":"Deep","spec":${"[".repeat(10_000)}${"]".repeat(10_000)}}`;
  assert.ok(JSON.stringify(parseObject(json)).length < 200);
});

const EMPTY_VOLUMES = Array(38).fill({ name: "v", projected: { sources: Array(1_024).fill({}) } });

Deno.test("parseObject() counts empty entries, and truncates only the section that has them", () => {
  const status = { conditions: Array(100).fill({ type: "Ready" }) };
  const object = parsed({ spec: { volumes: EMPTY_VOLUMES }, status });
  assert.ok(memorySize(object) <= MAX_OBJECT_BYTES / 4);
  assert.deepEqual([object.isTruncated, object.status], [true, status]);
});

Deno.test("parseObject() bounds an object with many large top-level fields", () => {
  const fields = Array.from({ length: 200 }, (_, at) => [`k${at}`, Array(1_000).fill({})]);
  const object = parsed(Object.fromEntries(fields));
  assert.ok(object.isTruncated && memorySize(object) < 1.01 * MAX_OBJECT_BYTES);
});

Deno.test("parseObject() keeps only the selected fields, and drops entries without any", () => {
  const claim = { persistentVolumeClaim: { claimName: "data" } };
  const volumes = [...EMPTY_VOLUMES, ...Array(2_000).fill({ name: "v" }), { name: "c", ...claim }];
  const json = JSON.stringify({ kind: "Pod", spec: { volumes, nodeName: "w1" } });
  const fields = { spec: { volumes: { persistentVolumeClaim: true }, nodeName: true } } as const;
  assert.deepEqual(parseObject(json, fields), { spec: { volumes: [claim], nodeName: "w1" } });
});

Deno.test("parseObject() agrees with JSON.parse() on escapes, whitespace and literals", () => {
  const value = { 'a"\\': ["\\", '"]}', '\\\\"', "ü😀\n", -1.5e3, true, null, [], {}], b: 0 };
  for (const indent of [0, 2]) {
    const json = JSON.stringify({ first: value, second: value }, null, indent);
    assert.deepEqual(parseObject(json), JSON.parse(json));
    assert.deepEqual(parseObject(json, { second: true }), { second: value });
  }
});

Deno.test("parseObject() throws a SyntaxError for JSON that is invalid or ends early", () => {
  const json = '{"a":[1,{"b":"c\\""}],"d":true}';
  const starts = Array.from(json, (_, length) => json.slice(0, length));
  for (const text of [...starts, "<html>", '{"a":1,}', "{a:1}"]) {
    assert.throws(() => parseObject(text), SyntaxError, text);
    assert.throws(() => parseObject(text, { other: true }), SyntaxError, text);
  }
});

Deno.test("parseWhole() names an object with too many values instead of parsing it", () => {
  const objectOf = (count: number) =>
    JSON.stringify({ metadata: { namespace: "evil", name: "big" }, spec: Array(count).fill({}) });
  assert.equal(parseWhole<{ spec: unknown[] }>(objectOf(50_000)).spec.length, 50_000);
  assert.throws(() => parseWhole(objectOf(500_000)), ObjectTooLargeError);
  assert.throws(() => parseWhole(objectOf(500_000)), /evil\/big/);
});
