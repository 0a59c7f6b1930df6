/**
 * The parts of a rollout that talosctl and the controller manager share: the
 * lock of the cluster, the rule for workloads, and the user's conditions.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { readConditions } from "$lib/rollout/mod.ts";
 *
 * const given = [{ apiVersion: "v1", kind: "Secret", expression: "true" }];
 * assert.throws(() => readConditions(given), /Secrets/);
 * ```
 *
 * @module
 */
export { conditionFault, readConditions, type WaitCondition } from "./conditions.ts";
export {
  lossText,
  lostWorkloads,
  type RequiredWorkload,
  requiredWorkloads,
  RUNNING_SECONDS,
  STABLE_SECONDS,
  type WorkloadLoss,
} from "./gate.ts";
export { isPodSecurityRefusal } from "./lasting_errors.ts";
export { ClusterLock, LOCK_KEY, type LockCall } from "./lock.ts";
