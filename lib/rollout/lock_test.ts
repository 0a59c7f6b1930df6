import assert from "node:assert/strict";
import { ClusterLock, type LockCall } from "./lock.ts";

Deno.test("ClusterLock stays free if it is released during a renewal", async () => {
  const renewing = Promise.withResolvers<void>();
  const arrival = Promise.withResolvers<void>();
  const arrived: string[] = [];
  const call: LockCall = async ({ holder, release }) => {
    if (!release && arrived.length > 0) {
      renewing.resolve();
      await arrival.promise;
    }
    arrived.push(release ? "release" : "take");
    return holder;
  };
  const lock = new ClusterLock("run", () => [call], 1);
  await lock.take();
  await renewing.promise;
  const released = lock.release();
  arrival.resolve();
  await released;
  assert.deepEqual(arrived, ["take", "take", "release"]);
});
