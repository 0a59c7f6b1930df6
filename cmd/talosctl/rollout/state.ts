/** Reads the state of the nodes of a run, and says what they are busy with. */
import { durationMs } from "@bufbuild/protobuf/wkt";
import {
  hasQuorum,
  isTalos,
  kubernetesNodeOf,
  listFault,
  withoutForeignAddresses,
} from "$lib/diagnosis/mod.ts";
import type { Pod } from "$lib/kube/mod.ts";
import { StaticPodStatus } from "$lib/resources/mod.ts";
import type { NodeState } from "$lib/rollout/state.ts";
import type { Client } from "../client/client.ts";
import { failureOf } from "../client/errors.ts";
import { listSpecs } from "../client/resources.ts";
import { ask } from "../nodes/reports.ts";
import { readMachineStatus } from "../nodes/stop_wait.ts";
import { judgeTalosNodes } from "../nodes/talos_nodes.ts";
import { ANSWER_MS } from "../nodes/upgrade_wait.ts";

export interface Member {
  /** The name by which the user knows the node. */
  readonly name: string;
  readonly address: string;
  readonly isControlPlane: boolean;
  /** Set if the node ran Talos when the rollout started. */
  readonly talosVersion?: string | undefined;
  /** Returns a new client, because each client collects its own failures. */
  client(): Client;
}

/** The pause between two requests while a run waits. */
export const POLL_MS = 2_000;

/** How long to wait for a node that may be rebooting. */
export const RETURN_MS = 3 * 60_000;

/** @param probed the names of the members that first run their probes */
export async function readStates(
  members: readonly Member[],
  probed: readonly string[] = [],
): Promise<NodeState[]> {
  const failed = (error: unknown) => ({ error: failureOf("", error).reason });
  const asked = await Promise.all(
    members.map(async ({ client, address: node, name, isControlPlane }) => {
      const [report, machine] = await Promise.all([
        ask(client(), node, { members: true, probes: probed.includes(name) }).catch(failed),
        readMachineStatus(client()).catch(() => undefined),
      ]);
      client().signal.throwIfAborted();
      return { name, isControlPlane, ...report, machine, node };
    }),
  );
  const clientOf = ({ name }: NodeState) => members.find((one) => one.name === name)!.client();
  const states = await judgeTalosNodes<NodeState>(asked, clientOf);
  const fault = listFault(states);
  return withoutForeignAddresses(states)
    .map((state) => ({ ...state, listed: kubernetesNodeOf(state, states), listFault: fault }));
}

/** Returns the control planes that can serve our API, which excludes those that run Talos. */
export function ownControlPlanes(members: readonly Member[]): Member[] {
  return members.filter((member) => member.isControlPlane && !isTalos(member));
}

/** Returns when a control plane's API server started, in milliseconds since 1970, or else NaN. */
export async function readApiServerStartMs({ client }: Member): Promise<number> {
  const pods = await listSpecs(client(), StaticPodStatus, { timeoutMs: ANSWER_MS }).catch(() => []);
  const container = (pods as Pod["status"][]).flatMap((status) => status?.containerStatuses ?? [])
    .find(({ name }) => name === "kube-apiserver");
  if (!container) return NaN;
  const startedAt = container.state?.running?.startedAt;
  return startedAt === undefined ? Date.now() : Date.parse(startedAt);
}

/**
 * Returns the time since the kubelet last reached Kubernetes. If that is unknown, it returns NaN,
 * for which every comparison is false.
 */
export function heartbeatMs({ listed }: NodeState): number {
  return listed?.heartbeatAge ? durationMs(listed.heartbeatAge) : NaN;
}

/**
 * Returns what a node is busy with, if anything. Booting does not count, because a broken node
 * never finishes it.
 */
export function activity({ answer, machine }: NodeState): string | undefined {
  if (answer?.state?.trial) return `has a ${answer.state.trial} on trial`;
  const isIdle = !machine || ["running", "booting", "maintenance"].includes(machine.stage);
  return isIdle ? undefined : `is ${machine.stage}`;
}

/**
 * Returns why a control plane must wait for another one before it is changed. A member without a
 * quorum may always be changed, because the cluster loses nothing by that.
 *
 * @param stops whether the change stops its etcd member
 */
export function turnFault(
  name: string,
  stops: boolean,
  states: readonly NodeState[],
): string | undefined {
  if (!states.some((one) => one.name === name && hasQuorum(one))) return undefined;
  for (const other of states.filter((one) => one.isControlPlane && one.name !== name)) {
    const fault = activity(other) ?? (stops && !hasQuorum(other) && "is down");
    if (fault) return `control plane node ${other.name} ${fault}`;
  }
  return undefined;
}
