/**
 * Adds the workloads that lack pods to a diagnosis. It knows no causes of its own: it says what
 * fails and where, and quotes Kubernetes or the container.
 */
import {
  phraseText,
  PROBLEM_TYPES,
  type ProblemCode,
  problemType,
  tableRemedy,
} from "$lib/problems/mod.ts";
import { quoted } from "$lib/text/mod.ts";
import { hasUnavailableReplicas, workloadId } from "$lib/workloads/mod.ts";
import type { FailingPod, Workload } from "$proto/cluster/cluster_pb.ts";
import { type Diagnosis, type Explanation, isSerious } from "./diagnose.ts";

/** One pod that fails, or that cannot be created. */
export interface PodFault {
  readonly workload: Workload;
  readonly pod: FailingPod;
  /** The node of the pod as the diagnosis names it, or undefined if it has none. */
  readonly node: string | undefined;
}

/** A pod is reported after this time, because pods often fail once while others start. */
const FAILING_SECONDS = 60;
/** A pod without any error may pull a large image, or replay a log. */
const STARTING_SECONDS = 600;
/** A container that keeps exiting is ready in between, so its failure always seems to be new. */
const RESTARTS = 3;
/** Clocks differ, and ages have whole seconds. */
const SLACK_SECONDS = 10;
const MAX_NAMED = 3;

/** @param nodeOf returns how the diagnosis names the machine of a Node */
export function podFaults(
  workloads: readonly Workload[],
  nodeOf: (name: string) => string,
): PodFault[] {
  const hasLasted = ({ starting, retrying, ageSeconds, restarts }: FailingPod) =>
    starting && !retrying
      ? ageSeconds >= STARTING_SECONDS
      : ageSeconds >= FAILING_SECONDS || restarts >= RESTARTS;
  return workloads.filter((one) => hasUnavailableReplicas(one) || one.updating).flatMap((
    workload,
  ) =>
    workload.failing.filter(hasLasted)
      .map((pod) => ({ workload, pod, node: pod.node === "" ? undefined : nodeOf(pod.node) }))
  );
}

/** Returns the names of the workloads with these faults, each once. */
export function failingWorkloads(faults: readonly PodFault[]): string[] {
  return [...new Set(faults.map(({ workload }) => workloadId(workload)))];
}

/** Returns the diagnosis with each fault as the effect of a known cause, or in a new cause. */
export function withPodFaults(
  { nodes, causes }: Diagnosis,
  faults: readonly PodFault[],
  nowMs: number,
): Diagnosis {
  const effects = Map.groupBy(faults, (fault) => causes.find((one) => explains(one, fault)));
  const known = causes.map((cause): Explanation => {
    const lacking = Map.groupBy(effects.get(cause) ?? [], ({ workload }) => workload);
    const added = [...lacking.values()].map((same) => describe("workload.failing", same, nowMs))
      .map(({ code, subject, summary, detail, nodes }) => ({
        code,
        subject,
        summary,
        detail,
        nodes,
      }));
    const consequences = [...cause.consequences, ...added];
    // A node knows only that no pod of an add-on is ready. The pods say why.
    const quote = cause.code === "addon.notReady" &&
      added.find(({ subject }) => subject.endsWith(` kube-system/${cause.subject}`));
    return { ...cause, consequences, ...quote && { detail: quote.detail, causeKnown: true } };
  });
  const added = newCauses(effects.get(undefined) ?? [], nowMs);
  const rank = (cause: Explanation) => {
    if (isSerious(cause)) return 0;
    return cause.minor && known.includes(cause) ? 2 : 1;
  };
  return { nodes, causes: [...known, ...added].toSorted((a, b) => rank(a) - rank(b)) };
}

/** Whether a serious problem is in the place of a failing pod, and has not begun after it. */
function explains(cause: Explanation, { workload, pod, node }: PodFault): boolean {
  if (!isSerious(cause)) return false;
  const all = [cause, ...cause.consequences];
  const isAddOn = workload.namespace === "kube-system" &&
    all.some(({ code, subject }) =>
      problemType(code).area === "addon" && subject === workload.name
    );
  if (isAddOn) return true;
  const isInPlace = all.some(({ code, nodes }) =>
    node === undefined ? problemType(code).blocksScheduling : nodes.includes(node)
  );
  // A container that exits says why itself, and may have done so for days.
  if (!isInPlace || pod.restarts >= RESTARTS) return false;
  // The age of a problem that a probe finds is only the time since that probe first ran.
  const isProbed = problemType(cause.code).isProbed;
  return isProbed || pod.ageSeconds <= (cause.ageSeconds ?? Infinity) + SLACK_SECONDS;
}

function newCauses(faults: readonly PodFault[], nowMs: number): Explanation[] {
  // One replica can fail for its own data. It takes a DaemonSet or two workloads to blame a node.
  const ofNodes = [...Map.groupBy(faults.filter(failsOnlyThere), ({ node }) => node).values()]
    .filter((same) => same[0]!.workload.kind === "DaemonSet" || failingWorkloads(same).length > 1);
  const others = faults.filter((fault) => !ofNodes.some((same) => same.includes(fault)));
  const groups = [...Map.groupBy(others, messageKey).values()].sort((a, b) => b.length - a.length);
  return [
    ...ofNodes.map((same) => describe("workload.failsOnNode", same, nowMs)),
    ...groups.map((same) => describe("workload.failing", same, nowMs)),
  ];
}

/** Whether the workload fails only on the node of this pod, and works on another one. */
function failsOnlyThere({ workload: { failing, readyNodes, updating }, pod }: PodFault): boolean {
  const worksElsewhere = readyNodes.length > 0 && !readyNodes.includes(pod.node);
  return pod.node !== "" && worksElsewhere && !updating &&
    failing.every(({ node }) => node === pod.node);
}

/** Returns the message of a fault without the names and numbers that differ between pods. */
function messageKey({ pod }: PodFault): string {
  return pod.reason.replace(/"[^"]*"|\S*\d\S*/g, "");
}

function describe(code: ProblemCode, faults: readonly PodFault[], nowMs: number): Explanation {
  const [{ workload, pod }] = faults as [PodFault];
  const names = failingWorkloads(faults);
  const more = names.length > MAX_NAMED ? [`${names.length - MAX_NAMED} more`] : [];
  const others = [...names.slice(1, MAX_NAMED), ...more].join(", ");
  const speaker = pod.name === "" ? "Kubernetes reports" : `pod ${pod.name}`;
  const namespaces = new Set(faults.map(({ workload }) => workload.namespace));
  const isOneApplication = namespaces.size === 1 && !namespaces.has("kube-system");
  const ageSeconds = Math.max(...faults.map(({ pod }) => pod.ageSeconds));
  return {
    code,
    subject: names[0]!,
    summary: PROBLEM_TYPES[code].summary,
    // Any client that can create a pod controls its message, so it is quoted.
    detail: `${names[0]} has ${workload.ready} of ${workload.wanted} pods ready` +
      (workload.updating && workload.canUndo ? ", and its update is stuck" : "") +
      `${others && ` (also: ${others})`}; ${speaker}: ${quoted(pod.reason)}`,
    nodes: [...new Set(faults.flatMap(({ node }) => node ?? []))],
    remedy: outsideRemedy(faults[0]!) ?? workloadRemedy(code, workload),
    confirmed: true,
    minor: code === "workload.failing" && isOneApplication,
    causeKnown: true,
    since: new Date(nowMs - ageSeconds * 1_000).toISOString().replace(/\.\d+/, ""),
    ageSeconds,
    consequences: [],
    changes: [],
  };
}

/** The refusal of a policy whose expression cannot be evaluated, such as for a missing field. */
const BROKEN_POLICY = /ValidatingAdmissionPolicy '([a-z\d][a-z\d.-]*)' .* resulted in error/;

/** Returns the advice for a fault whose cause is not in the workload itself, or undefined. */
function outsideRemedy({ workload: { namespace }, pod }: PodFault): string | undefined {
  if (pod.service !== "") {
    return "start the pods of the Service, or correct it with " +
      `"kubectl -n ${namespace} edit service/${pod.service}"`;
  }
  if (pod.node === "" && pod.reason.includes("Too many pods")) {
    return "add a node, remove pods, or raise maxPods in machine.kubelet.extraConfig";
  }
  if (pod.name !== "") return undefined;
  if (pod.reason.includes("violates PodSecurity")) {
    return "remove these rights from the pod; if it needs them and you trust it, run " +
      `"kubectl label namespace ${namespace} pod-security.kubernetes.io/enforce=privileged --overwrite"`;
  }
  const [, policy] = BROKEN_POLICY.exec(pod.reason) ?? [];
  return policy &&
    `correct the expression of the policy with "kubectl edit validatingadmissionpolicy/${policy}"`;
}

function workloadRemedy(code: ProblemCode, workload: Workload): string {
  const { kind, namespace, name } = workload;
  const kubectl = `kubectl -n ${namespace}`;
  const object = `${kind.toLowerCase()}/${name}`;
  const next = workload.updating && workload.canUndo
    ? `to undo the update, run "${kubectl} rollout undo ${object}"`
    : `to change the workload, run "${kubectl} edit ${object}"`;
  return `${phraseText(tableRemedy(code, ""))}; ${next}`;
}
