/**
 * Reads the Deployments, StatefulSets and DaemonSets of a cluster, and why their pods are not
 * ready. Trials, rollouts and `talosctl why` all use this.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { podFailure } from "$lib/workloads/mod.ts";
 *
 * const conditions = [{ type: "PodScheduled", status: "False", message: "no node has room" }];
 * const pod = { metadata: { name: "web" }, status: { conditions } };
 * assert.equal(podFailure(pod).reason, "no node has room");
 * ```
 *
 * @module
 */
export { eachOutside, exemptHint, exemptNamespaces, outsideTerms } from "./exempt.ts";
export { predictPlacement } from "./placement.ts";
export {
  containersOf,
  type ContainerStatus,
  exitReason,
  lastCrashMs,
  ownerOf,
  type Pod,
  type PodFailure,
  podFailure,
  probeSeconds,
  quotable,
  readySinceMs,
  restartCount,
} from "./pods.ts";
export { readWorkloads, type WorkloadList } from "./read.ts";
export {
  READER_CALL_MS,
  type ReaderAnswer,
  type ReaderCall,
  type ReaderCancel,
  type ReaderMethod,
} from "./reader.ts";
export { skippedText } from "./skipped.ts";
export { lacksPods, workloadId } from "./workload.ts";
export { quoteMessage } from "./output.ts";
