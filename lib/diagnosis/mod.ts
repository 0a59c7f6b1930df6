/**
 * Turns the answers of the nodes into root causes, each with its effects, the changes before it and
 * a remedy. All functions are pure: `talosctl` asks the nodes, and prints the result.
 *
 * @module
 */
export { asWorkerAnswer, withoutForeignAddresses } from "./claims.ts";
export {
  diagnose,
  type Diagnosis,
  type Explanation,
  type Finding,
  isSerious,
  withSchedulingOutages,
} from "./diagnose.ts";
export {
  clusterOf,
  clusterProblem,
  hasLostQuorum,
  hasQuorum,
  isReplaced,
} from "./etcd_clusters.ts";
export {
  isOutOfReach,
  kubernetesNodeOf,
  listFault,
  needsEvidence,
  type NodeReport,
  observations,
  withoutMixups,
} from "./evidence.ts";
export { withPodFaults } from "./failing_pods.ts";
export { type DiagnosisWithHistory, withHistory } from "./history.ts";
export { isNamed, isOwnNode, isOwnNodeName, listedMembers } from "./node_identity.ts";
export { areControlPlanesDown, isClientCutOff, isUntrusted, mayBeInMaintenance } from "./outage.ts";
export { failingWorkloads, type PodFault, podFaults } from "./pod_faults.ts";
export { type RecentChanges } from "./recent_changes.ts";
export { quotation } from "./remedy.ts";
export { type EtcdMember, isTalos, talosObstacle, withEtcdMembership } from "./talos_nodes.ts";
