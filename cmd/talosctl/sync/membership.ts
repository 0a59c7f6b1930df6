/** The steps of `sync` that add nodes to a cluster, or remove them. */
import { retry } from "$lib/clock/mod.ts";
import { diagnose, hasQuorum, isSerious } from "$lib/diagnosis/mod.ts";
import { TYPES } from "$lib/kube/mod.ts";
import { answers, type NodeState } from "$lib/rollout/state.ts";
import { quoted } from "$lib/text/mod.ts";
import { ClusterService } from "$proto/cluster/cluster_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { changeWarnings } from "../nodes/machine_configs.ts";
import { localEndpoint } from "../cluster/state.ts";
import { KubeAccess } from "../kubernetes/access.ts";
import { ERASE_UNCONFIRMED, followReset } from "../nodes/reset_wait.ts";
import { readBootState } from "../nodes/stop_wait.ts";
import { waitUntil } from "../nodes/upgrade_wait.ts";
import { POLL_MS, readStates, RETURN_MS } from "../rollout/state.ts";
import type { NodeWork } from "./nodes.ts";

/** The limit is long, because the node may encrypt STATE first. */
const FIRST_CONFIG_MS = 6 * 60_000;

/** A removal wipes only these partitions, because overwriting the whole disk can take hours. */
export const ERASED_LABELS = ["STATE", "EPHEMERAL"];

/** Sends a machine in maintenance mode its first configuration. */
export async function add({ nodes, node, note }: NodeWork): Promise<void> {
  const { name, entry, wanted, currentAddress } = node;
  using client = nodes.maintenance(entry!, currentAddress);
  const request = { data: new TextEncoder().encode(wanted!.text) };
  const [answer] = await client
    .unary(MachineService.method.applyConfiguration, request, { timeoutMs: FIRST_CONFIG_MS });
  for (const line of changeWarnings(answer!.message)) note(line);
  nodes.absent.delete(name);
}

/** Starts etcd on one control plane, once it is certain that no other one has a cluster. */
export async function bootstrap({ nodes, node, wait }: NodeWork): Promise<void> {
  await waitUntil("etcd to be bootstrapped", async () => {
    const states = await readStates(nodes.members().filter((one) => one.isControlPlane));
    if (states.some(hasQuorum)) return undefined;
    if (states.some(({ answer }) => answer?.state?.etcd)) return "waiting for etcd";
    const late = states.find((state) => !awaitsBootstrap(state));
    if (late) return lateReason(late);
    await nodes.changing(node.name).unary(MachineService.method.bootstrap, {});
    return "waiting for etcd";
  }, wait);
}

/** A control plane reports this only if it has no data, finds no cluster, and was never in one. */
function awaitsBootstrap({ answer }: NodeState): boolean {
  return answer?.problems.some(({ code }) => code === "etcd.notBootstrapped") ?? false;
}

function lateReason(state: NodeState): string {
  if (!answers(state)) return `waiting for ${state.name} to respond`;
  const problem = diagnose([state], Date.now()).causes.find(isSerious);
  const cause = problem ? `: ${problem.summary}: ${quoted(problem.detail)}` : "";
  return `waiting for ${state.name} to start${cause}`;
}

/** Drains a working node, lets it leave the cluster, and erases it. */
export function remove(work: NodeWork): Promise<void> {
  return erase(work, { graceful: true });
}

/** Removes a node that cannot leave by itself, and erases it if it answers. */
export async function evict(work: NodeWork): Promise<void> {
  const { nodes, node, node: { name, memberId } } = work;
  if (answers(node)) await nodes.changing(name).confirmNames();
  nodes.absent.add(name);
  if (memberId) {
    await nodes.controlPlanes().unary(MachineService.method.etcdRemoveMemberByID, { memberId });
  }
  if (answers(node)) await erase(work, { graceful: false });
  else await deleteNode(work);
}

/** Resets a node and deletes its Node. @throws {Error} unless it confirms that it was erased */
async function erase(work: NodeWork, { graceful }: { graceful: boolean }): Promise<void> {
  const { nodes, node: { name }, wait } = work;
  const client = () => nodes.client(name);
  const before = await readBootState(client);
  const systemPartitionsToWipe = ERASED_LABELS.map((label) => ({ label, wipe: true }));
  await nodes.changing(name)
    .unary(MachineService.method.reset, { graceful, systemPartitionsToWipe });
  nodes.absent.add(name);
  const isErased = await followReset("stopped", before, client, wait);
  await deleteNode(work);
  if (!isErased) throw new Error(`${ERASE_UNCONFIRMED}; check the machine's console`);
}

/**
 * Deletes the Node from Kubernetes. A node tries that itself in a graceful reset, but continues if
 * it fails.
 */
async function deleteNode({ nodes, node: { listed }, wait: { signal } }: NodeWork): Promise<void> {
  if (!listed) return;
  const { name } = listed;
  using access = new KubeAccess(nodes.controlPlanes(), await localEndpoint(nodes.folder));
  await retry(async () => {
    const kube = await access.client();
    await kube.delete(TYPES.nodes, { name }, { signal });
  }, { pauseMs: POLL_MS, limitMs: RETURN_MS, signal });
  // A control plane that misses this reports the Node as lost for an hour, which is only minor.
  const controlPlanes = nodes.members().filter(({ isControlPlane }) => isControlPlane);
  await Promise.allSettled(
    controlPlanes.map(({ client }) => client().unary(ClusterService.method.forget, { name })),
  );
}
