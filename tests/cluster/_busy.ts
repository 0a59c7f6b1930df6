/** The everyday work of a cluster, which must neither raise an alarm nor undo a change. */
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { TOOLS } from "../addons/images.ts";
import { type Shop, workload } from "./_shop.ts";
import { eventually } from "./containers.ts";

/** Calls `work` again and again until the result is disposed. Failed calls are ignored. */
export function repeat(pauseMs: number, work: () => Promise<unknown>): AsyncDisposable {
  const stop = new AbortController();
  const ended = (async () => {
    while (!stop.signal.aborted) {
      await work().catch(() => {});
      await systemClock.sleep(pauseMs, stop.signal);
    }
  })();
  return {
    [Symbol.asyncDispose]() {
      stop.abort();
      return ended;
    },
  };
}

/** Starts a Job and a rolling update after each pause. */
export async function keepDeploying(shop: Shop, pauseMs: number): Promise<AsyncDisposable> {
  const stack = new AsyncDisposableStack();
  stack.use(await shop.apply([workload("rolling", { replicas: 2 })]));
  stack.use(repeat(pauseMs, async () => {
    await shop.kubectl("delete", "jobs", "--all", "--wait=false");
    await shop.kubectl("create", "job", `job-${Date.now()}`, "--image", TOOLS, "--", "sleep", "5");
    await shop.kubectl("rollout", "restart", "deployment/rolling");
  }));
  return stack;
}

/** Starts Jobs and rolling updates, and a workload that keeps crashing. */
export async function keepBusy(shop: Shop): Promise<AsyncDisposable> {
  const stack = new AsyncDisposableStack();
  stack.use(await shop.apply([workload("crashing", { script: "sleep 5; exit 1" })]));
  stack.use(await keepDeploying(shop, 20_000));
  await eventually(async () => {
    assert.match(await shop.kubectl("get", "pods", "-l", "app=crashing"), /\(\d+s ago\)/);
  });
  return stack;
}
