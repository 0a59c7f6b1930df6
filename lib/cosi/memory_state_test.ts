// @isolated It sets a flag of V8.
import assert from "node:assert/strict";
import v8 from "node:v8";
import vm from "node:vm";
import {
  type ConformanceFixture,
  readConformance,
  writeConformance,
} from "./testing/conformance.ts";
import { MemoryState, WATCH_HISTORY } from "./memory_state.ts";
import { isStateError, type Kind, until } from "./resource.ts";

const NOTE: Kind<{ text: string }> = { namespace: "test", type: "Notes.test.example.org" };

function conformanceFixture(): ConformanceFixture {
  const state = new MemoryState({ history: 64 });
  return { writer: state, reader: state, history: 64, kind: NOTE };
}

for (const { name, run } of [...readConformance, ...writeConformance]) {
  Deno.test(`MemoryState: ${name}`, () => run(conformanceFixture()));
}

Deno.test("MemoryState separates kinds of the same name in two namespaces", async () => {
  const state = new MemoryState();
  await state.create(NOTE, "a", { text: "here" });
  assert.equal(await state.resource({ ...NOTE, namespace: "other" }, "a"), undefined);
});

Deno.test("MemoryState keeps the version when an unchanged spec has undefined fields", async () => {
  const state = new MemoryState();
  const kind: Kind = { namespace: "test", type: "Things.test.example.org" };
  const spec = { a: undefined, items: [{ b: 1, c: undefined }] };
  await state.create(kind, "x", spec);
  await state.update(kind, "x", spec);
  assert.equal((await state.resource(kind, "x"))?.metadata.version, 1);
});

Deno.test("MemoryState rejects specs that are not plain data", async () => {
  const state = new MemoryState();
  const kind: Kind = { namespace: "test", type: "Things.test.example.org" };
  const cyclic: Record<string, unknown> = {};
  cyclic.self = cyclic;
  for (const spec of [new Map(), () => 1, { at: new Date() }, cyclic]) {
    await assert.rejects(state.create(kind, "x", spec), (error) => isStateError(error, "invalid"));
  }
});

Deno.test("MemoryState limits the memory for a watcher that does not read 100,000 events", async () => {
  const state = new MemoryState();
  const text = "x".repeat(1_000);
  await state.create(NOTE, "a", { text });
  const slow = state.watch(NOTE);
  assert.equal((await slow.next()).value?.type, "created");
  let fast = 0;
  const stop = new AbortController();
  const reading = (async () => {
    for await (const { resource } of state.watch(NOTE, { signal: stop.signal })) {
      assert.equal(resource.metadata.version, ++fast);
    }
  })();
  const before = await liveBytes();
  for (let i = 0; i < 100_000; i++) {
    await state.update(NOTE, "a", { text: `${i}${text}` });
    // Let the fast reader run. The slow one never requests the next event.
    if (i % 500 === 0) await new Promise((resolve) => setTimeout(resolve, 0));
  }
  await new Promise((resolve) => setTimeout(resolve, 0));
  const grown = await liveBytes() - before;
  assert.equal(fast, 100_001, "the watcher that reads misses nothing");
  assert.ok(grown < 8 * 1024 * 1024, `heap grew by ${grown} bytes`);
  await assert.rejects(slow.next(), (error) => {
    return isStateError(error, "overrun") &&
      (error as Error).message ===
        "Cannot continue watching: the reader is 100000 changes behind, but only " +
          `${WATCH_HISTORY} are kept`;
  });
  stop.abort();
  await reading;
});

Deno.test("MemoryState releases the memory of a watcher that ended", async () => {
  const state = new MemoryState();
  const before = await liveBytes();
  for (let i = 0; i < 20_000; i++) {
    const stop = new AbortController();
    const events = state.watch(NOTE, { signal: stop.signal });
    const next = events.next();
    stop.abort();
    assert.equal((await next).done, true);
  }
  const grown = await liveBytes() - before;
  assert.ok(grown < 1024 * 1024, `heap grew by ${grown} bytes`);
});

Deno.test("until() waits for a matching spec and rejects when its signal is aborted", async () => {
  const state = new MemoryState();
  const wanted = until(
    state,
    NOTE,
    "a",
    AbortSignal.timeout(60_000),
    (spec) => spec?.text === "yes",
  );
  await state.create(NOTE, "a", { text: "no" });
  await state.update(NOTE, "a", { text: "yes" });
  assert.deepEqual(await wanted, { text: "yes" });
  await assert.rejects(until(state, NOTE, "b", AbortSignal.timeout(20)), { name: "TimeoutError" });
});

v8.setFlagsFromString("--expose-gc");
const collect: () => void = vm.runInNewContext("gc");

/** Returns the size of live objects after a full garbage collection. */
export async function liveBytes(): Promise<number> {
  // Promises that have just settled can only be collected in a later turn.
  await new Promise((resolve) => setTimeout(resolve, 0));
  collect();
  return v8.getHeapStatistics().used_heap_size;
}
