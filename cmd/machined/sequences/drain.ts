/** The task that tells Kubernetes that this node stops, and waits until its pods allow that. */
import { systemClock } from "$lib/clock/mod.ts";
import { TYPES } from "$lib/kube/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { isStatic, readySandboxes } from "../containers/stop_pods.ts";
import type { DrainStep } from "../init/power.ts";
import type { Task } from "../init/sequencer.ts";
import { drain, DrainError } from "../kubernetes/node/drain.ts";
import { cordon, type OwnKube, ownKube, uncordon } from "../kubernetes/node/node.ts";
import type { Machine } from "../machine.ts";
import { uncordonNode } from "./leave_cluster.ts";

export interface DrainOrder {
  /** The node stops even if a disruption budget forbids it. */
  readonly force?: boolean | undefined;
  /** The node stops without the API server, because a reboot may be what repairs that. */
  readonly isReboot?: boolean;
  /** Is called as soon as no budget forbids the stop. If set, a client waits for that. */
  readonly onAllowed?: () => void;
}

/**
 * How long a disruption budget may refuse, for example while another replica starts. If a client
 * holds the drain, it decides that instead.
 */
const TOLERANCE_MS = 5 * 60_000;
/** How long a disruption budget may refuse while a client waits, whose call may take a minute. */
const DECISION_MS = 40_000;
/** How long to try to reach the API server, if the node can stop without it and if not. */
const CONTACT_MS = { optional: 10_000, required: 50_000 } as const;
const RETRY_MS = 2_000;

/**
 * Cordons the node, and moves its pods to other nodes.
 *
 * @throws {DrainError} if the node must not stop; it is uncordoned as soon as no client holds the
 * drain
 */
export function cordonAndDrainNode(machine: Machine, order: DrainOrder = {}): Task {
  return {
    name: "cordonAndDrainNode",
    async run(aborted) {
      const { host: { power }, log } = machine;
      if (!await runsWorkload(machine, aborted)) {
        return log("skipping the drain: the node is not running any pods");
      }
      const signal = AbortSignal.any([aborted, power.hurried]);
      try {
        await power.waitForPods(() => cordonAndDrain(machine, order, signal), "drain");
      } catch (error) {
        aborted.throwIfAborted();
        const isRefused = error instanceof DrainError;
        // A forced reboot cancels an upgrade or reset that still waits here.
        const continues = signal.aborted
          ? order.isReboot
          : order.force || order.isReboot && !isRefused;
        if (continues) {
          return log(`Cannot drain the node, continuing anyway: ${messageOf(error)}`);
        }
        if (isRefused) power.drainHold.refusedDrains++;
        if (!power.requested) await undoCordon(machine, aborted);
        const reason = isRefused || signal.aborted ? "" : "cannot check PodDisruptionBudgets: ";
        throw new DrainError(`${reason}${messageOf(error)}`, { cause: error });
      } finally {
        power.drainHold.refusal = "";
        power.drainHold.progress = undefined;
      }
    },
  };
}

/**
 * Returns the step with which `PowerRequests` drains the node before a reboot, shutdown or reset.
 */
export function drainStep(machine: Machine): DrainStep {
  return async (work, onAllowed) => {
    if (!runsContainers(machine)) return;
    const isReboot = work !== "reset";
    // A release on trial reboots in any case when its time is over.
    const order = { onAllowed, isReboot, force: isReboot && machine.releases.onTrial };
    const phases = [{ name: "drain", tasks: [cordonAndDrainNode(machine, order)] }];
    // The boot sequence may still be running.
    await machine.sequencer.run({ name: "drain", phases }, { unlocked: true });
  };
}

function runsContainers({ services }: Machine): boolean {
  return services.status("cri")?.state === "Running";
}

/** Whether the node runs pods of the API server. True if containerd does not respond. */
async function runsWorkload(machine: Machine, signal: AbortSignal): Promise<boolean> {
  if (!runsContainers(machine)) return false;
  const limit = AbortSignal.any([signal, AbortSignal.timeout(CONTACT_MS.optional)]);
  return await readySandboxes(machine.containers.cri, limit)
    .then((sandboxes) => !sandboxes.every(isStatic), () => true);
}

async function cordonAndDrain(machine: Machine, order: DrainOrder, signal: AbortSignal) {
  const { host: { power: { drainHold } }, services, log } = machine;
  const { force, isReboot, onAllowed } = order;
  const startMs = systemClock.monotonic();
  drainHold.progress = "";
  const contactMs = force || isReboot ? CONTACT_MS.optional : CONTACT_MS.required;
  using own = await cordonWithin(machine, contactMs, signal);
  if (await isOnlyNode(own, signal)) {
    return log(
      `node "${own.node}" is the only node: stopping its pods regardless of PodDisruptionBudgets`,
    );
  }
  await drain(own.kube, own.node, {
    evicts: services.status("kubelet")?.state === "Running",
    toleranceMs: force || drainHold.isActive ? 0 : TOLERANCE_MS,
    ...(onAllowed ? { decisionMs: startMs + DECISION_MS - systemClock.monotonic() } : {}),
    keepsWaiting(reason) {
      drainHold.refusal = reason;
      return drainHold.isActive && !force;
    },
    onAllowed() {
      drainHold.refusal = "";
      onAllowed?.();
    },
    onRound: (waitingFor) => drainHold.progress = waitingFor,
    log,
    signal,
  });
  log(`node "${own.node}" is drained`);
}

async function cordonWithin(machine: Machine, ms: number, signal: AbortSignal): Promise<OwnKube> {
  const limit = AbortSignal.any([signal, AbortSignal.timeout(ms)]);
  for (const endMs = systemClock.monotonic() + ms;;) {
    let own: OwnKube | undefined;
    try {
      own = await ownKube(machine);
      await cordon(own.kube, own.node, limit);
      return own;
    } catch (error) {
      own?.[Symbol.dispose]();
      await systemClock.sleep(RETRY_MS, limit);
      if (limit.aborted || systemClock.monotonic() >= endMs) throw error;
    }
  }
}

/**
 * Returns whether this is the cluster's only node. A worker may not list nodes, and is never alone.
 */
function isOnlyNode({ kube, node }: OwnKube, signal: AbortSignal): Promise<boolean> {
  const others = { fieldSelector: `metadata.name!=${node}` };
  return kube.list(TYPES.nodes, others, { signal, fields: { metadata: { name: true } } })
    .then(({ items }) => items.length === 0, () => false);
}

async function undoCordon(machine: Machine, signal: AbortSignal): Promise<void> {
  const { drainHold } = machine.host.power;
  // The client will ask again. New pods, or new replicas of a volume, must not arrive meanwhile.
  if (drainHold.isActive) return drainHold.whenEnded(() => uncordonNode(machine).run(signal));
  try {
    using own = await ownKube(machine);
    const limit = AbortSignal.any([signal, AbortSignal.timeout(CONTACT_MS.optional / 2)]);
    if (await uncordon(own.kube, own.node, limit)) machine.log(`node "${own.node}" is uncordoned`);
  } catch {
    await uncordonNode(machine).run(signal);
  }
}
