import assert from "node:assert/strict";
import type { LaunchedProcess } from "$lib/service/mod.ts";
import { type ReaderTimes, WorkloadReader } from "./workload_reader.ts";

/** Answers each call with its request, and hangs or exits if that says so. */
const ECHO = `
  for await (const line of (await import("node:readline")).createInterface(process.stdin)) {
    const { id, request } = JSON.parse(line);
    if (id === undefined) continue;
    while (atob(request) === "hang");
    if (atob(request) === "exit") Deno.exit(3);
    console.log(JSON.stringify({ id, response: request }));
  }`;

function echoReader(times: Partial<ReaderTimes>) {
  const children: LaunchedProcess[] = [];
  const launch = () => {
    const pipes = { stdin: "piped", stdout: "piped", stderr: "piped" } as const;
    const child = new Deno.Command(Deno.execPath(), { args: ["eval", ECHO], ...pipes }).spawn();
    children.push(child);
    return Promise.resolve(child);
  };
  const deps = { launcher: { launch }, targets: () => Promise.resolve([]), log() {} };
  const reader = new WorkloadReader(deps, { idleMs: 500, killMs: 60_000, ...times });
  const call = async (text: string, signal = new AbortController().signal) => {
    const response = await reader.call("workloads", new TextEncoder().encode(text), signal);
    return new TextDecoder().decode(response);
  };
  return { call, children };
}

Deno.test("WorkloadReader starts one process for several calls, and ends it when idle", async () => {
  const { call, children } = echoReader({});
  assert.equal(children.length, 0);
  const long = "c".repeat(1e6);
  assert.deepEqual(await Promise.all([call("a"), call("b"), call(long)]), ["a", "b", long]);
  assert.equal(children.length, 1);
  await children[0]!.status;
  assert.equal(await call("again"), "again");
  await children[1]!.status;
});

Deno.test("WorkloadReader kills a process that hangs, also if its caller has given up", async () => {
  const { call, children } = echoReader({ killMs: 1_000, idleMs: 60_000 });
  await assert.rejects(call("hang", AbortSignal.timeout(100)), { name: "TimeoutError" });
  assert.equal((await children[0]!.status).signal, "SIGKILL");
  await assert.rejects(call("hang"), /the reader process did not respond within 1s$/);
  await children[1]!.status;
});

Deno.test("WorkloadReader says how its process has ended, and starts another one", async () => {
  const { call, children } = echoReader({});
  await assert.rejects(call("exit"), /the reader process exited with code 3$/);
  assert.equal(await call("next"), "next");
  await children[1]!.status;
});
