/**
 * Chooses the advice for a failing pod. A workload is blamed only if it has changed since it last
 * worked, or has never worked. Otherwise the advice follows from the message.
 */
import { type Advice, advice, type AdviceName } from "$lib/problems/mod.ts";
import { type Workload, Workload_Symptom as Symptom } from "$proto/cluster/cluster_pb.ts";
import { isNormalStart, isStarting, isSuspect, type PodFault } from "./pod_faults.ts";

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
    message: /violates PodSecurity "(\w+)/,
    verdict: (fault, level) =>
      known(admittingLevel(fault, level), ...isSuspect(fault) ? [change(fault)] : []),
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
      if (isSuspect(fault)) return { ...known(change(fault)), blamesWorkload: true };
      if (!fault.pod.fromCondition) return unconfirmedRefusal(fault);
      return known(advice("workload.correctRefusal"), inspect(fault));
    },
  },
  {
    source: "kubelet",
    message:
      /^MountVolume\..*(No such device(?! or)|unknown filesystem|helper program|registered CSI)/,
    verdict: () => ({ ...known(advice("workload.addVolumeDriver")), place: "node" }),
  },
  {
    source: "kubelet",
    message: /^\w+(Pull|BackOff|Error): .*(no space left on device|input\/output error)/,
    verdict: () => ({ ...known(advice("workload.checkDisk")), place: "node" }),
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
    verdict: (fault) => ({ ...orChange(fault, "workload.createReferenced"), place: "cluster" }),
  },
  {
    source: "kubelet",
    message: /^(ErrImagePull|ImagePullBackOff): /,
    verdict: (fault) => orChange(fault, "workload.checkImage"),
  },
  {
    source: "kubelet",
    message: /^container \S+ exits with code \d+ \(OOMKilled\)/,
    verdict: (fault) => orChange(fault, "workload.raiseMemory"),
  },
  {
    source: "kubelet",
    message: /^(Liveness|Startup) probe failed.*; container \S+ exits/,
    verdict: (fault) => orChange(fault, "workload.checkProbe"),
  },
  {
    source: "kubelet",
    message: /^Multi-Attach error for volume "[^"]*" Volume is already used by pod/,
    verdict: heldByOtherPod,
  },
  // A node that fails a late check of the scheduler has passed the others, so those come first.
  {
    source: "scheduler",
    message: /\d Insufficient /,
    verdict: (fault) => orChange(fault, "workload.lowerRequests"),
  },
  {
    source: "scheduler",
    message: /didn't have free ports|didn't match pod anti-affinity|ReadWriteOncePod/,
    verdict: heldByOtherPod,
  },
  {
    source: "scheduler",
    message: /node\(s\) were unschedulable/,
    verdict: (fault) => orChange(fault, "workload.uncordon"),
  },
  {
    source: "scheduler",
    message: /^0\/\d+ nodes are available: \d/,
    verdict: (fault) => orChange(fault, "workload.makeSchedulable"),
  },
];

/** The advice for an object whose own state is the problem. */
const OBJECT_ADVICE: Partial<Record<Symptom, (fault: PodFault) => Advice>> = {
  [Symptom.TERMINATING]: () => advice("workload.finishDeletion"),
  [Symptom.NO_ENDPOINTS]: ({ workload: { namespace, name } }) =>
    advice("workload.correctService", { namespace, service: name }),
  [Symptom.REFUSING]: ({ workload: { namespace, name } }) =>
    advice("workload.correctTargetPort", { namespace, service: name }),
  [Symptom.NO_ADDRESS]: () => advice("workload.provideAddress"),
  [Symptom.UNBOUND]: ({ pod }) =>
    pod.reason.includes("already bound to a different claim")
      ? advice("workload.releaseVolume")
      : advice("workload.provideVolume"),
  [Symptom.WARNINGS]: inspect,
};

/** @param hasChanges whether something else was changed just before the failure */
export function workloadVerdict(fault: PodFault, hasChanges: boolean): Verdict {
  const { workload, pod } = fault;
  const ofObject = OBJECT_ADVICE[workload.symptom]?.(fault);
  if (ofObject) return { advice: [ofObject], isVague: pod.vague };
  if (pod.dependsOn !== "") {
    return { ...known(advice("workload.fixDependency"), inspect(fault)), place: "cluster" };
  }
  const hinted = hintedVerdict(fault);
  if (hinted) {
    const isSafe = pod.fromCondition ||
      hinted.advice.every((step) => staysInNamespace(step, fault));
    return isSafe ? hinted : unconfirmedRefusal(fault);
  }
  const isVague = pod.vague;
  if (isNormalStart(fault)) return { advice: [advice("workload.wait"), inspect(fault)], isVague };
  const hasError = !isVague && !isStarting(pod);
  const first = hasChanges ? [advice("workload.checkChanges")] : [];
  // Without an error, another change is as likely a cause as the workload.
  const blamesWorkload = isSuspect(fault) && (hasError || !hasChanges);
  if (!blamesWorkload) return { advice: [...first, inspect(fault)], isVague };
  return {
    advice: [...pod.exited ? [inspect(fault)] : [], change(fault)],
    isVague,
    blamesWorkload,
  };
}

/** Returns advice that needs no arguments, and how to change the workload if it is suspect. */
function orChange(fault: PodFault, name: AdviceName): Verdict {
  return known({ name, args: {} }, ...isSuspect(fault) ? [change(fault)] : []);
}

/** A rolling update waits forever if the old pod holds a port, a node or a volume. */
function heldByOtherPod(fault: PodFault): Verdict {
  const { kind, updating, canUndo, ready } = fault.workload;
  const isSurge = kind === "Deployment" && updating && canUndo && ready > 0;
  if (!isSurge) return orChange(fault, "workload.removeConflict");
  // Undoing the update would only put off the problem until the next one.
  const settled = { ...fault, workload: { ...fault.workload, canUndo: false } };
  return known(advice("workload.stopOldPodFirst"), change(settled));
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
  const step = blamesWebhooks ? advice("webhook.checkServers") : inspect(fault);
  const isVague = !fault.pod.reason.includes("failed calling webhook");
  return { advice: [step], isVague, blamesWebhooks };
}

/** Names the strictest level of Pod Security that admits a pod which violates `level`. */
function admittingLevel({ workload }: PodFault, level: string): Advice {
  if (workload.exceedsBaseline || level === "baseline") {
    return advice("podSecurity.privilegedAdmits");
  }
  // The node reads the pod templates of only these kinds.
  return advice(builtInObject(workload) ? "podSecurity.baselineAdmits" : "podSecurity.comply");
}

/** A controller would revert any change to the objects that it manages. */
function change({ workload }: PodFault): Advice {
  const { kind, name } = workload.owner ?? workload;
  const object = workload.owner ? `${workload.owner.resource}/${name}` : builtInObject(workload);
  if (object === undefined || kind === "Job" || kind === "Pod") return advice("workload.recreate");
  const canUndo = !workload.owner && workload.updating && workload.canUndo;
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
