/**
 * A client for the Kubernetes API: apply, get, list, watch, patch, and leader election.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { objectPath, TYPES } from "$lib/kube/mod.ts";
 *
 * const place = { namespace: "kube-system", name: "coredns" };
 * assert(
 *   objectPath(TYPES.deployments, place) ===
 *     "/apis/apps/v1/namespaces/kube-system/deployments/coredns",
 * );
 * ```
 *
 * @module
 */
export {
  eachObject,
  inCluster,
  type KubeCall,
  KubeClient,
  KubeConnection,
  type KubeEvent,
  type KubeList,
  pages,
  type PatchKind,
  type PodFiles,
  type WatchOptions,
} from "./client.ts";
export { Election, type ElectionOptions } from "./election.ts";
export { Mirror, type MirrorOptions } from "./mirror.ts";
export {
  conflictingFields,
  describeObject,
  hasReason,
  KubeError,
  type KubeObject,
  kubeObject,
  kubeUrl,
  type LabelSelector,
  type ObjectLocation,
  type ObjectMeta,
  objectPath,
  type ResourceType,
  selectorText,
  selects,
  TYPES,
  withoutField,
} from "./objects.ts";
