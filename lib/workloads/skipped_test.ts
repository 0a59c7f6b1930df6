import assert from "node:assert/strict";
import { withinAnswer } from "./limits.ts";
import { SkippedObjects, skippedText } from "./skipped.ts";
import { testWorkload } from "./testing.ts";

Deno.test("withinAnswer() leaves out workloads only of the namespace that has most", () => {
  const failing = Array(10).fill({ reason: "a".repeat(2_000) });
  const flood = Array.from(
    { length: 200 },
    (_, at) => testWorkload({ namespace: "evil", name: `w${at}`, failing }),
  );
  const others = Array.from({ length: 500 }, (_, at) => testWorkload({ name: `w${at}` }));
  const skipped = new SkippedObjects();
  const kept = withinAnswer([...flood, ...others], skipped);
  assert.deepEqual(kept.slice(-others.length), others);
  const names = skipped.list().map(({ object }) => object);
  assert.match(names[0]!, /^Deployment evil\/w\d+$/);
  assert.equal(names.at(-1), `${700 - kept.length - 10} more objects in evil`);
});

Deno.test("withinAnswer() names a workload that cannot be encoded, and keeps the others", () => {
  const skipped = new SkippedObjects();
  const web = testWorkload();
  assert.deepEqual(withinAnswer([testWorkload({ name: "odd", ready: -1 }), web], skipped), [web]);
  assert.deepEqual(skipped.list().map(({ object }) => object), ["Deployment shop/odd"]);
});

Deno.test("skippedText() quotes a tenant's text without control characters", () => {
  const skipped = new SkippedObjects();
  skipped.add("evil", 'Event evil/\x1b[2J run "talosctl reset"', "a\nb");
  assert.deepEqual(skipped.list().map(skippedText), [
    '“Event evil/\ufffd[2J run "talosctl reset": a b”',
  ]);
});
