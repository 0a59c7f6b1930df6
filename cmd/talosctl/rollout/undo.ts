/** Gives a node the configuration that it had before a run. */
import { pollUntil, systemClock } from "$lib/clock/mod.ts";
import { unmet } from "$lib/rollout/state.ts";
import {
  ApplyConfigurationRequest_Mode as Mode,
  MachineService,
} from "$proto/machine/machine_pb.ts";
import { readConfig, sendOptions } from "../nodes/machine_configs.ts";
import { type WaitOptions, waitUntil } from "../nodes/upgrade_wait.ts";
import type { ConfigEdit } from "./change.ts";
import type { Step } from "./step.ts";
import { activity, type Member, POLL_MS, readStates, RETURN_MS } from "./state.ts";

/** Where a node has the configuration of a run. */
export type EditState = "running" | "staged" | "nowhere" | "replaced";

/**
 * Returns `replaced` if another client has changed the node since the run did.
 *
 * @throws {Error} if the node does not answer
 */
export async function findEdit(
  { client }: Member,
  { before, after }: ConfigEdit,
): Promise<EditState> {
  const config = await readConfig(client());
  if (config.text === after) return "running";
  if (config.text !== before) return "replaced";
  return await config.textOfNextBoot() === after ? "staged" : "nowhere";
}

/** Time for a node to begin the restarts that a configuration needs. */
const RESTART_MS = 3_000;

/**
 * Sends the configuration from before a run. It has no trial, because a trial can fail for the harm
 * that other nodes still do. It needs neither etcd nor Kubernetes.
 *
 * @param member returns the node, whose address can change with this
 * @throws {Error} if the node refuses the configuration, or does not come back
 */
export async function putBack(
  member: () => Member,
  members: () => readonly Member[],
  edit: ConfigEdit,
  wait: WaitOptions & {
    readonly onSent?: (() => void) | undefined;
    readonly untilUndone?: (() => Promise<void>) | undefined;
  },
): Promise<void> {
  const { name } = member();
  const readState = async () => (await readStates(members())).find((one) => one.name === name)!;
  const was = await readState();
  const mode = edit.reboots ? Mode.AUTO : Mode.NO_REBOOT;
  const request = { data: new TextEncoder().encode(edit.before), mode, skipTrial: true };
  await member().client()
    .unary(MachineService.method.applyConfiguration, request, await sendOptions(edit.before));
  wait.onSent?.();
  await waitUntil("the previous configuration to be restored", async () => {
    const config = await readConfig(member().client()).catch(() => undefined);
    return config?.text === edit.before ? undefined : "waiting for the node";
  }, wait);
  await wait.untilUndone?.();
  if (!was.isControlPlane && !edit.reboots) return;
  // The next node waits until this one serves again, as far as it did just now. It does not wait
  // forever, because the undo of the next one may be what this one needs.
  await systemClock.sleep(RESTART_MS, wait.signal);
  await pollUntil(async () => {
    const state = await readState();
    return activity(state) === undefined && unmet(state, was) === undefined;
  }, { pauseMs: POLL_MS, limitMs: RETURN_MS, signal: wait.signal });
}

/** Discards a configuration that a node has saved for its next boot. */
export async function unstage({ client }: Pick<Member, "client">): Promise<void> {
  const config = await readConfig(client());
  await config.apply(config.text, { immediate: false, onReboot: true });
}

/** Returns what the undo of these steps has cost the user, although the cluster works. */
export async function lossAfterUndo(undone: readonly Step[]): Promise<string | undefined> {
  // The first step asks for the whole cluster.
  const [ask] = undone.flatMap((step) => step.kind === "configure" && step.lossAfterUndo || []);
  return await ask?.();
}
