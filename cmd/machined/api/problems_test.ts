import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { EtcdState } from "$proto/inspect/inspect_pb.ts";
import { listLimit } from "./problems.ts";

Deno.test("listLimit() outlasts the usual limit only if etcd has a quorum", async () => {
  const limit = new AbortController();
  const signals = [EtcdState.QUORUM, EtcdState.NO_QUORUM, EtcdState.UNSPECIFIED]
    .map((state) => listLimit(Promise.resolve(state), limit.signal));
  await setImmediate();
  assert.deepEqual(signals.map(({ aborted }) => aborted), [false, false, false]);
  limit.abort();
  await setImmediate();
  assert.deepEqual(signals.map(({ aborted }) => aborted), [false, true, true]);
});
