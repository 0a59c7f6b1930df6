import assert from "node:assert/strict";
import { Overlap } from "./overlap.ts";
import type { Step } from "./step.ts";

interface Trial {
  readonly field?: string;
  readonly isLast?: boolean;
  /** Whether the node only watches pods, by the second of its answer. */
  readonly answers: Readonly<Record<number, boolean>>;
}

/** Follows a step that is done after 30 seconds, in a run that waits 25 seconds at its end. */
function follow({ field = "machine.sysctls", isLast = true, answers }: Trial) {
  let seconds = 0;
  const probes: number[] = [];
  const gate = {
    probeDelayMs: 25_000,
    probeEarly: () => void probes.push(seconds),
    discardEarlyProbes: () => void probes.splice(0),
  };
  const overlap = new Overlap(gate, { monotonic: () => seconds * 1_000 });
  const edit = { before: "a", after: "b", fields: [field], reboots: false, stopsEtcd: false };
  const step: Step = { kind: "configure", host: "w", action: "", edit, run: async () => {} };
  for (const [at, isWatching] of Object.entries(answers)) {
    seconds = Number(at);
    overlap.onTrial(step, isWatching, isLast);
  }
  seconds = 30;
  overlap.onDone(step);
  return { from: overlap.inEffectMs / 1_000, probedAt: probes[0] };
}

const WATCHED = { 1: false, 8: true, 17: true, 18: true, 29: true };

const CASES: readonly [title: string, Trial, from: number, probedAt?: number][] = [
  ["from the start of the watch, and probes during it", { answers: WATCHED }, 8, 18],
  ["from the last start of the watch", { answers: { ...WATCHED, 19: false } }, 29],
  ["from the end if the node reports no watch", { answers: { 1: false, 29: false } }, 30],
  ["from the end for a setting of the cluster", { answers: WATCHED, field: "cluster.proxy" }, 30],
  ["an earlier step without probes", { answers: WATCHED, isLast: false }, 8],
];

for (const [title, trial, from, probedAt] of CASES) {
  Deno.test(`Overlap counts ${title}`, () => assert.deepEqual(follow(trial), { from, probedAt }));
}
