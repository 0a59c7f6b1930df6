/**
 * Reads the Deployments, StatefulSets and DaemonSets of a cluster, and why their pods are not
 * ready. Trials, rollouts and `talosctl why` all use this. Only `why` adds all other kinds.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { workloadId } from "$lib/workloads/mod.ts";
 *
 * const workload = { kind: "Deployment", namespace: "shop", name: "web" };
 * assert.equal(workloadId(workload), "Deployment shop/web");
 * ```
 *
 * @module
 */
export { exemptHint, exemptNamespaces, outsideTerms } from "./exempt.ts";
export { admits, isSelected, predictPlacement } from "./placement.ts";
export { type PortList, readPorts } from "./ports.ts";
export {
  FLAPPING_MS,
  MAX_EXTENDED_WATCH_MS,
  PROBE_FIELDS,
  type ProbeFailures,
  probeKey,
  probesPassingMs,
} from "./probe_failures.ts";
export type { WorkloadList } from "./read.ts";
export {
  READER_CALL_MS,
  type ReaderAnswer,
  type ReaderCall,
  type ReaderCancel,
  type ReaderMethod,
} from "./reader.ts";
export { readWorkloads } from "./request.ts";
export { Scan, type ScanOptions } from "./scan.ts";
export {
  exemptableNamespace,
  interleave,
  SkippedObjects,
  skippedText,
  skippedTextWithHint,
} from "./skipped.ts";
export { isSafeSysctl } from "./sysctls.ts";
export { hasUnavailableReplicas } from "./workload.ts";
export { workloadId } from "$lib/kube/mod.ts";
