import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { SerialQueue } from "./serial_queue.ts";

Deno.test("SerialQueue starts a task only when the previous one has ended, also by an error", async () => {
  const queue = new SerialQueue();
  const ended: string[] = [];
  const failing = assert.rejects(
    queue.run(async () => {
      await sleep(5);
      ended.push("slow");
      throw new Error("no disk");
    }),
    /no disk/,
  );
  queue.run(() => ended.push("fast"));
  await queue.idle();
  assert.deepEqual(ended, ["slow", "fast"]);
  await failing;
});
