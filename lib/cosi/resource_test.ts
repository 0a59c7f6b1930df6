import assert from "node:assert/strict";
import { frozenCopy, oncePerSpec, sameValue } from "./resource.ts";

Deno.test("frozenCopy() freezes deeply and does not change the original", () => {
  const original = { list: [{ a: 1 }], none: undefined };
  const copy = frozenCopy(original);
  assert.deepEqual(copy, { list: [{ a: 1 }] });
  assert.ok(Object.isFrozen(copy) && Object.isFrozen(copy.list) && Object.isFrozen(copy.list[0]));
  original.list.push({ a: 2 });
  assert.equal(copy.list.length, 1);
});

Deno.test("frozenCopy() returns its own results unchanged", () => {
  const copy = frozenCopy({ deep: { er: 1 } });
  assert.equal(frozenCopy(copy), copy);
  assert.equal(frozenCopy({ deep: copy.deep }).deep, copy.deep);
});

Deno.test("frozenCopy() keeps a field named __proto__", () => {
  const original = JSON.parse('{"__proto__": {"polluted": true}}');
  const copy = frozenCopy(original);
  assert.equal(Object.getPrototypeOf(copy), Object.prototype);
  assert.ok(sameValue(copy, original));
});

Deno.test("oncePerSpec() caches results for frozen specs only", () => {
  let times = 0;
  const size = oncePerSpec((list: readonly number[]) => (times++, list.length));
  const spec = frozenCopy([1, 2]);
  assert.deepEqual([size(spec), size(spec), times], [2, 2, 1]);
  const own = [1];
  assert.equal(size(own), 1);
  own.push(2);
  assert.deepEqual([size(own), times], [2, 3]);
});

for (
  const [a, b, same] of [
    [{ a: 1, b: [1, 2] }, { b: [1, 2], a: 1 }, true],
    [{ a: 1 }, { a: 1, b: 2 }, false],
    [{ a: 1, b: 2 }, { a: 1, c: 2 }, false],
    [[1, 2], [2, 1], false],
    [[], {}, false],
    [null, {}, false],
    [NaN, NaN, true],
    ["1", 1, false],
  ] as const
) {
  Deno.test(`sameValue() of ${JSON.stringify(a)} and ${JSON.stringify(b)} is ${same}`, () => {
    assert.equal(sameValue(a, b), same);
  });
}
