import assert from "node:assert/strict";
import type { ConfigChangeSpec } from "$lib/resources/mod.ts";
import { awaitVerdict, TrialError } from "./config_verdict.ts";

type Answer = Partial<ConfigChangeSpec> | "silence";

/** Waits for change 2, while the node gives these answers. Returns the lines of the progress. */
async function follow(answers: Answer[], change = 2): Promise<string[]> {
  const lines: string[] = [];
  const base = { number: 2, time: "then", mode: "reboot", fields: [], detail: "" } as const;
  const read = async () => {
    const answer = answers.shift() ?? "silence";
    if (answer === "silence") throw new Error("no answer");
    return [{ ...base, state: "trial", ...answer } as const];
  };
  const { signal } = new AbortController();
  const options = { timeoutMs: 5_000, pollMs: 0, signal, say: (line: string) => lines.push(line) };
  await awaitVerdict({ change, changeTime: "then" }, read, options);
  return lines;
}

Deno.test("awaitVerdict() reports each step until the node has kept the change", async () => {
  const waiting = { detail: "etcd" };
  assert.deepEqual(
    await follow([{ state: "staged" }, "silence", {}, waiting, waiting, { state: "kept" }]),
    ["waiting for the reboot", "waiting for the node to respond", "on trial, waiting: etcd"],
  );
});

Deno.test("awaitVerdict() ignores the change with the same number on another node", async () => {
  const answers = [{ state: "kept", time: "other" }, {
    state: "rolledBack",
    detail: "why",
  }] as const;
  await assert.rejects(follow([...answers]), new TrialError("the change was rolled back: why"));
});

Deno.test("awaitVerdict() fails for a change that has failed and stays", async () => {
  await assert.rejects(follow([{ state: "failed", detail: "why" }]), /cannot be rolled back: why$/);
});

Deno.test("awaitVerdict() does not wait for a node of a release without trials", async () => {
  assert.deepEqual(await follow([], 0), []);
});

Deno.test("awaitVerdict() names the pods that a rollback cannot restore", async () => {
  await assert.rejects(
    follow([{ state: "rolledBack", detail: "why", evictedPods: ["shop/db-0", "a/b\nDone”"] }]),
    /rolled back: why; the kubelet evicted “shop\/db-0”, “a\/b Done"”, and a rollback cannot/,
  );
});
