import assert from "node:assert/strict";
import { untilNoContainerStarts } from "./host.ts";

Deno.test("untilNoContainerStarts() waits for new containers, but not forever", async () => {
  const waitedMs = async (createdMs: (nowMs: number) => number) => {
    let nowMs = 100_000;
    const sleep = async (ms: number) => void (nowMs += ms);
    const clock = { now: () => nowMs, monotonic: () => nowMs, sleep };
    const listContainers = async () => {
      return { containers: [{ createdAt: BigInt(createdMs(nowMs)) * 1_000_000n }] };
    };
    await untilNoContainerStarts({ listContainers } as never, clock);
    return nowMs - 100_000;
  };
  assert.equal(await waitedMs(() => 0), 0);
  assert.equal(await waitedMs(() => 97_000), 7_000);
  assert.equal(await waitedMs((nowMs) => nowMs), 45_000);
});
