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
  type KubeCall,
  KubeClient,
  KubeConnection,
  pages,
  type PatchKind,
} from "./client.ts";
export { Election, type ElectionOptions } from "./election.ts";
export {
  COMPONENT_POD_FIELDS,
  ENDPOINTS_FIELDS,
  IDENTITY_FIELDS,
  NAME_FIELDS,
  NODE_FIELDS,
  POD_METADATA_FIELDS,
  podFields,
} from "./fields.ts";
export { inCluster, type PodFiles } from "./in_cluster.ts";
export { cutText, type Fields, type MaybeTruncated, memorySize } from "./limits.ts";
export { type KubeList, readList } from "./lists.ts";
export {
  belongsToTalos,
  conflictingFields,
  CREATED_ANNOTATION,
  FIELD_MANAGER,
  fieldAt,
  INVENTORY_ANNOTATION,
  isCreatedFromManifest,
  isTalosEntry,
  ownedValues,
  ownEntry,
  REVISION_ANNOTATIONS,
  splitFields,
  withoutField,
} from "./managed_fields.ts";
export { Mirror, type MirrorOptions } from "./mirror.ts";
export { listNodeSummaries } from "./node_summaries.ts";
export { isControlPlaneNode, isNode, type Members, membersOf, nodeAddress } from "./nodes.ts";
export {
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
  PROBE_NAME,
  PROBE_NAMESPACE,
  type ResourceType,
  selectorText,
  selects,
  TYPES,
} from "./objects.ts";
export {
  condition,
  conditionOf,
  containersOf,
  exitReason,
  hasEnded,
  isOver,
  lastCrashMs,
  MAX_NAME_LENGTH,
  NOT_ENDED,
  ownerOf,
  type PodFailure,
  podFailure,
  podReady,
  type PodStage,
  probeSeconds,
  readySinceMs,
  recurringFailure,
  restartCount,
  toUint32,
  workloadId,
} from "./pod_status.ts";
export {
  excerptLine,
  excerptOf,
  LOG_LINES,
  logLines,
  quotable,
  quoteMessage,
  repeatsError,
  repeatsItself,
} from "./quotes.ts";
export { NamespaceShares } from "./shares.ts";
export type {
  Condition,
  Container,
  ContainerStatus,
  Endpoints,
  EndpointSlice,
  KubeNode,
  KubeService,
  Labels,
  Lease,
  ManagedFields,
  Metadata,
  Namespace,
  NodeSelector,
  OwnerReference,
  Pod,
  PodSpec,
  Requirement,
  SecurityContext,
  Taint,
  Toleration,
  Webhook,
} from "./types.ts";
export type { KubeEvent, WatchOptions } from "./watch.ts";
