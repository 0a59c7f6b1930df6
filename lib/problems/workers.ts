/** What a worker can know. talosctl drops the rest of its answer, because a worker may lie. */

/** The codes about the control plane, or about Kubernetes as a whole. */
const OF_CONTROL_PLANES = [
  /^(etcd|backup|pod|apiserver|manifest|addon|kubernetes)\./,
  /^pods\.(notAdmitted|notCreated|noEndpoints|notScheduled)$/,
  /^kubelet\.unreachable$/,
];

/** The codes that talosctl derives from the answers of other nodes. */
const OF_TALOSCTL = [
  /^node\.(removed|cordoned|allCordoned|allTainted|addressTaken)$/,
  /^node\.(unreachable|apiUnreachable|untrusted|smallMtu)$/,
  /^workload\./,
];

/** The problems on other nodes that the network or the kubelet of a worker can cause. */
const CAUSED_BY_WORKERS = [
  "cluster:pods.noNetwork",
  "cluster:pods.noDns",
  "cluster:pods.notAdmitted",
  "cluster:kubelet.unreachable",
];

/** Whether a worker can have a problem with this code, which may be one of a newer release. */
export function isWorkerProblem(code: string): boolean {
  return ![...OF_CONTROL_PLANES, ...OF_TALOSCTL].some((pattern) => pattern.test(code));
}

/** Whether a problem of a worker can have this entry in `explains`. */
export function isWorkerConsequence(name: string): boolean {
  return !name.startsWith("cluster:") || CAUSED_BY_WORKERS.includes(name);
}
