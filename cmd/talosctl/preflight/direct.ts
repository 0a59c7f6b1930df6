/** Runs the preflight checks for the commands that take their nodes from `--nodes`. */
import {
  kubernetesNodeOf,
  listedMembers,
  listFault,
  type NodeReport,
  withoutForeignAddresses,
} from "$lib/diagnosis/mod.ts";
import type { NodeState } from "$lib/rollout/state.ts";
import type { Client } from "../client/client.ts";
import { type ApplyMode, checkConfig } from "../nodes/machine_configs.ts";
import { ask } from "../nodes/reports.ts";
import { ClusterCalls } from "../rollout/cluster.ts";
import { nodeCause } from "../rollout/result.ts";
import type { Session } from "../session.ts";
import { type NodeTexts, preflight, RESPONSE_MS } from "./checks.ts";

/** Prints the warnings about a change that needs no rollout. @throws {Error} if it is refused */
export async function checkChange(
  { out, heartbeat }: Session,
  client: Client,
  texts: readonly NodeTexts[],
  mode: ApplyMode,
): Promise<void> {
  const endpoints = () => client.withoutNodes();
  const controlPlane = { name: "", address: "", isControlPlane: true, client: endpoints };
  const calls = new ClusterCalls(() => [controlPlane]);
  const states = () => readNodeList(client, texts.map(({ name }) => name));
  const { warnings, refusals } = await heartbeat.during(
    client.label,
    "checking the change against the cluster",
    () => preflight(texts, { client, calls, states }, mode),
  );
  for (const line of warnings) out.note(`warning: ${line}`);
  // Otherwise each node runs its own checks when it gets the change.
  if (refusals.length === 0) return;
  throw new Error([...refusals, ...await nodeRefusals(client, texts, mode)].join("\n"));
}

/** Asks the nodes in advance whether they would refuse their configurations. */
export async function nodeRefusals(
  client: Client,
  texts: readonly NodeTexts[],
  mode: ApplyMode,
): Promise<string[]> {
  // A worker that is being promoted gets the cluster's keys only with the change itself.
  if (mode.promote) return [];
  const found = await Promise.all(texts.map(async ({ name, after }) => {
    // If the node cannot be asked, sending the change reports the cause.
    const check = await checkConfig(client.forNode(name), after, mode).catch(() => undefined);
    return check?.refusal ? [nodeCause(name, check.refusal)] : [];
  }));
  return found.flat();
}

/**
 * Returns the states of the named nodes, followed by what Kubernetes knows about the others. It
 * doesn't call those, so that a node that is down causes no delay.
 */
async function readNodeList(client: Client, names: readonly string[]): Promise<NodeState[]> {
  const timely = client.withSignal(AbortSignal.timeout(RESPONSE_MS));
  const report = (target: Client, node: string): Promise<NodeReport> =>
    ask(target, node, { members: true }).catch(() => ({ node }));
  const askAll = () =>
    Promise.all([
      ...names.map((name) => report(timely.forNode(name), name)),
      report(timely.withoutNodes(), ""),
    ]);
  // Only control planes list the Nodes, and a worker without one takes seconds to respond.
  const endpoint = await client.balancer.connection(({ isControlPlane }) => isControlPlane);
  const all = endpoint.isControlPlane ? await askAll() : [];
  client.signal.throwIfAborted();
  const reports = withoutForeignAddresses(all);
  const named = names.map((name, index) => {
    const state = { ...reports[index], name, node: name };
    return { ...state, isControlPlane: !!state.isProven, listed: kubernetesNodeOf(state, reports) };
  });
  const fault = nodeListFault(named, reports);
  if (fault !== undefined) return named.map((state) => ({ ...state, listFault: fault }));
  // A machine that was renamed has left its old Node behind, at the same address.
  const others = (listedMembers(reports)?.nodes ?? [])
    .filter(({ address }) => !named.some(({ listed }) => listed?.address === address))
    .map((listed) => ({
      name: listed.address || listed.name,
      node: listed.address,
      isControlPlane: listed.controlPlane,
      listed,
    }));
  return [...named, ...others];
}

/** Returns why it is unknown which Nodes belong to the named machines, or undefined. */
function nodeListFault(
  named: readonly NodeState[],
  reports: readonly NodeReport[],
): string | undefined {
  if (!reports.some(({ isProven }) => isProven)) {
    return "none of the endpoints is a reachable control plane node";
  }
  const unknown = named.find(({ answer, listed }) => !answer && !listed);
  return listFault(reports) ?? (unknown && `${unknown.name} did not respond in time`);
}
