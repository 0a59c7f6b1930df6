/** Decides which configuration a node runs, which it saves, and to which a trial returns. */
import { mergeChanges, type PatchOperation } from "$lib/config/mod.ts";
import type { ConfigChangeSpec } from "$lib/resources/mod.ts";

/** When an applied configuration takes effect. */
export type ApplyMode = "immediate" | "onReboot" | "reboot";

/** What worked before a change or an upgrade, and so has to work afterwards. */
export interface HealthyParts {
  /**
   * The services among `etcd`, `kubelet` and `trustd` that were up. Other services are always
   * required.
   */
  readonly services: readonly string[];
  /** The services of extensions that ran. Only these are required, if the image has them. */
  readonly extensions?: readonly string[];
  /** Other services that were down, and are not required. */
  readonly down?: readonly string[];
  /** Programs of Kubernetes that ran as configured. */
  readonly programs?: readonly string[];
  /** Workloads in `kube-system` that the change replaces, and whose pods were all ready. */
  readonly workloads?: readonly string[];
  /** The other workloads that it replaces. Kubernetes may not start their new pods. */
  readonly uncheckedWorkloads?: readonly string[];
  /** Name of the Kubernetes node, if it was Ready. */
  readonly node?: string;
  /** The cluster endpoint through which the Node was read. */
  readonly endpoint?: string;
  /** Set if the endpoint did not answer, and the node was read through KubePrism. */
  readonly isEndpointDown?: boolean;
  /** Set if a default gateway responded. */
  readonly gateway?: boolean;
  /** Set if the API had a current certificate. */
  readonly certificate?: boolean;
  /** Groups of other hosts, by their role. At least one host of each group has answered. */
  readonly hosts?: Readonly<Record<string, readonly string[]>>;
  /** Connections that the firewall admitted, if the change affects it. */
  readonly connections?: readonly NeededConnection[];
  /** The IDs of the problems that the node had already. Absent: problems are not compared. */
  readonly problems?: readonly string[];
  readonly probes?: ProbeBaseline;
  /** Absent if the trial does not check the user's pods. */
  readonly userPods?: PodBaseline | undefined;
  /** The changed fields, for the cause of a rollback. */
  readonly fields?: readonly string[];
  /** The changed components that elect a leader, such as `kube-scheduler`. */
  readonly elected?: readonly string[];
  /** Set if the change can cut the node off from the endpoint. */
  readonly risksEndpoint?: boolean;
  /** Set if the change can make the kubelet evict pods. */
  readonly risksEviction?: boolean;
}

/** What the probes that cover a change have found before it. */
export interface ProbeBaseline {
  /** For each probe that applied, the subjects of its problems. Only these may fail afterwards. */
  readonly failing: Readonly<Record<string, readonly string[]>>;
  /** Duration of the slowest one that passed. It tells how fast the machine is. */
  readonly slowestMs: number;
  /** The probes that had a result, or found that they do not apply. */
  readonly measured?: readonly string[];
  /** The ID of the container in which this node's API server ran at the time. */
  readonly apiServer?: string | undefined;
}

/** The user's pods that were ready before a change. */
export interface PodBaseline {
  readonly pods: readonly RequiredPod[];
  /** The extended resources that the node has offered, such as `nvidia.com/gpu`. */
  readonly resources: readonly string[];
  /** How long the probes of these pods take to notice a failure. */
  readonly watchMs: number;
  /** How many more pods would be required if the baseline had room for them. */
  readonly omitted?: number;
  /** Why some pods could not be measured, if so. */
  readonly unchecked?: string | undefined;
}

export interface RequiredPod {
  readonly uid: string;
  /** Rises when the user changes the pod, for example its image. */
  readonly generation: number;
  /** The sum of the restart counts of its containers. */
  readonly restarts: number;
  /** Its DaemonSet and the revision of the template, if it belongs to one. */
  readonly daemonSet?: string | undefined;
  /** Whether one of its probes was already failing from time to time. */
  readonly isFlapping?: boolean | undefined;
}

/** A port of this node to which one of some hosts must be able to connect. */
export interface NeededConnection {
  /** The hosts and the program on the port, as they appear in messages. */
  readonly who: string;
  readonly service: string;
  /** The addresses of the hosts that connect. Empty if they are unknown. */
  readonly sources: readonly string[];
  readonly protocol: "tcp" | "udp";
  readonly port: number;
  /**
   * The public key of a WireGuard peer. It needs the port that its interface has after a change.
   */
  readonly peer?: string;
}

/** How a change is judged. */
export interface Terms {
  readonly baseline: HealthyParts;
  /** If set, the node checks nothing, and a client has to confirm the change in this time. */
  readonly confirmMs?: number | undefined;
  /** The change cannot be undone, so a failure is only reported. */
  readonly isLasting?: boolean;
  /** The part of the change that cannot be undone. Once it has run, a rollback includes it. */
  readonly lastingPart?: readonly PatchOperation[] | undefined;
}

/** The state of a running configuration that is on trial. */
export interface Trial extends Terms {
  /** The last configuration that was kept. */
  readonly rollback: string;
  /** Whether the machine has booted with the change. Then only a reboot undoes all its effects. */
  readonly afterBoot: boolean;
}

/** All that a node knows about its configurations, besides the running one. */
export interface PendingConfigs {
  /** The configuration that is saved for the next boot, while another one runs. */
  readonly onReboot?: string | undefined;
  /** The terms of the trial at the next boot. Undefined if there will be no trial. */
  readonly onRebootTerms?: Terms | undefined;
  readonly trial?: Trial | undefined;
  /** The failing check in the running trial, if any. */
  readonly symptom?: string | undefined;
  /** The number of the change whose trial was last seen to only watch pods. It is not saved. */
  readonly watchingChange?: number | undefined;
  /** The history of changes, oldest first. */
  readonly changes: readonly ConfigChangeSpec[];
  /** Why the last trial was rolled back. Undefined after the next change. */
  readonly rolledBack?: string | undefined;
  /** The machine shuts down in order. The next boot continues a trial. */
  readonly isStopping?: boolean;
  /** The machine reboots to start or to end a trial. Further changes would be lost. */
  readonly isRebooting?: boolean;
}

export interface ConfigState extends PendingConfigs {
  readonly running: string;
}

/** A client sends a configuration. `tryOnReboot` is a `try` that needs a reboot. */
export interface ApplyEvent extends Pick<ConfigChangeSpec, "time" | "fields"> {
  readonly kind: ApplyMode | "try" | "tryOnReboot";
  readonly text: string;
  /** If undefined, the change is kept without a trial. */
  readonly terms: Terms | undefined;
  /** Replace a trial that waits for its confirmation, as Talos 1.x does. Default: refuse. */
  readonly endsTrial?: boolean | undefined;
}

/** Everything that changes a `ConfigState`. */
export type ConfigEvent =
  | ApplyEvent
  /** A client keeps the configuration on trial, or the node does. */
  | { readonly kind: "confirm" | "pass"; readonly warning?: string }
  | { readonly kind: "fail"; readonly cause: string }
  /** The reboot for `tryOnReboot` was refused. */
  | { readonly kind: "unstage" }
  /** `baseline` replaces that of the configuration for the next boot. */
  | { readonly kind: "stop"; readonly baseline?: HealthyParts | undefined };

/** Why a change is refused, with the remedy. */
export interface Refusal {
  readonly refusal: string;
}

/** Number of changes that a node remembers. */
export const HISTORY_LENGTH = 10;

/** Returns the state after an event. The caller saves it first, and then runs it. */
export function advance(now: ConfigState, event: ConfigEvent): ConfigState | Refusal {
  if (now.isRebooting) {
    return {
      refusal: "Cannot change the configuration: the node is rebooting to start or end a trial; " +
        "try again when it is back up",
    };
  }
  switch (event.kind) {
    case "confirm":
    case "pass":
      return now.trial ? keep(now, event.warning) : nothingToConfirm(now);
    case "fail":
      return now.trial ? fail(now, now.trial, event.cause) : now;
    case "unstage":
      return unstaged(now);
    case "stop": {
      const { onRebootTerms: terms } = now;
      // Only the first baseline knows who has sent the change.
      const { connections } = terms?.baseline ?? {};
      const baseline = event.baseline && { ...event.baseline, ...connections && { connections } };
      const onRebootTerms = terms && { ...terms, baseline: baseline ?? terms.baseline };
      return { ...now, onRebootTerms, isStopping: true };
    }
    default:
      return apply(now, event);
  }
}

/** Returns the configuration for the next boot, which is saved on the STATE volume. */
export function textOfNextBoot({ running, onReboot, trial }: ConfigState): string {
  return onReboot ?? (needsConfirmation(trial) ? trial.rollback : running);
}

/** Returns the configuration to which a change that is made now would be rolled back. */
export function fallbackOf({ running, trial }: ConfigState): string {
  return trial && !trial.isLasting ? trial.rollback : running;
}

/** Returns whether only a client can keep the configuration on trial. */
export function needsConfirmation(
  trial: Trial | undefined,
): trial is Trial & { readonly confirmMs: number } {
  return trial?.confirmMs !== undefined;
}

/** Returns the change that has made the running configuration. */
export function runningChange(changes: PendingConfigs["changes"]): ConfigChangeSpec | undefined {
  return changes.findLast(({ state }) => state === "trial") ??
    changes.findLast(({ state }) => state === "kept" || state === "failed");
}

function nothingToConfirm({ rolledBack }: ConfigState): Refusal {
  const last = rolledBack === undefined ? "" : `; the last change was rolled back: ${rolledBack}`;
  return { refusal: `Cannot confirm the configuration: no configuration is on trial${last}` };
}

function apply(before: ConfigState, event: ApplyEvent): ConfigState | Refusal {
  const isTry = event.kind === "try" || event.kind === "tryOnReboot";
  // The next change must not return to the time before one that cannot be undone.
  const settled = before.trial?.isLasting && event.text !== before.running ? keep(before) : before;
  let now: ConfigState = { ...settled, rolledBack: undefined };
  if (isTry && now.trial && !needsConfirmation(now.trial)) {
    // The end of the time would also undo the earlier change.
    return {
      refusal: "Cannot try the configuration: the node is still checking the previous change; " +
        "try again when 'talosctl config-history' shows the result",
    };
  }
  if (!isTry && needsConfirmation(now.trial)) {
    // A client that patches the running configuration would also save the unconfirmed change.
    if (!event.endsTrial) {
      return {
        refusal:
          "Cannot change the configuration: a previous change is still on trial; keep it with " +
          "'talosctl apply-config --confirm', or wait until it is rolled back",
      };
    }
    now = { ...withStaged(now, now.trial.rollback), trial: { ...now.trial, confirmMs: undefined } };
  }
  if (event.kind === "tryOnReboot" && now.onReboot !== undefined) {
    return {
      refusal: "Cannot try the configuration: it requires a reboot, but another configuration is " +
        "already staged for the next boot; reboot first",
    };
  }
  return event.kind === "immediate" || event.kind === "try" ? run(now, event) : stage(now, event);
}

/**
 * Returns the state after a change that takes effect now. A change during a trial joins that trial:
 * both are kept, or both are rolled back.
 */
function run(now: ConfigState, event: ApplyEvent): ConfigState {
  const { kind, text, terms } = event;
  const isNew = text !== now.running || kind === "try";
  if (!isNew && (terms || !now.trial)) return now;
  const afterBoot = now.trial?.afterBoot ?? false;
  const next: ConfigState = {
    ...now,
    running: text,
    trial: terms && { ...terms, rollback: fallbackOf(now), afterBoot },
    changes: isNew ? added(now.changes, event, "trial") : now.changes,
  };
  const merged = kind === "try" ? next : withStaged(next, now.running);
  return terms ? merged : keep(merged);
}

function stage(now: ConfigState, event: ApplyEvent): ConfigState {
  const rest = unstaged(now);
  if (event.text === now.running) return rest;
  const changes = added(rest.changes, event, "staged");
  return { ...rest, onReboot: event.text, onRebootTerms: event.terms, changes };
}

function unstaged(now: ConfigState): ConfigState {
  const changes = restated(now.changes, "staged", "replaced");
  return { ...now, onReboot: undefined, onRebootTerms: undefined, changes };
}

/**
 * Makes the changes from `before` to the running configuration also in that for the next boot. If a
 * changed setting has another value there, the new value replaces it.
 */
function withStaged(now: ConfigState, before: string): ConfigState {
  if (now.onReboot === undefined) return now;
  const onReboot = mergeChanges(before, now.running, now.onReboot);
  return onReboot === now.running ? unstaged(now) : { ...now, onReboot };
}

function keep(now: ConfigState, warning?: string): ConfigState {
  const { trial } = now;
  const merged = needsConfirmation(trial) ? withStaged(now, trial.rollback) : now;
  return { ...merged, trial: undefined, changes: concluded(merged.changes, "kept", warning) };
}

function fail(now: ConfigState, trial: Trial, cause: string): ConfigState {
  if (trial.isLasting) {
    return { ...now, trial: undefined, changes: concluded(now.changes, "failed", cause) };
  }
  const back: ConfigState = {
    ...now,
    running: trial.rollback,
    trial: undefined,
    changes: restated(now.changes, "trial", "rolledBack", cause),
    rolledBack: cause,
    isRebooting: trial.afterBoot,
  };
  try {
    return needsConfirmation(now.trial) ? back : withStaged(back, now.running);
  } catch {
    // Nothing may prevent a rollback. The next boot has a trial of its own.
    return back;
  }
}

type Changes = PendingConfigs["changes"];
type ChangeState = ConfigChangeSpec["state"];

/** Returns the history with the changes in the state `from` moved to another state. */
export function restated(
  changes: Changes,
  from: ChangeState,
  state: ChangeState,
  detail = "",
): Changes {
  return changes.map((one) => one.state === from ? { ...one, state, detail } : one);
}

/** Ends the trial of a configuration that stays. Only the last of its changes has run alone. */
export function concluded(changes: Changes, state: "kept" | "failed", detail = ""): Changes {
  const last = changes.findLast((one) => one.state === "trial");
  const ended = changes.map((one) => one === last ? { ...one, state, detail } : one);
  return restated(ended, "trial", "replaced");
}

/** Adds a change, and forgets the oldest that the node can no longer run or return to. */
export function added(
  changes: Changes,
  { kind, time, fields }: Pick<ApplyEvent, "time" | "fields"> & {
    readonly kind: ApplyEvent["kind"] | "boot";
  },
  state: ChangeState,
): Changes {
  const number = Math.max(0, ...changes.map((one) => one.number)) + 1;
  const mode = kind === "tryOnReboot" ? "try" : kind;
  const kept = runningChange(changes.filter((one) => one.state !== "trial"));
  const oldest = changes.find((one) => one !== kept && one.state !== "staged");
  return [
    ...changes.filter((one) => changes.length < HISTORY_LENGTH || one !== oldest),
    { number, ...(time === undefined ? {} : { time }), mode, fields, state, detail: "" },
  ];
}
