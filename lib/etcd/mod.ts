/**
 * A client for etcd: keys, members, maintenance and a mutex.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { type Member, memberNamed } from "$lib/etcd/mod.ts";
 *
 * const member: Member = { id: "1", name: "a", peerUrls: [], clientUrls: [], learner: false };
 * assert(memberNamed([member], "a").id === "1");
 * ```
 *
 * @module
 */
export {
  checkHealth,
  claimKey,
  compactHistory,
  deleteKey,
  type EtcdCall,
  EtcdClient,
  EtcdError,
  type EtcdTarget,
  type KeyValue,
  type MutexOptions,
  readKey,
  readLocalKeys,
  untilChanged,
  withMutex,
  writeKey,
} from "./client.ts";
export {
  checkDatabase,
  type DatabaseContents,
  newestRevision,
  readContents,
  storageVersion,
} from "./database.ts";
export {
  CLEANUP_KEY,
  type ClusterHistory,
  clusterIdsIn,
  hasReplaced,
  readHistory,
  recordCluster,
  recordRestore,
  restoreRevisionIn,
} from "./history.ts";
export {
  addMember,
  type Alarm,
  defragment,
  disarm,
  disarmNoSpace,
  forfeitLeadership,
  isRunning,
  listAlarms,
  listMembers,
  type Member,
  memberLabel,
  memberNamed,
  type MemberStatus,
  memberStatus,
  NO_SPACE,
  promoteMember,
  removeMember,
  snapshot,
  updateMember,
} from "./members.ts";
export { SnapshotCheck } from "./snapshot_check.ts";
