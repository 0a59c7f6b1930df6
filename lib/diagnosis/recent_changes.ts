/** Chooses the changes in Kubernetes that are shown under "Changes". */
import { isValidArgument, problemType } from "$lib/problems/mod.ts";
import { quoted } from "$lib/text/mod.ts";
import { workloadId } from "$lib/workloads/mod.ts";
import type { ObjectChange, Workload } from "$proto/cluster/cluster_pb.ts";
import { RECENT_MS } from "./changes.ts";
import type { Explanation, ShownChange } from "./diagnose.ts";
import { failingWorkloads, hasOwnError, type PodFault } from "./pod_faults.ts";

/** The recent changes in Kubernetes, as a control plane lists them. */
export interface RecentChanges {
  readonly changes: readonly ObjectChange[];
  /** The list into which `selects` of a change points. */
  readonly workloads: readonly Workload[];
  /** Returns how the diagnosis names the machine of a Node. */
  readonly nodeOf: (name: string) => string;
}

/** A problem, with the failing pods that belong to it. */
export interface Affected
  extends Pick<Explanation, "code" | "subject" | "nodes" | "ageSeconds" | "changes"> {
  readonly faults: readonly PodFault[];
  /** How long the problem has certainly lasted. Default: `ageSeconds`. */
  readonly observedSeconds?: number;
}

const RECENT_SECONDS = RECENT_MS / 1_000;
/** The times in Kubernetes have whole seconds. */
const ROUNDING_SECONDS = 2;
const MAX_LINES = 5;
/** Longer names are cut, so that a change takes about one line. */
const MAX_NAME_LENGTH = 64;

const SELECTING_KINDS: readonly string[] = [
  "mutatingwebhookconfiguration",
  "validatingwebhookconfiguration",
];
/** A new object of these kinds only grants something, or has no effect until a pod names it. */
const PASSIVE_KINDS: readonly string[] = [
  "clusterrole",
  "clusterrolebinding",
  "priorityclass",
  "runtimeclass",
];

/** How directly an object acts on what fails. The lowest comes first. */
const CLOSENESS = { selects: 0, near: 1, possible: 2 } as const;

/**
 * Returns the lines under "Changes": what selects the failing pods, then the changes of the node
 * that the problem already has, and then other changes in Kubernetes.
 */
export function changesBeforeProblem(problem: Affected, recent: RecentChanges): ShownChange[] {
  const { ageSeconds, faults } = problem;
  if (ageSeconds === undefined) return [...problem.changes];
  // The start of a crash loop can be an early estimate, so changes soon after it count, too.
  const earliest = Math.max(ageSeconds, ...faults.map(({ workload }) => workload.failingSeconds));
  const observed = problem.observedSeconds ?? ageSeconds;
  const latest = Math.max(observed, earliest - RECENT_SECONDS);
  const isJustBefore = (change: ObjectChange) =>
    change.ageSeconds >= latest - ROUNDING_SECONDS &&
    change.ageSeconds <= earliest + RECENT_SECONDS;
  const ofKubernetes = recent.changes.filter(isJustBefore).flatMap((change) => {
    const rank = closeness(change, problem, recent);
    const secondsBefore = Math.max(0, change.ageSeconds - ageSeconds);
    const shown = { kind: "kubernetes", description: describeChange(change), secondsBefore };
    return rank === undefined ? [] : [{ rank, shown }];
  });
  const ofNode = problem.changes.map((shown) => ({ rank: CLOSENESS.selects, shown }));
  return [...ofKubernetes, ...ofNode]
    .sort((a, b) => a.rank - b.rank || a.shown.secondsBefore - b.shown.secondsBefore)
    .slice(0, MAX_LINES).map(({ shown }) => shown);
}

/** Returns undefined for an object that is unrelated to what fails. */
function closeness(
  change: ObjectChange,
  { code, subject, nodes, faults }: Affected,
  { workloads, nodeOf }: RecentChanges,
): number | undefined {
  const { kind, namespace, name, selects, created } = change;
  const isOfPods = problemType(code).area === "workload";
  const isOwnEdit = ({ workload }: PodFault) =>
    !created &&
    workloadId({ ...workload, kind: workload.kind.toLowerCase() }) === workloadId(change);
  const isSelected = ({ workload }: PodFault) => selects.some((at) => workloads[at] === workload);
  if (faults.some(isOwnEdit) || faults.some(isSelected)) return CLOSENESS.selects;
  if (kind === "node") {
    if (name === subject || nodes.includes(nodeOf(name))) return CLOSENESS.selects;
    return faults.some(({ node }) => node === undefined) ? CLOSENESS.near : undefined;
  }
  const isIsolated = isOfPods && failingWorkloads(faults).length === 1 && faults.some(hasOwnError);
  if (isIsolated || created && PASSIVE_KINDS.includes(kind)) return undefined;
  if (kind === "namespace") return name === "kube-system" ? CLOSENESS.near : undefined;
  // The node has already compared these with the failing pods.
  if (SELECTING_KINDS.includes(kind) && isOfPods) return undefined;
  if (namespace === "") return name === subject ? CLOSENESS.selects : CLOSENESS.possible;
  if (namespace !== "kube-system") return undefined;
  return name === subject ? CLOSENESS.selects : CLOSENESS.near;
}

function describeChange({ kind, namespace, name, manager, created }: ObjectChange): string {
  const object = objectText(`${kind}/${name}`) + (namespace && ` in ${namespace}`);
  const editor = quoted(manager.slice(0, MAX_NAME_LENGTH));
  return `${object} was ${created ? "created" : "edited"} by ${editor}`;
}

/** Returns `<kind>/<name>`. Some kinds accept any text as a name, which is then quoted. */
export function objectText(object: string): string {
  return isValidArgument("object", object) ? object : quoted(object.slice(0, MAX_NAME_LENGTH));
}
