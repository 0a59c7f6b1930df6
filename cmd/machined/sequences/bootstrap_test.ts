import assert from "node:assert/strict";
import type { BootstrapRequest } from "../etcd/access.ts";
import { bootstrapSequence } from "./bootstrap.ts";

/** Runs the task. Returns its steps, and whether etcd may create a new cluster afterwards. */
async function run(holdsMember: boolean, restore: () => Promise<void>) {
  const steps: string[] = [];
  const bootstrap: BootstrapRequest = { requested: false };
  const [phase] = bootstrapSequence({
    services: {
      stop: async (id) => void steps.push(`stop ${id}`),
      start: (id) => void steps.push(`start ${id}`),
      waitUp: async () => {},
      problems: () => [],
    },
    data: { holdsMember: async () => holdsMember, wipe: async () => void steps.push("wipe") },
    bootstrap,
    restore,
  }).phases;
  const { signal } = new AbortController();
  const error = await Promise.resolve(phase!.tasks[0]!.run(signal))
    .then(() => undefined, (error: Error) => error.message);
  return { steps, error, ...bootstrap };
}

Deno.test("bootstrapSequence() keeps the data of a member that has joined since the request", async () => {
  assert.deepEqual(await run(true, () => assert.fail("it restores a snapshot")), {
    steps: ["stop etcd", "start etcd"],
    error: "Cannot bootstrap etcd: this node already has etcd data",
    requested: false,
  });
});

Deno.test("bootstrapSequence() creates no empty cluster if the snapshot cannot be restored", async () => {
  assert.deepEqual(await run(false, () => Promise.reject(new Error("the snapshot is damaged"))), {
    steps: ["stop etcd", "wipe", "start etcd"],
    error:
      'the snapshot is damaged; fix the cause, then run "talosctl bootstrap --recover-from FILE" again',
    requested: false,
    fault: { code: "etcd.restoreFailed", subject: "", detail: "the snapshot is damaged" },
  });
});
