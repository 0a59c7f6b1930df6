import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import type { ReleaseSnapshot } from "$lib/upgrade/mod.ts";
import { followUpgrade, waitUntil } from "./upgrade_wait.ts";

const BEFORE: ReleaseSnapshot = {
  version: "v1",
  slot: "A",
  state: "permanent",
  message: "",
  bootId: "one",
};
const AFTER: ReleaseSnapshot = { ...BEFORE, version: "v2", slot: "B", bootId: "two" };
const FAULT = "v2 was tried and failed: it did not come up";

/**
 * Follows a node that returns these snapshots in turn. Undefined means that it does not respond.
 */
async function follow(
  snapshots: readonly (ReleaseSnapshot | undefined)[],
  { printed = [], before = BEFORE, staged = false }: {
    readonly printed?: string[];
    readonly before?: ReleaseSnapshot;
    readonly staged?: boolean;
  } = {},
) {
  let now = 0;
  let polls = 0;
  await followUpgrade(before, {
    look: () => {
      const snapshot = snapshots[Math.min(polls++, snapshots.length - 1)];
      return snapshot ? Promise.resolve(snapshot) : Promise.reject(new Error("unreachable"));
    },
    clock: {
      ...systemClock,
      monotonic: () => now,
      sleep: (ms) => Promise.resolve(void (now += ms)),
    },
    staged,
    say: (line) => void printed.push(line),
    timeoutMs: 60_000,
    signal: new AbortController().signal,
  });
}

Deno.test("followUpgrade() reports each change once until the release is confirmed", async () => {
  const trial: ReleaseSnapshot = { ...AFTER, state: "trial" };
  const printed: string[] = [];
  await follow([BEFORE, BEFORE, undefined, undefined, trial, AFTER], { printed });
  assert.deepEqual(printed, [
    ...["v1 in slot A is still running", "the node is not responding", "v2 in slot B is on trial"],
    "v2 in slot B is permanent",
  ]);
});

Deno.test("followUpgrade() fails with the reason for the rollback", async () => {
  const back: ReleaseSnapshot = { ...BEFORE, bootId: "three", state: "rolledBack", message: FAULT };
  await assert.rejects(follow([BEFORE, undefined, back]), { message: FAULT });
});

Deno.test("followUpgrade() reports a repeated failure of a staged upgrade only after the second reboot", async () => {
  const before: ReleaseSnapshot = { ...BEFORE, state: "rolledBack", message: FAULT };
  const message = "the last upgrade, to v2, failed: it did not come up";
  const installing: ReleaseSnapshot = { ...BEFORE, bootId: "two", message };
  const failed = { ...installing, bootId: "three" };
  const snapshots = [before, undefined, installing, installing, undefined, failed];
  await assert.rejects(follow(snapshots, { before, staged: true }), { message });
  const printed: string[] = [];
  await follow([before, undefined, installing, undefined, AFTER], {
    before,
    staged: true,
    printed,
  });
  assert.equal(printed.at(-1), "v2 in slot B is permanent");
});

Deno.test("followUpgrade() gives up after its timeout", async () => {
  await assert.rejects(follow([BEFORE, undefined]), {
    message: /^Timed out after 1m0s waiting for the upgrade to finish: the node is not responding$/,
  });
});

Deno.test("waitUntil() rejects with the abort reason and does not print the error of the cancelled call", async () => {
  const stop = new AbortController();
  const printed: string[] = [];
  const interrupted = () => {
    stop.abort(new Error("interrupted"));
    return Promise.reject(new Error("the call was cancelled"));
  };
  const options = {
    timeoutMs: 1_000,
    signal: stop.signal,
    say: (line: string) => printed.push(line),
  };
  await assert.rejects(waitUntil("the end", interrupted, options), /interrupted/);
  assert.deepEqual(printed, []);
});
