/**
 * Conformance tests for implementations of `State`:
 *
 *     for (const { name, run } of readConformance) {
 *       Deno.test(`MemoryState ${name}`, () => run({ writer, reader, history, kind }));
 *     }
 *
 * `readConformance` only tests reading, so it also suits a state behind the API.
 *
 * @module
 */
import assert from "node:assert/strict";
import {
  isStateError,
  isTombstone,
  type Kind,
  type Resource,
  type ResourceEvent,
  type State,
  type StateFault,
  type StateReader,
} from "../resource.ts";

/** The states under test. `reader` shows the resources of `writer`. */
export interface ConformanceFixture {
  readonly writer: State;
  readonly reader: StateReader;
  /** Number of changes per kind that are kept for slow watchers. */
  readonly history: number;
  /** The kind of the resources in the tests of reading. */
  readonly kind: Kind<NoteSpec>;
}

/** The spec of these resources. */
export interface NoteSpec {
  readonly text: string;
}

export interface ConformanceCase {
  readonly name: string;
  run(world: ConformanceFixture): Promise<void>;
}

/** Tests of reading and watching. */
export const readConformance: readonly ConformanceCase[] = [
  {
    name: "returns undefined for a missing resource",
    async run({ reader, kind }) {
      assert.equal(await reader.resource(kind, "absent"), undefined);
    },
  },
  {
    name: "returns a resource with its metadata and spec",
    async run({ writer, reader, kind }) {
      await writer.create(kind, "a", { text: "one" });
      await writer.update(kind, "a", { text: "two" });
      await writer.addFinalizer(kind, "a", 'k8s.StaticPodStatus("a")');
      const { metadata, spec } = await must(reader.resource(kind, "a"));
      assert.deepEqual(spec, { text: "two" });
      const { namespace, type, id, version, phase, finalizers } = metadata;
      assert.deepEqual({ namespace, type, id, version, phase, finalizers }, {
        namespace: kind.namespace,
        type: kind.type,
        id: "a",
        version: 3,
        phase: "running",
        finalizers: ['k8s.StaticPodStatus("a")'],
      });
    },
  },
  {
    name: "lists a kind sorted by id",
    async run({ writer, reader, kind }) {
      assert.deepEqual(await reader.list(kind), []);
      for (const id of ["c", "a", "b"]) await writer.create(kind, id, { text: id });
      const ids = (await reader.list(kind)).map(({ metadata }) => metadata.id);
      assert.deepEqual(ids, ["a", "b", "c"]);
    },
  },
  {
    name: "watch of a kind yields the existing resources, then each change",
    async run({ writer, reader, kind }) {
      for (const id of ["b", "a"]) await writer.create(kind, id, { text: id });
      await using watch = follow(reader, kind);
      assert.deepEqual(await watch.take(2), ["created a 1", "created b 1"]);
      await writer.update(kind, "a", { text: "new" });
      await writer.teardown(kind, "b");
      await writer.destroy(kind, "b");
      await writer.create(kind, "c", { text: "c" });
      assert.deepEqual(await watch.take(4), [
        "updated a 2",
        "updated b 2 tearingDown",
        "destroyed b 2 tearingDown",
        "created c 1",
      ]);
    },
  },
  {
    name: "watch of one ID yields only that resource",
    async run({ writer, reader, kind }) {
      await writer.create(kind, "a", { text: "a" });
      await using watch = follow(reader, kind, "a");
      assert.deepEqual(await watch.take(1), ["created a 1"]);
      await writer.create(kind, "b", { text: "b" });
      await writer.update(kind, "a", { text: "new" });
      assert.deepEqual(await watch.take(1), ["updated a 2"]);
    },
  },
  {
    name: "watch of a missing ID starts with a tombstone",
    async run({ writer, reader, kind }) {
      await using watch = follow(reader, kind, "late");
      const [first] = await watch.takeEvents(1);
      assert.equal(first?.type, "destroyed");
      assert.ok(isTombstone(first?.resource as Resource));
      await writer.create(kind, "late", { text: "now" });
      assert.deepEqual(await watch.take(1), ["created late 1"]);
    },
  },
  {
    name: "watch ends when its signal is aborted",
    async run({ reader, kind }) {
      const over = new AbortController();
      const events = reader.watch(kind, { signal: over.signal });
      const next = events.next();
      setTimeout(() => over.abort(), 10);
      assert.deepEqual(await next, { value: undefined, done: true });
    },
  },
];

/** Tests of a complete state. */
export const writeConformance: readonly ConformanceCase[] = [
  {
    name: "create starts at version 1 and rejects a duplicate ID",
    async run({ writer, kind }) {
      const { metadata } = await writer.create(kind, "a", { text: "a" }, { owner: "o" });
      assert.equal(metadata.version, 1);
      assert.equal(metadata.owner, "o");
      await refuses("conflict", writer.create(kind, "a", { text: "b" }));
    },
  },
  {
    name: "update with an equal spec keeps the version and creates no event",
    async run({ writer, kind }) {
      await writer.create(kind, "a", { text: "a" });
      await using watch = follow(writer, kind);
      assert.deepEqual(await watch.take(1), ["created a 1"]);
      assert.equal((await writer.update(kind, "a", { text: "a" })).metadata.version, 1);
      assert.equal((await writer.update(kind, "a", { text: "b" })).metadata.version, 2);
      assert.deepEqual(await watch.take(1), ["updated a 2"]);
    },
  },
  {
    name: "update rejects an old version, a missing resource and one that is being torn down",
    async run({ writer, kind }) {
      await refuses("notFound", writer.update(kind, "a", { text: "a" }));
      await writer.create(kind, "a", { text: "a" });
      await writer.update(kind, "a", { text: "b" }, { version: 1 });
      await refuses("conflict", writer.update(kind, "a", { text: "c" }, { version: 1 }));
      await writer.teardown(kind, "a");
      await refuses("phase", writer.update(kind, "a", { text: "d" }));
    },
  },
  {
    name: "only its owner can change a resource that has one",
    async run({ writer, kind }) {
      await writer.create(kind, "a", { text: "a" }, { owner: "mine" });
      for (const owner of ["", "other"]) {
        await refuses("owner", writer.update(kind, "a", { text: "b" }, { owner }));
        await refuses("owner", writer.teardown(kind, "a", { owner }));
        await refuses("owner", writer.destroy(kind, "a", { owner }));
      }
      await writer.destroy(kind, "a", { owner: "mine" });
    },
  },
  {
    name: "a resource with a finalizer cannot be destroyed",
    async run({ writer, kind }) {
      await writer.create(kind, "a", { text: "a" });
      await writer.addFinalizer(kind, "a", "holder");
      await refuses("conflict", writer.destroy(kind, "a"));
      assert.equal(await writer.teardown(kind, "a"), false);
      await refuses("phase", writer.addFinalizer(kind, "a", "late"));
      await writer.removeFinalizer(kind, "a", "holder");
      assert.equal(await writer.teardown(kind, "a"), true);
      await writer.destroy(kind, "a");
      await refuses("notFound", writer.destroy(kind, "a"));
    },
  },
  {
    name: "a finalizer can be removed twice, but not after the resource was destroyed",
    async run({ writer, kind }) {
      await writer.create(kind, "a", { text: "a" });
      await writer.addFinalizer(kind, "a", "holder");
      await writer.removeFinalizer(kind, "a", "holder");
      await writer.removeFinalizer(kind, "a", "holder");
      await writer.destroy(kind, "a");
      await refuses("notFound", writer.removeFinalizer(kind, "a", "holder"));
    },
  },
  {
    name: "one of fifty concurrent updates succeeds, and watchers see increasing versions",
    async run({ writer, kind }) {
      await writer.create(kind, "a", { text: "start" });
      await using watch = follow(writer, kind);
      assert.deepEqual(await watch.take(1), ["created a 1"]);
      for (let version = 1; version <= 20; version++) {
        const tries = Array.from(
          { length: 50 },
          (_, index) => writer.update(kind, "a", { text: `${version} by ${index}` }, { version }),
        );
        const results = await Promise.allSettled(tries);
        assert.equal(results.filter(({ status }) => status === "fulfilled").length, 1);
        for (const result of results) {
          if (result.status === "rejected") assert.ok(isStateError(result.reason, "conflict"));
        }
      }
      const seen = await watch.take(20);
      assert.deepEqual(seen, Array.from({ length: 20 }, (_, i) => `updated a ${i + 2}`));
    },
  },
  {
    name: "one of several concurrent destroys succeeds",
    async run({ writer, kind }) {
      await writer.create(kind, "a", { text: "a" });
      const tries = Array.from({ length: 50 }, () => writer.destroy(kind, "a"));
      const results = await Promise.allSettled(tries);
      assert.equal(results.filter(({ status }) => status === "fulfilled").length, 1);
      for (const result of results) {
        if (result.status === "rejected") assert.ok(isStateError(result.reason, "notFound"));
      }
    },
  },
  {
    name: "a watcher that missed more changes than are kept gets an error",
    async run({ writer, kind, history }) {
      await writer.create(kind, "a", { text: "0" });
      const events = writer.watch(kind);
      await events.next();
      for (let i = 1; i <= history; i++) await writer.update(kind, "a", { text: `${i}` });
      assert.equal((await events.next()).value?.resource.metadata.version, 2);
      for (let i = 0; i < 2; i++) await writer.update(kind, "a", { text: `more ${i}` });
      await refuses("overrun", events.next());
    },
  },
  {
    name: "returned resources never change",
    async run({ writer, kind }) {
      const spec = { text: "a" };
      const resource = await writer.create(kind, "a", spec);
      spec.text = "changed by the caller";
      assert.equal((await must(writer.resource(kind, "a"))).spec.text, "a");
      assert.throws(() => Object.assign(resource.spec, { text: "x" }), TypeError);
      assert.throws(() => Object.assign(resource.metadata, { version: 9 }), TypeError);
    },
  },
];

async function must<T>(value: Promise<T | undefined>): Promise<T> {
  const known = await value;
  assert.ok(known);
  return known;
}

async function refuses(kind: StateFault, action: Promise<unknown>): Promise<void> {
  await assert.rejects(action, (error) => isStateError(error, kind), kind);
}

interface Followed extends AsyncDisposable {
  /**
   * Returns the next events as strings such as `updated a 2`, with the phase unless it is
   * running.
   */
  take(count: number): Promise<string[]>;
  takeEvents(count: number): Promise<ResourceEvent[]>;
}

/** Returns a watch that can be read event by event. */
function follow(reader: StateReader, kind: Kind, id?: string): Followed {
  const over = new AbortController();
  const { signal } = over;
  const events = reader.watch(kind, id === undefined ? { signal } : { id, signal });
  const takeEvents = async (count: number): Promise<ResourceEvent[]> => {
    const taken: ResourceEvent[] = [];
    while (taken.length < count) {
      const { value, done } = await events.next();
      if (done) break;
      taken.push(value);
    }
    return taken;
  };
  return {
    takeEvents,
    async take(count) {
      return (await takeEvents(count)).map(({ type, resource: { metadata } }) => {
        const phase = metadata.phase === "running" ? "" : ` ${metadata.phase}`;
        return `${type} ${metadata.id} ${metadata.version}${phase}`;
      });
    },
    async [Symbol.asyncDispose]() {
      over.abort();
      await events.return();
    },
  };
}
