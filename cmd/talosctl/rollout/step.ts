/** The kinds of steps of a run, and what each one does to its node. */
import { hasRisk } from "$lib/config/mod.ts";
import type { TrialListener, WaitOptions } from "../nodes/upgrade_wait.ts";
import type { ConfigEdit } from "./change.ts";

/** The change of one node. */
export type Step = StepWork & StepEffect;

export interface StepWork {
  readonly host: string;
  /** A verb for the result, such as `configure`. */
  readonly action: string;
  /** Makes the change, and waits for the node's own verdict. */
  run(say: WaitOptions["say"], onTrial: TrialListener): Promise<void>;
}

export type StepEffect =
  | ConfigureEffect
  | DrainEffect
  /** It takes over Talos' add-ons on all nodes. A run undoes it like a configuration. */
  | { readonly kind: "takeover"; undo(say: WaitOptions["say"]): Promise<void> }
  /** Pods of all nodes may fail for minutes, until they have new tokens. */
  | { readonly kind: "rotate" }
  /** It discards a staged configuration. Nothing that runs changes, so there is nothing to undo. */
  | { readonly kind: "unstage" }
  /** No check follows, because the cluster may not work before a later step. */
  | { readonly kind: "membership" };

/** The node gets a new configuration. A run undoes it by itself. */
interface ConfigureEffect {
  readonly kind: "configure";
  readonly edit: ConfigEdit;
  /** Whether all containers of the node restart, although it does not reboot. */
  readonly restartsContainers?: boolean;
  /** Called when the node has been sent its previous configuration. */
  readonly onUndo?: () => void;
  /** Waits until the programs of the previous configuration run again. */
  readonly untilUndone?: () => Promise<void>;
  /** Returns what the undo has cost the user, although the cluster works. */
  readonly lossAfterUndo?: (() => Promise<string | undefined>) | undefined;
  /** Set if the step changes the version of a component of Kubernetes, to the one that it had. */
  readonly previousKubernetes?: string | undefined;
}

/** The node is drained, and then reboots or leaves the cluster. */
export interface DrainEffect {
  readonly kind: "drain";
  /** Whether the step has to wait until etcd can spare the member of the node. */
  readonly stopsEtcd: boolean;
  /**
   * The arguments of talosctl with which the user can revert the step. That command has to change
   * several nodes one at a time.
   */
  readonly undoArguments?: string;
}

/** Returns the fields of the configuration that a step changes. */
export function changedFields(step: Step): readonly string[] {
  return step.kind === "configure" ? step.edit.fields : [];
}

export function changesApiServer(step: Step): boolean {
  return changedFields(step).some((field) => hasRisk(field, "apiServer"));
}

export function drainsNode(step: Step): boolean {
  return step.kind === "configure" ? step.edit.reboots : step.kind === "drain";
}

export function stopsEtcd(step: Step): boolean {
  if (step.kind === "configure") return step.edit.stopsEtcd;
  return step.kind === "drain" && step.stopsEtcd;
}

/** Whether pods have to move or to restart, so that they may fail for minutes. */
export function disruptsPods(step: Step): boolean {
  if (step.kind === "configure" && step.restartsContainers) return true;
  return step.kind === "rotate" || drainsNode(step);
}

/** A setting of the cluster, such as of kube-proxy, reaches other nodes during the trial. */
export function staysOnNode(step: Step): boolean {
  return !disruptsPods(step) && changedFields(step).every((field) => field.startsWith("machine."));
}

/** Whether a step leaves all that runs as it was. */
export function hasNothingToUndo(step: Step): boolean {
  return step.kind === "configure" ? step.edit.before === step.edit.after : step.kind === "unstage";
}

/** Returns the arguments of talosctl with which the user can revert a step, if it has any. */
export function undoArguments(step: Step): string | undefined {
  return step.kind === "drain" ? step.undoArguments : undefined;
}
