/**
 * Chooses the advice for a failing pod. A workload is blamed only if it has changed since it last
 * worked, or has never worked. Otherwise the cause is not known, unless the message has a hint.
 */
import { type Advice, advice } from "$lib/problems/mod.ts";
import type { Workload } from "$proto/cluster/cluster_pb.ts";
import { isNormalStart, isStarting, isSuspect, type PodFault } from "./pod_faults.ts";

/** What to do about a fault. */
export interface Verdict {
  readonly advice: readonly Advice[];
  readonly causeKnown: boolean;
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

/** The known messages whose cause is outside of the workload. The first row that matches counts. */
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
      known(admittingLevel(fault.workload, level), ...isSuspect(fault) ? [change(fault)] : []),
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
    verdict: () => known(advice("workload.addVolumeDriver")),
  },
  {
    source: "kubelet",
    message: /^\w+(Pull|BackOff|Error): .*(no space left on device|input\/output error)/,
    verdict: () => known(advice("workload.checkDisk")),
  },
  {
    source: "kubelet",
    message: /^(Failed to create pod sandbox|network is not ready|Evicted: The node)/,
    verdict: (fault) => ({ advice: [inspect(fault)], causeKnown: false }),
  },
];

/** @param hasChanges whether something else was changed just before the failure */
export function workloadVerdict(fault: PodFault, hasChanges: boolean): Verdict {
  const hinted = hintedVerdict(fault);
  if (hinted) {
    const isSafe = fault.pod.fromCondition ||
      hinted.advice.every((step) => staysInNamespace(step, fault));
    return isSafe ? hinted : unconfirmedRefusal(fault);
  }
  const { pod } = fault;
  if (isNormalStart(fault)) {
    return { advice: [advice("workload.wait"), inspect(fault)], causeKnown: false };
  }
  const hasError = !pod.vague && !isStarting(pod);
  const first = hasChanges ? [advice("workload.checkChanges")] : [];
  // Without an error, another change is as likely a cause as the workload.
  const blamesWorkload = isSuspect(fault) && (hasError || !hasChanges);
  if (!blamesWorkload) return { advice: [...first, inspect(fault)], causeKnown: false };
  return { advice: [change(fault)], causeKnown: hasError, blamesWorkload };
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
  return { advice: steps, causeKnown: true };
}

/** Whether a step names no object, or only objects in the namespace of the failing workload. */
function staysInNamespace({ args }: Advice, { workload }: PodFault): boolean {
  return Object.keys(args).length === 0 || args.namespace === workload.namespace;
}

/** The refusal is only known from an Event, which any worker and the tenant can write. */
function unconfirmedRefusal(fault: PodFault): Verdict {
  return { advice: [advice("workload.confirmRefusal"), inspect(fault)], causeKnown: false };
}

/** The API server has not decided about the pod. Only a call of each webhook would show why. */
function slowAdmission(fault: PodFault): Verdict {
  const blamesWebhooks = fault.workload.webhookConfigurations.length > 0;
  const step = blamesWebhooks ? advice("webhook.checkServers") : inspect(fault);
  return { advice: [step], causeKnown: false, blamesWebhooks };
}

/** Names the strictest level of Pod Security that admits a pod which violates `level`. */
function admittingLevel({ exceedsBaseline }: Workload, level: string): Advice {
  if (exceedsBaseline || level === "baseline") return advice("podSecurity.privilegedAdmits");
  return advice("podSecurity.baselineAdmits");
}

function change({ workload: { kind, namespace, name, updating, canUndo } }: PodFault): Advice {
  const args = { namespace, workload: `${kind.toLowerCase()}/${name}` };
  return advice(updating && canUndo ? "workload.undo" : "workload.edit", args);
}

function inspect({ workload: { namespace }, pod }: PodFault): Advice {
  if (pod.name === "") return advice("workload.seeEvents", { namespace });
  return advice("workload.seePod", { namespace, pod: pod.name });
}
