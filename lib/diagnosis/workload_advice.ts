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
  /** Whether the webhooks that are called for the pod can be the cause. */
  readonly blamesWebhooks?: boolean;
}

/** Who has written the message about a pod. */
type Source = "controller" | "scheduler" | "kubelet";

interface Hint {
  readonly source: Source;
  /**
   * A message of the kubelet has to match from its start. The output of a container, which can
   * imitate it, is never at the start. So does a message that selects an object outside of the
   * namespace, because a refusal can repeat any value from the pod's spec.
   */
  readonly message: RegExp;
  /** @param captured the first group of `message` */
  readonly verdict: (fault: PodFault, captured: string) => Verdict;
}

/** The messages that call for specific advice. The first row that matches counts. */
const HINTS: readonly Hint[] = [
  {
    source: "scheduler",
    message: /Too many pods/,
    verdict: () => known(advice("workload.makeRoom")),
  },
  {
    source: "controller",
    message: /violates PodSecurity "/,
    verdict: (fault) => known(advice("podSecurity.comply"), ...changeIfSuspect(fault)),
  },
  {
    source: "controller",
    message: /^pods "[^"]*" is forbidden: ValidatingAdmissionPolicy '([^']+)' .* resulted in error/,
    verdict: (_fault, policy) => known(advice("policy.correctExpression", { policy })),
  },
  {
    source: "controller",
    message: /^Internal error occurred: failed calling webhook/,
    verdict(fault) {
      const [configuration, ...others] = fault.workload.webhookConfigurations;
      if (configuration === undefined || others.length > 0) return slowAdmission(fault);
      return { ...known(advice("webhook.correct", { configuration })), blamesWebhooks: true };
    },
  },
  {
    source: "controller",
    message: /request did not complete|deadline exceeded|Internal error occurred|etcdserver:/,
    verdict: slowAdmission,
  },
  {
    source: "controller",
    message: /is forbidden: /,
    verdict(fault) {
      const verdict = fault.pod.fromCondition
        ? known(advice("workload.correctRefusal"), inspect(fault))
        : unconfirmedRefusal(fault);
      const isNew = fault.workload.history === History.NEVER_WORKED;
      return isNew ? known(...verdict.advice, change(fault)) : verdict;
    },
  },
  {
    source: "kubelet",
    message:
      /^(Failed to create pod sandbox|network is not ready|Evicted: (Pod was rejected: )?The node)/,
    verdict: (fault) => ({ ...known(inspect(fault)), place: "node" }),
  },
  {
    source: "kubelet",
    message:
      /^(CreateContainerConfigError|MountVolume\.SetUp[^:]*): ((secret|configmap) "[^"]*" not found|couldn't find key)/,
    verdict: (fault) => ({
      ...known(advice("workload.createReferenced"), ...changeIfSuspect(fault)),
      place: "cluster",
    }),
  },
  // A volume can fail because of the node or the storage, however new the workload is.
  {
    source: "kubelet",
    message: /^(MountVolume|AttachVolume|Multi-Attach)/,
    verdict: (fault) => known(inspect(fault)),
  },
  {
    source: "kubelet",
    message: /^container \S+ exits with code \d+ \(OOMKilled\)/,
    verdict: (fault) => known(advice("workload.raiseMemory"), ...changeIfSuspect(fault)),
  },
];

/** The advice for an object whose own state is the problem. */
const OBJECT_ADVICE: Partial<Record<Symptom, (fault: PodFault) => Advice>> = {
  [Symptom.TERMINATING]: inspect,
  [Symptom.NO_ENDPOINTS]: editService,
  [Symptom.REFUSING]: editService,
  [Symptom.NO_ADDRESS]: () => advice("workload.provideAddress"),
  [Symptom.UNBOUND]: () => advice("workload.provideVolume"),
  [Symptom.WARNINGS]: inspect,
};

export function workloadVerdict(fault: PodFault): Verdict {
  const { workload, pod } = fault;
  const ofObject = OBJECT_ADVICE[workload.symptom]?.(fault);
  if (ofObject) return { advice: [ofObject], isVague: pod.vague };
  if (pod.dependsOn !== "") return { ...known(inspect(fault)), place: "cluster" };
  const hinted = hintedVerdict(fault);
  if (hinted) {
    const isSafe = pod.fromCondition ||
      hinted.advice.every((step) => staysInNamespace(step, fault));
    return isSafe ? hinted : unconfirmedRefusal(fault);
  }
  const isVague = !hasOwnError(fault);
  // Without an error, only an edit points to the workload itself.
  const hasClue = isVague ? workload.history === History.CHANGED : isSuspect(fault);
  const blamesWorkload = hasClue && !isNormalStart(fault);
  const steps = [inspect(fault), ...blamesWorkload ? [change(fault)] : []];
  return { advice: steps, isVague, blamesWorkload };
}

function changeIfSuspect(fault: PodFault): Advice[] {
  return isSuspect(fault) ? [change(fault)] : [];
}

function editService({ workload: { namespace, name } }: PodFault): Advice {
  return advice("workload.correctService", { namespace, service: name });
}

function hintedVerdict(fault: PodFault): Verdict | undefined {
  const { workload: { namespace }, pod: { service, reason } } = fault;
  if (service !== "") return known(advice("workload.correctService", { namespace, service }));
  for (const { source, message, verdict } of HINTS) {
    const match = source === messageSource(fault) ? message.exec(reason) : null;
    if (match) return verdict(fault, match[1] ?? "");
  }
  return undefined;
}

function messageSource({ pod }: PodFault): Source {
  if (pod.name === "") return "controller";
  return pod.node === "" ? "scheduler" : "kubelet";
}

function known(...steps: Advice[]): Verdict {
  return { advice: steps };
}

/** Whether a step names no object, or only objects in the namespace of the failing workload. */
function staysInNamespace({ args }: Advice, { workload }: PodFault): boolean {
  return Object.keys(args).length === 0 || args.namespace === workload.namespace;
}

/** The refusal is only known from an Event, which any worker and the tenant can write. */
function unconfirmedRefusal(fault: PodFault): Verdict {
  return known(advice("workload.confirmRefusal"), inspect(fault));
}

/** The API server has not decided about the pod. Only a call of each webhook would show why. */
function slowAdmission(fault: PodFault): Verdict {
  const blamesWebhooks = fault.workload.webhookConfigurations.length > 0;
  const isVague = !fault.pod.reason.includes("failed calling webhook");
  return { advice: [inspect(fault)], isVague, blamesWebhooks };
}

/** A controller would revert any change to the objects that it manages. */
function change({ workload, pod }: PodFault): Advice {
  const { kind, name } = workload.owner ?? workload;
  const object = workload.owner ? `${workload.owner.resource}/${name}` : builtInObject(workload);
  if (object === undefined || kind === "Job" || kind === "Pod") return advice("workload.recreate");
  // If the new pod never got to a node, the next update would probably get stuck in the same way.
  const hasFailedUpdate = workload.updating && workload.canUndo && pod.node !== "";
  const canUndo = !workload.owner && hasFailedUpdate;
  const args = { namespace: workload.namespace, workload: object };
  return advice(canUndo ? "workload.undo" : "workload.edit", args);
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
