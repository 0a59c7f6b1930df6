/**
 * Chooses the advice for a failing pod. It names a remedy only if Kubernetes or the node has
 * established the cause. Otherwise it says where the evidence is.
 */
import { type Advice, advice } from "$lib/problems/mod.ts";
import {
  type Workload,
  Workload_History as History,
  Workload_Symptom as Symptom,
} from "$proto/cluster/cluster_pb.ts";
import { hasOwnError, isNormalStart, isSuspect, type PodFault } from "./pod_faults.ts";

/** What to do about a fault. */
export interface Verdict {
  readonly advice: readonly Advice[];
  /** Whether the message only describes a state, so that the cause is not known. */
  readonly isVague?: boolean;
  /** Set if the message shows that the pod's node is involved, or that it is not. */
  readonly place?: "node" | "cluster";
  /** Whether the advice is to change the workload. */
  readonly blamesWorkload?: boolean;
}

// A kubelet's message has to match from its start. A container's output, which can imitate one, is
// never at the start.
const OF_NODE =
  /^(Failed to create pod sandbox|network is not ready|Evicted: (Pod was rejected: )?The node)/;
const MISSING_OBJECT =
  /^(CreateContainerConfigError|MountVolume\.SetUp[^:]*): ((secret|configmap) "[^"]*" not found|couldn't find key)/;
const OF_VOLUME = /^(MountVolume|AttachVolume|Multi-Attach)/;

const OF_SERVICES = [Symptom.NO_ENDPOINTS, Symptom.REFUSING];
const OF_PODS = [Symptom.UNAVAILABLE, Symptom.RUN_FAILING, Symptom.RUN_FAILED];

export function workloadVerdict(fault: PodFault): Verdict {
  const { workload: { namespace, name, symptom }, pod } = fault;
  const service = OF_SERVICES.includes(symptom) ? name : pod.service;
  if (service !== "") {
    return { advice: [advice("workload.correctService", { namespace, service })] };
  }
  if (!OF_PODS.includes(symptom)) return { advice: [inspect(fault)], isVague: pod.vague };
  if (pod.dependsOn !== "") return { advice: [inspect(fault)], place: "cluster" };
  return pod.name === "" ? missingPodVerdict(fault) : podVerdict(fault);
}

function podVerdict(fault: PodFault): Verdict {
  const { workload, pod: { reason } } = fault;
  const changing = isSuspect(fault) ? change(fault) : [];
  if (OF_NODE.test(reason)) return { advice: [inspect(fault)], place: "node" };
  if (MISSING_OBJECT.test(reason)) {
    return { advice: [advice("workload.createReferenced"), ...changing], place: "cluster" };
  }
  // A volume can fail because of the node or the storage, however new the workload is.
  if (OF_VOLUME.test(reason)) return { advice: [inspect(fault)] };
  const isVague = !hasOwnError(fault);
  // Without an error, only an edit points to the workload itself.
  const hasClue = isVague ? workload.history === History.CHANGED : isSuspect(fault);
  const blamesWorkload = hasClue && !isNormalStart(fault);
  return { advice: [inspect(fault), ...blamesWorkload ? changing : []], isVague, blamesWorkload };
}

/** Any worker and the tenant can write an Event, so only a condition's message is trusted. */
function missingPodVerdict(fault: PodFault): Verdict {
  const { workload, pod: { reason, fromCondition, vague } } = fault;
  const [configuration, ...others] = workload.webhookConfigurations;
  const isWebhookDown = reason.startsWith("Internal error occurred: failed calling webhook");
  if (isWebhookDown && fromCondition && configuration && others.length === 0) {
    return { advice: [advice("webhook.correct", { configuration })] };
  }
  if (!/is (forbidden|invalid): |denied the request/.test(reason)) {
    const hasTimedOut = /did not complete|deadline exceeded/.test(reason);
    return { advice: [inspect(fault)], isVague: vague || hasTimedOut };
  }
  const changing = isSuspect(fault) ? change(fault) : [];
  if (reason.includes("violates PodSecurity")) {
    return { advice: [advice("podSecurity.comply"), ...changing] };
  }
  const check = advice(fromCondition ? "workload.correctRefusal" : "workload.confirmRefusal");
  const isNew = workload.history === History.NEVER_WORKED;
  return { advice: [check, inspect(fault), ...isNew ? changing : []] };
}

/** Names the top-level controller, which would revert any change to the objects it manages. */
function change({ workload, pod }: PodFault): Advice[] {
  const { kind, name } = workload.owner ?? workload;
  const object = workload.owner ? `${workload.owner.resource}/${name}` : builtInObject(workload);
  if (object === undefined || kind === "Job" || kind === "Pod") return [];
  // If the new pod never got to a node, the next update would probably get stuck in the same way.
  const hasFailedUpdate = workload.updating && workload.canUndo && pod.node !== "";
  const args = { namespace: workload.namespace, workload: object };
  return [advice(hasFailedUpdate && !workload.owner ? "workload.undo" : "workload.edit", args)];
}

/** Any other kind may come from a pod's reference to an object that the node couldn't find. */
function builtInObject({ kind, name }: Workload): string | undefined {
  const isBuiltIn = ["Deployment", "StatefulSet", "DaemonSet"].includes(kind);
  return isBuiltIn ? `${kind.toLowerCase()}/${name}` : undefined;
}

function inspect({ workload: { namespace }, pod }: PodFault): Advice {
  if (pod.name === "") return advice("workload.seeEvents", { namespace });
  if (pod.container === "") return advice("workload.seePod", { namespace, pod: pod.name });
  const name = pod.exited && pod.restarts > 0 ? "workload.seePreviousLog" : "workload.seeLog";
  return advice(name, { namespace, pod: pod.name, container: pod.container });
}
