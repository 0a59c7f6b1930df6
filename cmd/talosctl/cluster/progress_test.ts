import assert from "node:assert/strict";
import { inStages, PausedError, StartProgress, WaitError } from "./wait.ts";

/** Returns a `StartProgress` with a fake clock and without a timer. */
function progressAt(more: { limitMs?: number; spentMs?: number; signal?: AbortSignal } = {}) {
  const clock = { ms: 0, now: () => 0, monotonic: () => clock.ms, sleep: () => Promise.resolve() };
  const progress = new StartProgress({
    signal: new AbortController().signal,
    stallMs: 60_000,
    checkMs: 3_600_000,
    clock,
    ...more,
  });
  const after = async (ms: number): Promise<string | undefined> => {
    clock.ms = ms;
    await progress.check();
    const { aborted, reason } = progress.signal;
    if (aborted) assert.ok(reason instanceof WaitError);
    return aborted ? reason.message : undefined;
  };
  return { progress, after };
}

Deno.test("StartProgress stops when only numbers change, and reports the last reason", async () => {
  const { progress, after } = progressAt();
  using _ = progress;
  progress.note("etcd: Waiting 1 s");
  assert.equal(await after(50_000), undefined);
  progress.note("etcd: Waiting 51 s");
  assert.equal(await after(60_000), "no progress for 1m0s; last status: etcd: Waiting 51 s");
});

Deno.test("StartProgress continues while a console has new lines", async () => {
  const { progress, after } = progressAt();
  using _ = progress;
  let text = "";
  progress.addConsole("cp-1", () => Promise.resolve(text));
  text += "[1.0] pulling the image of etcd\n";
  assert.equal(await after(50_000), undefined);
  text += "[2.0] starting etcd\n";
  assert.equal(await after(100_000), undefined);
  text += "[3.0] starting etcd\n";
  assert.equal(await after(150_000), undefined);
  assert.equal(await after(160_000), "no progress for 1m0s");
});

Deno.test("StartProgress stops at the user's limit even while there are new lines", async () => {
  const { progress, after } = progressAt({ limitMs: 90_000 });
  using _ = progress;
  await after(50_000);
  progress.note("kubelet: Preparing");
  assert.equal(await after(90_000), "not ready within 1m30s; last status: kubelet: Preparing");
});

Deno.test("StartProgress counts the time of earlier stages, and reports the whole limit", async () => {
  for (
    const [spentMs, early] of [[80_000, undefined], [95_000, "not ready within 1m30s"]] as const
  ) {
    const { progress, after } = progressAt({ limitMs: 90_000, spentMs });
    using _ = progress;
    assert.equal(await after(5_000), early);
    assert.equal(await after(10_000), "not ready within 1m30s");
  }
});

Deno.test("StartProgress waits up to a third of a long limit for a new line", async () => {
  const clock = { ms: 0, now: () => 0, monotonic: () => clock.ms, sleep: () => Promise.resolve() };
  const signal = new AbortController().signal;
  const limitMs = 90 * 60_000;
  using progress = new StartProgress({ signal, limitMs, checkMs: 3_600_000, clock });
  for (const [minutes, aborted] of [[29, false], [30, true]] as const) {
    clock.ms = minutes * 60_000;
    await progress.check();
    assert.equal(progress.signal.aborted, aborted);
  }
});

Deno.test("StartProgress stops when the user interrupts", () => {
  const user = new AbortController();
  using progress = new StartProgress({ signal: user.signal });
  assert.equal(progress.interrupted, false);
  user.abort();
  assert.equal(progress.signal.aborted && progress.interrupted, true);
});

Deno.test("inStages() starts the workers even if a control plane is not ready in time", async () => {
  const started: string[] = [];
  const lines: string[] = [];
  const start = (stage: string) => {
    started.push(stage);
    return stage === "cp-2" ? Promise.reject(new WaitError("not ready")) : Promise.resolve(stage);
  };
  const stages = ["cp-1", "cp-2", "workers"];
  const results = await inStages(() => stages.shift(), (line) => lines.push(line), start);
  assert.deepEqual(started, ["cp-1", "cp-2", "workers"]);
  assert.deepEqual(results, ["cp-1", "workers"]);
  assert.deepEqual(lines, ["not ready\nStarting the other nodes anyway."]);
});

Deno.test("inStages() throws the error of the last stage, and any other error at once", async () => {
  const all = (start: (stage: string) => Promise<never>) => {
    const stages = ["one", "two"];
    return inStages(() => stages.shift(), () => {}, start);
  };
  const late = (stage: string) => Promise.reject(new WaitError(`${stage} is not ready`));
  await assert.rejects(all(late), /two is not ready/);
  let calls = 0;
  const broken = () => Promise.reject(new Error(`call ${++calls}`));
  await assert.rejects(all(broken), /call 1/);
  assert.equal(calls, 1);
});

Deno.test("StartProgress stops when QEMU has paused a machine", async () => {
  const { progress } = progressAt();
  using _ = progress;
  const reasons: string[] = [];
  progress.addConsole(
    "cp-1",
    () => Promise.resolve("booting\n"),
    () => Promise.resolve(reasons[0]),
  );
  for (let check = 0; check < 2; check++) await progress.check();
  assert.equal(progress.signal.aborted, false);
  reasons.push("the host's disk is full");
  await progress.check();
  assert.ok(progress.signal.reason instanceof PausedError);
  assert.match(
    progress.signal.reason.message,
    /cp-1 is paused: the host's disk is full/,
  );
});

Deno.test("StartProgress says that a machine has stopped because the host ran out of memory", () => {
  let kills = 3;
  const signal = new AbortController().signal;
  using progress = new StartProgress({ signal, memoryKills: () => kills });
  assert.equal(progress.stoppedError().message, "the machine has stopped");
  kills++;
  assert.match(progress.stoppedError().message, /ran out of memory: lower --memory/);
});
