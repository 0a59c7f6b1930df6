import assert from "node:assert/strict";
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { Election, type ElectionOptions } from "./election.ts";
import { KubeError } from "./objects.ts";

/** A simulated API server with one lease. It rejects updates of an old version. */
class LeaseServer {
  // deno-lint-ignore no-explicit-any
  lease: any;
  unreachable = false;
  #version = 0;

  put(spec: object): void {
    this.lease = { metadata: { resourceVersion: String(++this.#version) }, spec };
  }

  get kube(): ElectionOptions["kube"] {
    const answer = <T>(work: () => T): Promise<T> =>
      this.unreachable ? Promise.reject(new Error("no route to host")) : Promise.resolve(work());
    return {
      find: () => answer(() => structuredClone(this.lease)),
      create: (_type, _place, { spec }: never) => answer(() => this.put(spec) as never),
      patch: (_type, _place, { metadata, spec }: never) => {
        if ((metadata as { resourceVersion: string }).resourceVersion !== String(this.#version)) {
          return Promise.reject(new KubeError(409, "Conflict", "another has written"));
        }
        return answer(() => this.put({ ...this.lease.spec, ...spec as object }) as never);
      },
    };
  }
}

/** Returns a clock that skips all waits. Calls `each` after each of them. */
function quickClock(each: (now: number) => void): Clock {
  let now = Date.parse("2026-01-05T12:00:00Z");
  return {
    ...systemClock,
    now: () => now,
    monotonic: () => now,
    sleep: async (ms) => {
      now += ms;
      each(now);
      // Let the other candidates run.
      await new Promise((resolve) => setTimeout(resolve, 0));
    },
  };
}

const NAMES = { namespace: "talos-system", name: "lease", identity: "me" };
const TIMES = { durationMs: 60_000, periodMs: 5_000 };

Deno.test("Election acquires a lease that was not renewed for its duration, regardless of its timestamps", async () => {
  const server = new LeaseServer();
  // The clock of the holder is one day ahead.
  const renewTime = "2026-01-06T12:00:00.000000Z";
  server.put({ holderIdentity: "other", leaseDurationSeconds: 30, renewTime, leaseTransitions: 4 });
  const start = Date.parse("2026-01-05T12:00:00Z");
  const clock = quickClock(() => {});
  const over = new AbortController();
  const election = new Election({ ...NAMES, ...TIMES, kube: server.kube, log: () => {}, clock });
  await election.hold(over.signal, () => {
    const waitedMs = clock.monotonic() - start;
    assert.ok(waitedMs > 30_000 && waitedMs <= 40_000, `${waitedMs}`);
    assert.equal(server.lease.spec.holderIdentity, "me");
    assert.equal(server.lease.spec.leaseTransitions, 5);
    over.abort();
    return Promise.resolve();
  });
  assert.equal(server.lease.spec.holderIdentity, "");
});

Deno.test("Election does not take a lease that is being renewed", async () => {
  const server = new LeaseServer();
  const renew = () => server.put({ holderIdentity: "other", leaseDurationSeconds: 30 });
  renew();
  const over = new AbortController();
  let waits = 0;
  const clock = quickClock(() => {
    if (++waits % 5 === 0) renew();
    if (waits === 100) over.abort();
  });
  const logged: string[] = [];
  const log = (line: string) => void logged.push(line);
  const election = new Election({ ...NAMES, ...TIMES, kube: server.kube, log, clock });
  await election.hold(over.signal, () => assert.fail("it is held by another"));
  assert.deepEqual(logged, ['waiting for lease "lease", held by other']);
});

Deno.test("Election aborts the work before the lease expires when renewals time out", async () => {
  const server = new LeaseServer();
  const over = new AbortController();
  const clock = quickClock(() => {});
  let slow = false;
  const kube: ElectionOptions["kube"] = {
    ...server.kube,
    // `find` succeeds shortly before its timeout, and then `patch` times out.
    patch: async (_type, _place, _patch, { timeoutMs = 0 } = {}) => {
      await clock.sleep(timeoutMs, over.signal);
      throw new Error("timed out");
    },
    find: async (type, place, options) => {
      if (slow) await clock.sleep(0.9 * (options?.timeoutMs ?? 0), over.signal);
      return await server.kube.find(type, place, options);
    },
  };
  const election = new Election({ ...NAMES, ...TIMES, kube, log: () => {}, clock });
  await election.hold(over.signal, async (held) => {
    const renewedAt = Date.parse(server.lease.spec.renewTime);
    slow = true;
    await new Promise<void>((resolve) => held.addEventListener("abort", () => resolve()));
    const afterMs = clock.monotonic() - renewedAt;
    assert.ok(afterMs >= TIMES.durationMs * 2 / 3 && afterMs < TIMES.durationMs, `${afterMs}`);
    over.abort();
  });
});

Deno.test("Election stops the work before another candidate can start, and restarts it later", async () => {
  const server = new LeaseServer();
  const over = new AbortController();
  const clock = quickClock(() => {});
  const logged: string[] = [];
  const log = (line: string) => void logged.push(line);
  const election = new Election({ ...NAMES, ...TIMES, kube: server.kube, log, clock });
  let terms = 0;
  await election.hold(over.signal, async (held) => {
    if (++terms === 2) return over.abort();
    const renewedAt = Date.parse(server.lease.spec.renewTime);
    server.unreachable = true;
    await new Promise<void>((resolve) => held.addEventListener("abort", () => resolve()));
    assert.ok(clock.monotonic() - renewedAt < TIMES.durationMs);
    server.unreachable = false;
  });
  assert.equal(terms, 2);
  assert.deepEqual(logged, [
    ...[
      'acquired lease "lease"',
      "no route to host",
      'lost lease "lease": it was not renewed in time',
    ],
    'acquired lease "lease"',
  ]);
});
