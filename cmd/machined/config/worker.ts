/**
 * Parses and merges large configurations on a worker thread, so that they do not block the event
 * loop.
 */
import { Worker } from "node:worker_threads";
import type { ConfigEvent, ConfigState, Refusal } from "./state.ts";
import type { Reading, ReadRequest } from "./store.ts";

/** The worker name, by which the program selects this task. */
const CONFIG_WORKER = "config";

export interface AdvanceRequest {
  readonly now: ConfigState;
  readonly event: ConfigEvent;
}

export type WorkerRequest = ReadRequest | AdvanceRequest;

/** Time limit of the worker. The slowest input takes seconds on an emulated processor. */
const LIMIT_MS = 45_000;

/**
 * Parses a configuration in a worker with the program at `workerUrl`. Reports a text that takes too
 * much time like any other invalid text. The limits on bytes, lines and tokens keep the memory
 * below 170 MB.
 */
export async function readInWorker(
  request: ReadRequest,
  workerUrl: string,
  limitMs = LIMIT_MS,
): Promise<Reading> {
  const message = `Cannot read config: parsing timed out after ${limitMs / 1000} s`;
  return await runWorker<Reading>(CONFIG_WORKER, request, workerUrl, limitMs) ??
    { text: "", errors: [{ path: [], message }], warnings: [], invalid: [] };
}

/**
 * Calls `advance` in a worker with the program at `workerUrl`. Refuses texts that take too much
 * time.
 */
export async function advanceInWorker(
  request: AdvanceRequest,
  workerUrl: string,
  limitMs = LIMIT_MS,
): Promise<ConfigState | Refusal> {
  return await runWorker<ConfigState | Refusal>(
    CONFIG_WORKER,
    request,
    workerUrl,
    limitMs,
  ) ?? {
    refusal:
      "Cannot apply the configuration now: merging it with the one staged for the next boot " +
      `timed out after ${limitMs / 1000} s; reboot first`,
  };
}

/** Returns the result of the worker `name` for `request`, or undefined after `limitMs`. */
export function runWorker<T>(
  name: string,
  request: unknown,
  workerUrl: string,
  limitMs: number,
): Promise<T | undefined> {
  const worker = new Worker(new URL(workerUrl), {
    name,
    workerData: request,
  });
  return new Promise<T | undefined>((resolve, reject) => {
    const timer = setTimeout(() => resolve(undefined), limitMs);
    worker.once("message", (result: T) => resolve(result));
    worker.once("error", reject);
    worker.once("exit", () => {
      clearTimeout(timer);
      reject(new Error(`Worker "${name}" exited without a result`));
    });
  }).finally(() => worker.terminate());
}
