/** The worker of `readInWorker` and `advanceInWorker`: posts one result and exits. */
import { parentPort, workerData } from "node:worker_threads";
import { advance } from "./state.ts";
import { readConfig } from "./store.ts";
import type { WorkerRequest } from "./worker.ts";

const request = workerData as WorkerRequest;
parentPort?.postMessage(
  "event" in request ? advance(request.now, request.event) : readConfig(request),
);
