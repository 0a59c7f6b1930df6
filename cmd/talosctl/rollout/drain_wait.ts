/** Lets the step of a run wait for disruption budgets, while its node stays cordoned. */
import { durationFromMs } from "@bufbuild/protobuf/wkt";
import { type Clock, pollUntil, retry, systemClock } from "$lib/clock/mod.ts";
import { logChanges } from "$lib/text/mod.ts";
import { type HoldDrain, MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { failureOf } from "../client/errors.ts";
import { ANSWER_MS, type WaitOptions } from "../nodes/upgrade_wait.ts";
import { POLL_MS } from "./state.ts";

/** The node stops waiting and uncordons itself this long after the last call of a killed run. */
const HOLD_MS = 60_000;
/** The pause before a drain that a disruption budget has refused is tried again. */
const RETRY_MS = 15_000;
/** The statuses with which a Talos node or endpoint refuses `HoldDrain`. */
const NOT_SERVED = ["Unimplemented", "PermissionDenied"];

export class DrainWait {
  /**
   * A clock that stands still while a budget refuses. A node that may stop just before the timeout
   * then still has the time to reboot.
   */
  readonly clock: Clock = {
    ...systemClock,
    monotonic: () => systemClock.monotonic() - this.#refusedMs,
  };
  #refusedMs = 0;

  /**
   * Runs `work`, and holds the drain of the node meanwhile. If a budget still refuses after the
   * timeout, the hold ends. The node then cancels its drain, which makes `work` fail.
   */
  async during(client: () => Client, wait: WaitOptions, work: () => Promise<void>): Promise<void> {
    let refusedDrains = 0;
    try {
      refusedDrains = (await hold(client(), HOLD_MS)).refusedDrains;
    } catch (error) {
      if (NOT_SERVED.includes(failureOf("", error).status ?? "")) return await work();
    }
    const ended = new AbortController();
    const signal = AbortSignal.any([wait.signal, ended.signal]);
    // It fails only when it is aborted.
    const renewing = this.#renew(client, { ...wait, signal }).catch(() => {});
    try {
      await retryRefused(client, wait, work, refusedDrains);
    } finally {
      ended.abort();
      await renewing;
      await release(client());
    }
  }

  async #renew(client: () => Client, { timeoutMs, signal, say }: WaitOptions): Promise<void> {
    const report = logChanges(say);
    const endMs = systemClock.monotonic() + timeoutMs;
    let answeredMs = systemClock.monotonic();
    await pollUntil(async () => {
      // The node does not answer while it reboots.
      const { refusal } = await hold(client().withSignal(signal), HOLD_MS)
        .catch(() => ({ refusal: "" }));
      const previousMs = answeredMs;
      answeredMs = systemClock.monotonic();
      if (refusal === "") return false;
      this.#refusedMs += answeredMs - previousMs;
      report(`waiting: ${refusal}`);
      return answeredMs >= endMs;
    }, { pauseMs: POLL_MS, signal });
    await release(client());
  }
}

/** Repeats `work` while a budget refuses, because a node answers a reboot within 40 seconds. */
async function retryRefused(
  client: () => Client,
  { timeoutMs, signal, say }: WaitOptions,
  work: () => Promise<void>,
  knownRefusals: number,
): Promise<void> {
  let isRefused = false;
  const attempt = () =>
    work().catch(async (error) => {
      const mayBeDrain = failureOf("", error).status === "FailedPrecondition";
      const now = mayBeDrain ? await hold(client(), HOLD_MS).catch(() => undefined) : undefined;
      isRefused = now !== undefined && now.refusedDrains > knownRefusals;
      knownRefusals = now?.refusedDrains ?? knownRefusals;
      throw error;
    });
  await retry(attempt, {
    isRetriable: () => isRefused,
    onRetry: (error) => say(`retrying: ${failureOf("", error).reason}`),
    pauseMs: RETRY_MS,
    limitMs: timeoutMs,
    signal,
  });
}

/** Holds the drain of a node for `ms` milliseconds. */
async function hold(client: Client, ms: number): Promise<HoldDrain> {
  const request = { duration: durationFromMs(ms) };
  const [answer] = await client
    .unary(MachineService.method.holdDrain, request, { timeoutMs: ANSWER_MS });
  return answer!.message;
}

/** Ends a hold. If the node does not answer, the hold expires. */
async function release(client: Client): Promise<void> {
  await hold(client, 0).catch(() => {});
}
