import assert from "node:assert/strict";
import { PROBLEM_TYPES } from "$lib/problems/mod.ts";
import { EtcdStalls, type SlowRead, stallProblems, withRead } from "./stalls.ts";

interface Pattern {
  /** In seconds: how long each read takes, and the time from one read's start to the next. */
  readonly took: number;
  readonly every: number;
  readonly count: number;
  readonly isOverloaded?: boolean;
}

/** Returns whether the problem ever outlasts its grace period, and whether it ends afterwards. */
function simulate({ took, every, count, isOverloaded = false }: Pattern) {
  let stalls: readonly SlowRead[] = [];
  let shownMs = 0;
  let isSerious = false;
  for (let second = 0; second <= took + every * count + 40; second++) {
    const nowMs = second * 1_000;
    const index = (second - took) / every;
    if (Number.isInteger(index) && index >= 0 && index < count) {
      stalls = withRead(stalls, { endMs: nowMs, tookMs: took * 1_000, isOverloaded });
    }
    shownMs = stallProblems(stalls, nowMs).length > 0 ? shownMs + 1_000 : 0;
    isSerious ||= shownMs >= PROBLEM_TYPES["etcd.stalling"].graceMs;
  }
  return { isSerious, hasEnded: shownMs === 0 };
}

const CASES: readonly [title: string, Pattern, isSerious: boolean][] = [
  ["it stops for 7 s of every 9", { took: 7, every: 9, count: 6 }, true],
  ["it does so on a busy host", { took: 7, every: 9, count: 6, isOverloaded: true }, true],
  ["it stops for 3 s of every 5", { took: 3, every: 5, count: 12 }, true],
  ["it stops for 5 s of every 30", { took: 5, every: 30, count: 5 }, true],
  ["a busy host delays every read", { took: 4, every: 5, count: 50, isOverloaded: true }, false],
  ["every read takes a second", { took: 1, every: 2, count: 100 }, false],
  ["a rebooting member causes an election", { took: 7, every: 9, count: 1 }, false],
  ["it stalls twice", { took: 7, every: 9, count: 2 }, false],
  ["each member reboots in turn", { took: 3, every: 35, count: 3 }, false],
  ["several reads wait for one defragmentation", { took: 12, every: 2, count: 5 }, false],
  ["it stalls every five minutes", { took: 7, every: 300, count: 5 }, false],
];

for (const [title, pattern, isSerious] of CASES) {
  Deno.test(`stallProblems() ${isSerious ? "raises an" : "raises no"} alarm when ${title}`, () => {
    assert.deepEqual(simulate(pattern), { isSerious, hasEnded: true });
  });
}

/** Returns an `EtcdStalls` whose reads take these times. Negative ones fail after that time. */
function withReads(seconds: number[], isUp = true) {
  let nowMs = 0;
  const drained = Promise.withResolvers<void>();
  const stalls = new EtcdStalls({
    read() {
      const took = seconds.shift() ?? 0;
      nowMs += Math.abs(took) * 1_000;
      if (seconds.length === 0) drained.resolve();
      return took < 0 ? Promise.reject(new Error("no leader")) : Promise.resolve();
    },
    isUp: () => isUp,
    isOverloaded: () => Promise.resolve(false),
    clock: { now: () => nowMs, monotonic: () => nowMs, sleep: async (ms) => void (nowMs += ms) },
  });
  return { stalls, drained: drained.promise };
}

Deno.test("EtcdStalls reports the latency that it measured while the probes ran", async () => {
  const { stalls, drained } = withReads([0, 7, 0, 6, 0, 6.5]);
  await stalls.sampleDuring(drained);
  assert.match(stalls.problems[0]?.detail ?? "", /3 times.* up to 7\.0 s \(6\.5 s on average/);
});

Deno.test("EtcdStalls ignores a lost quorum and a member that is starting", async () => {
  for (const { stalls } of [withReads([-7, -7, -7]), withReads([7, 7, 7], false)]) {
    for (let read = 0; read < 3; read++) await stalls.time().catch(() => {});
    assert.deepEqual(stalls.problems, []);
  }
});
