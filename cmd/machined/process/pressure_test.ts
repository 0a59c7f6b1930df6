import assert from "node:assert/strict";
import { MemoryState, type Pass } from "$lib/cosi/mod.ts";
import { type Problem, PROBLEM_TYPES, problemId, rootCauses } from "$lib/problems/mod.ts";
import { ProblemResource } from "$lib/resources/mod.ts";
import { FakeClock } from "$lib/service/testing.ts";
import { METAL } from "./platform.ts";
import { isOverloaded, pressureReader, starvationCheck } from "./pressure.ts";

const CONTAINER = { has: { ...METAL.has, kernel: false } };

function stalls(some: number, full: number, lasting = 1): string {
  const line = (kind: string, percent: number) =>
    `${kind} avg10=0.00 avg60=${percent.toFixed(2)} avg300=${percent * lasting} total=5667713740\n`;
  return line("some", some) + line("full", full);
}

function node(platform: Pick<typeof METAL, "has">, files: Record<string, string>) {
  const clock = new FakeClock();
  const state = new MemoryState();
  const readFile = async (path: string) => files[path] ?? assert.fail(`no ${path}`);
  const read = pressureReader(platform, { readFile, clock });
  const find = () =>
    starvationCheck({ platform, state, read }).find({} as Pass, new AbortController().signal);
  return {
    clock,
    read,
    find,
    subjects: async () => (await find()).map(({ subject }) => subject),
    add: (problem: Omit<Problem, "detail">) =>
      state.create(ProblemResource, problemId(problem), {
        ...problem,
        detail: "",
        startedMs: -1e6,
      }),
  };
}

Deno.test("starvationCheck() reports a lasting lack of CPU time, memory or disk time", async () => {
  const files: Record<string, string> = {};
  const { find, subjects } = node(METAL, files);
  assert.deepEqual(await subjects(), [], "a kernel without these files");
  files["/proc/pressure/cpu"] = stalls(60, 0);
  files["/proc/pressure/memory"] = files["/proc/pressure/io"] = stalls(90, 10);
  assert.deepEqual(await subjects(), []);
  files["/proc/pressure/cpu"] = stalls(93.4, 0);
  files["/proc/pressure/memory"] = files["/proc/pressure/io"] = stalls(90, 70);
  assert.deepEqual(await subjects(), ["cpu", "memory", "io"]);
  assert.equal((await find())[0]?.detail, "processes are waiting for CPU 93% of the time");
});

Deno.test("starvationCheck() reports pressure just above the limit after five minutes", async () => {
  const after = (minutes: number) =>
    node(METAL, { "/proc/pressure/cpu": stalls(86, 0, 1 - Math.exp(-minutes / 5)) }).subjects();
  assert.deepEqual(await after(3), []);
  assert.deepEqual(await after(5), ["cpu"]);
});

Deno.test("starvationCheck() reports a short lack only if it explains what has no other cause", async () => {
  const { add, subjects } = node(METAL, { "/proc/pressure/cpu": stalls(95, 0, 0.3) });
  await add({ code: "service.down", subject: "etcd" });
  await add({ code: "etcd.noQuorum", subject: "", explains: ["service.down/etcd"] });
  assert.deepEqual(await subjects(), []);
  await add({ code: "service.down", subject: "kubelet" });
  assert.deepEqual(await subjects(), ["cpu"]);
});

Deno.test("starvationCheck() reports a short lack when etcd stalls", async () => {
  const { add, subjects } = node(METAL, { "/proc/pressure/cpu": stalls(95, 0, 0.3) });
  await add({ code: "apiserver.notReady", subject: "" });
  await add({ code: "etcd.stalling", subject: "", explains: ["apiserver.notReady"] });
  assert.deepEqual(await subjects(), ["cpu"]);
});

Deno.test("starvationCheck() reports the time that the hypervisor has taken since its last run", async () => {
  const stat = (ticks: number) => `cpu 1 0 1 1 0 0 0 ${ticks} 0 0\ncpu0 1\ncpu1 1\n`;
  const files = { "/proc/stat": stat(900_000) };
  const { clock, find } = node(METAL, files);
  assert.deepEqual(await find(), []);
  await clock.advance(60_000);
  files["/proc/stat"] = stat(906_000);
  assert.match((await find())[0]?.detail ?? "", /^the hypervisor .* 50% of the time$/);
  await clock.advance(60_000);
  assert.deepEqual(await find(), []);
});

Deno.test("starvationCheck() in a container reads its own cgroup, and needs a symptom", async () => {
  const { add, subjects } = node(CONTAINER, {
    "/proc/pressure/cpu": stalls(99, 0),
    "/sys/fs/cgroup/io.pressure": stalls(99, 99),
  });
  assert.deepEqual(await subjects(), []);
  await add({ code: "etcd.slow", subject: "" });
  assert.deepEqual(await subjects(), ["io"]);
});

Deno.test("rootCauses() puts node.starved first only if it explains something", () => {
  const first = (...codes: Problem["code"][]) =>
    rootCauses(
      codes.map((code) => ({ code, subject: "", ...PROBLEM_TYPES[code], isConfirmed: true })),
    )[0]?.root.code;
  assert.equal(first("node.starved", "node.notRegistered"), "node.notRegistered");
  assert.equal(first("etcd.slow", "apiserver.notReady", "node.starved"), "node.starved");
  assert.equal(first("etcd.stalling", "node.starved"), "node.starved");
});

Deno.test("isOverloaded() is true well before the node is starved", async () => {
  const at = async (percent: number) =>
    isOverloaded(await node(METAL, { "/proc/pressure/cpu": stalls(percent, 0, 0) }).read());
  assert.deepEqual([await at(20), await at(45)], [false, true]);
});
