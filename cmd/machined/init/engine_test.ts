import assert from "node:assert/strict";
import { aborted } from "$lib/clock/mod.ts";
import {
  duration,
  handleFailure,
  LockedError,
  type Sequence,
  Sequencer,
  type SequenceReport,
} from "./sequencer.ts";

function setup(): { lines: string[]; reports: string[]; sequencer: Sequencer } {
  const lines: string[] = [];
  const reports: string[] = [];
  let now = 0;
  const sequencer = new Sequencer({
    log: (line) => lines.push(line),
    report: (r: SequenceReport) => reports.push(`${r.kind} ${r.name} ${r.action}`),
    now: () => now += 500,
  });
  return { lines, reports, sequencer };
}

function single(name: string, run: (signal: AbortSignal) => void | Promise<void>): Sequence {
  return { name, phases: [{ name: "only", tasks: [{ name: "work", run }] }] };
}

Deno.test("Sequencer logs sequences, phases and tasks with their numbers and durations", async () => {
  const { lines, sequencer } = setup();
  await sequencer.run(single("boot", () => {}));
  assert.deepEqual(lines, [
    "boot sequence: starting, phases: 1",
    "phase only (1/1): starting, tasks: 1",
    "task work (1/1): starting",
    "task work (1/1): done, 500ms",
    "phase only (1/1): done, 1.5s",
    "boot sequence: done: 2.5s",
  ]);
});

Deno.test("Sequencer reports the start and stop of sequences, phases and tasks, also when a task fails", async () => {
  const { reports, sequencer } = setup();
  const failing = single("boot", () => {
    throw new Error("disk on fire");
  });
  await assert.rejects(sequencer.run(failing), /task "work" failed: disk on fire/);
  assert.deepEqual(reports, [
    "sequence boot START",
    "phase only START",
    "task work START",
    "task work STOP",
    "phase only STOP",
    "sequence boot STOP",
  ]);
  assert.equal(sequencer.running, undefined);
});

Deno.test("Sequencer runs the tasks of a phase in parallel", async () => {
  const { sequencer } = setup();
  const { promise: met, resolve: meet } = Promise.withResolvers<void>();
  await sequencer.run({
    name: "boot",
    phases: [{
      name: "p",
      tasks: [{ name: "a", run: () => met }, { name: "b", run: () => meet() }],
    }],
  });
});

Deno.test("Sequencer aborts the other tasks of a phase when one fails", async () => {
  const { sequencer } = setup();
  let isAborted = false;
  const hanging = (signal: AbortSignal) =>
    new Promise<void>((_, reject) =>
      signal.addEventListener("abort", () => {
        isAborted = true;
        reject(signal.reason);
      })
    );
  const failing = () => {
    throw new Error("no");
  };
  const phases = [{
    name: "p",
    tasks: [{ name: "slow", run: hanging }, { name: "bad", run: failing }],
  }];
  await assert.rejects(sequencer.run({ name: "boot", phases }), /task "bad" failed/);
  assert.equal(isAborted, true);
});

Deno.test("Sequencer refuses a second sequence while another one runs", async () => {
  const { sequencer, reports } = setup();
  const { promise, resolve } = Promise.withResolvers<void>();
  const first = sequencer.run(single("boot", () => promise));
  await assert.rejects(sequencer.run(single("upgrade", () => {})), LockedError);
  assert.ok(reports.includes("sequence upgrade NOOP"));
  resolve();
  await first;
});

Deno.test("Sequencer runs an unlocked sequence in parallel to another one", async () => {
  const { sequencer } = setup();
  const { promise, resolve } = Promise.withResolvers<void>();
  const first = sequencer.run(single("boot", () => promise));
  await sequencer.run(single("bootstrap", () => {}), { unlocked: true });
  resolve();
  await first;
});

Deno.test("Sequencer reports no failure for a task that started the next sequence", async () => {
  const { lines, reports, sequencer } = setup();
  const asked = Promise.withResolvers<void>();
  const upgrade = sequencer.run({
    name: "upgrade",
    phases: [{
      name: "reboot",
      tasks: [{
        name: "reboot",
        handsOver: true,
        async run(signal) {
          asked.resolve();
          await aborted(signal);
        },
      }],
    }],
  });
  await asked.promise;
  await sequencer.run(single("reboot", () => {}), { takeover: true });
  await upgrade;
  assert.ok(lines.some((line) => line.startsWith("upgrade sequence: done")), lines.join("\n"));
  assert.ok(reports.includes("sequence upgrade STOP"));
});

Deno.test("Sequencer aborts the running sequence on takeover, even if its task ignores the abort signal", async () => {
  const { sequencer } = setup();
  const hangingBoot = sequencer.run(single("boot", () => new Promise<void>(() => {})));
  const ended = assert.rejects(hangingBoot, /interrupted by a higher-priority sequence/);
  let ran = false;
  await sequencer.run(single("reboot", () => void (ran = true)), { takeover: true });
  await ended;
  assert.equal(ran, true);
  assert.equal(sequencer.running, undefined);
});

const DURATIONS: readonly [number, string][] = [
  [0, "0ms"],
  [12.3456, "12.346ms"],
  [3210, "3.21s"],
  [
    125_300,
    "2m5.3s",
  ],
];
for (const [ms, text] of DURATIONS) {
  Deno.test(`duration() prints ${ms} ms as ${text}`, () => assert.equal(duration(ms), text));
}

Deno.test("handleFailure() passes errors of a task to the handler, but not those of an aborted task", async () => {
  const handled: unknown[] = [];
  const fault = new Error("disk not found");
  const task = handleFailure(
    { name: "mount", run: () => Promise.reject(fault) },
    (error) => void handled.push(error),
  );
  assert.equal(task.name, "mount");
  await task.run(new AbortController().signal);
  assert.deepEqual(handled, [fault]);
  const reason = new Error("reboot");
  await assert.rejects(async () => await task.run(AbortSignal.abort(reason)), reason);
  assert.deepEqual(handled, [fault]);
});
