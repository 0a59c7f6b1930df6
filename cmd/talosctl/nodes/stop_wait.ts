/** `--wait` of `reboot`, `rollback`, `shutdown` and `reset`. */
import { retry, systemClock } from "$lib/clock/mod.ts";
import { MACHINE_STATUS, MachineStatus, type MachineStatusSpec } from "$lib/resources/mod.ts";
import { logChanges, printable } from "$lib/text/mod.ts";
import type { ReleaseSnapshot } from "$lib/upgrade/mod.ts";
import type { Client } from "../client/client.ts";
import { failureOf, isNotFound } from "../client/errors.ts";
import { getSpec } from "../client/resources.ts";
import {
  ANSWER_MS,
  POLL_MS,
  readBootId,
  readReleaseSnapshot,
  type WaitOptions,
  waitUntil,
} from "./upgrade_wait.ts";

/** The states in which a wait can end, with their messages. */
const ENDS = {
  stopped: "the node's API has stopped responding",
  booted: "the node has rebooted",
  ready: "the node has rebooted and is ready",
} as const;

export interface Stop {
  readonly action: "reboot" | "rollback" | "shutdown" | "reset";
  readonly end: keyof typeof ENDS;
}

export interface BootState {
  /** Undefined for the role os:operator, which may reboot a node but not read its files. */
  readonly bootId: string | undefined;
  /** Undefined if the node does not have the resource. */
  readonly machine: MachineStatusSpec | undefined;
}

/** @throws {Error} if the node does not respond */
export async function readMachineStatus(client: Client): Promise<BootState["machine"]> {
  return await getSpec(client, MachineStatus, MACHINE_STATUS, { timeoutMs: ANSWER_MS })
    .catch((error) => isNotFound(error) ? undefined : Promise.reject(error));
}

/** @throws {Error} if the node does not respond */
export async function readBootState(newClient: () => Client): Promise<BootState> {
  // The status comes first: if the ID is unchanged afterwards, both are from the same boot.
  const machine = await readMachineStatus(newClient());
  const bootId = await readBootId(newClient()).catch((error) =>
    failureOf("", error).status === "PermissionDenied" ? undefined : Promise.reject(error)
  );
  return { bootId, machine };
}

/** Returns a progress line if the node is being drained. A worker can send any value. */
function drainLine(machine: BootState["machine"]): string | undefined {
  if (typeof machine?.drain !== "string") return undefined;
  return `the node is draining${machine.drain && `: ${printable(machine.drain)}`}`;
}

/** Returns a progress line if the node responds and is being drained. */
export function readDrain(client: Client): Promise<string | undefined> {
  return readMachineStatus(client).then(drainLine, () => undefined);
}

/** Reports the progress of a node's drain until `signal` is aborted. */
export async function showDrain(
  newClient: () => Client,
  say: WaitOptions["say"],
  signal: AbortSignal,
): Promise<void> {
  const report = logChanges(say);
  while (!signal.aborted) {
    await systemClock.sleep(POLL_MS, signal);
    const line = await readDrain(newClient().withSignal(signal));
    if (line && !signal.aborted) report(line);
  }
}

/** A node counts as stopped after this many failed calls. One lost call does not prove it. */
const MISSES = 2;

/**
 * Waits for the end of a stop that the node has accepted. `look` throws if the node does not
 * respond.
 *
 * @throws {Error} after the timeout, or if the node gives up, as it does when a drain fails
 */
export async function followStop(
  { action, end }: Stop,
  before: BootState,
  look: () => Promise<BootState>,
  options: WaitOptions,
): Promise<void> {
  let misses = 0;
  let wasAway = false;
  let hasGivenUp = false;
  await waitUntil(`the ${action} to finish`, async () => {
    const now = await look().catch(() => undefined);
    misses = now ? 0 : misses + 1;
    wasAway ||= !now || now.machine?.stage === "booting";
    if (!now) {
      return end === "stopped" && misses >= MISSES ? undefined : "the node is not responding";
    }
    const { stage = "stopping", status } = now.machine ?? {};
    const isNewBoot = now.bootId === undefined
      ? wasAway && ["booting", "running", undefined].includes(now.machine?.stage)
      : now.bootId !== before.bootId;
    if (!isNewBoot) {
      hasGivenUp = stage === "running";
      return hasGivenUp ? undefined : drainLine(now.machine) ?? `the node is ${stage}`;
    }
    if (end !== "ready" || !status) return undefined;
    if (stage !== "running") return `the node is ${stage}`;
    return status.ready ? undefined : status.unmetConditions.map(({ reason }) => reason).join("; ");
  }, options);
  options.signal.throwIfAborted();
  if (!hasGivenUp) return options.say(ENDS[end]);
  throw new Error(`the node canceled the ${action}; see "talosctl logs machined"`);
}

export interface RollbackState extends BootState {
  readonly release: ReleaseSnapshot;
}

/** @throws {Error} if the node does not respond, or has not read its releases yet */
export async function readRollbackState(newClient: () => Client): Promise<RollbackState> {
  const machine = await readMachineStatus(newClient());
  const release = await readReleaseSnapshot(newClient());
  return { bootId: release.bootId, machine, release };
}

/**
 * Waits until a node that has accepted a rollback runs its other release.
 *
 * @throws {Error} as `followStop()`, or if the node has started the same release again
 */
export async function followRollback(
  before: RollbackState,
  look: () => Promise<RollbackState>,
  options: WaitOptions,
): Promise<void> {
  await followStop({ action: "rollback", end: "booted" }, before, look, options);
  const { timeoutMs: limitMs, signal } = options;
  const { release } = await retry(look, { pauseMs: POLL_MS, limitMs, signal });
  const running = `${release.version} in slot ${release.slot}`;
  if (release.slot !== before.release.slot) return options.say(`the node is running ${running}`);
  const cause = release.message || 'see "talosctl logs machined"';
  throw new Error(`the node is still running ${running} after the reboot: ${cause}`);
}
