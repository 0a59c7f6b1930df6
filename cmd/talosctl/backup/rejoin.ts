/** Moves a control plane with the data of another etcd cluster into the one that has a quorum. */
import { configuredEtcd, oldEtcdFault } from "$lib/config/mod.ts";
import { clusterOf, hasQuorum, isReplaced, type NodeReport } from "$lib/diagnosis/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { ask, askCluster } from "../nodes/reports.ts";
import type { Session } from "../session.ts";
import { waitUntil } from "../nodes/upgrade_wait.ts";
import {
  addressOf,
  confirm,
  describeNode,
  eraseData,
  hasData,
  type ReplaceOptions,
  saveData,
  savePath,
  waitOptions,
} from "./members.ts";
import { runningConfig } from "./place.ts";
import { askAgain, controlPlaneFault, Kubelets } from "./restore_wait.ts";

/**
 * Returns the members of the cluster that `node` would join.
 *
 * @throws {Error} unless exactly one other cluster has a quorum
 */
export function clusterToJoin(node: NodeReport, cluster: readonly NodeReport[]): NodeReport[] {
  const refuse = (why: string) => new Error(`Cannot rejoin ${node.node} to etcd: ${why}`);
  if (!node.isProven) throw refuse(node.error ?? "it is not a control plane node");
  const working = cluster.filter((one) => hasQuorum(one) && clusterOf(one));
  const others = working.filter((one) => clusterOf(one)?.id !== clusterOf(node)?.id);
  // Leave out a cluster that a restore has replaced, because it is about to stop.
  const current = others.filter((one) => !isReplaced(one, cluster));
  const ids = new Set(current.map((one) => clusterOf(one)?.id));
  if (ids.size === 1) return current;
  if (ids.size > 1) {
    throw refuse(
      `${ids.size} other etcd clusters have quorum; shut down the control plane nodes in all but ` +
        "one of them",
    );
  }
  throw refuse(
    working.length > 0
      ? 'it is already in the etcd cluster that has quorum; run "talosctl why" to diagnose it'
      : "no other control plane node has quorum; start the other nodes, specify one with " +
        '--endpoints, or run "talosctl etcd recover" if they are permanently lost',
  );
}

/** @throws {Error} if the etcd of `node` is too old for the cluster that `member` belongs to */
async function checkVersion(client: Client, node: NodeReport, member: NodeReport): Promise<void> {
  const image = configuredEtcd(await runningConfig(client.only(addressOf(node))));
  const [status] = await client.only(addressOf(member)).unary(MachineService.method.etcdStatus, {});
  const version = status?.message.memberStatus?.storageVersion;
  const fault = oldEtcdFault(image, { what: "the cluster", version });
  if (fault) throw new Error(`Cannot rejoin ${node.node} to etcd: ${fault}`);
}

/**
 * Saves and erases the etcd data of the only node of `client`, and waits until that node has joined
 * the cluster with a quorum. Returns a line that reports the result.
 */
export async function rejoin(
  session: Session,
  client: Client,
  options: ReplaceOptions,
): Promise<string> {
  // Without --nodes, the calls below don't carry the expected name, so check it first.
  await client.confirmNames();
  const { reports } = await askCluster(client);
  const [wanted = addressOf(reports[0]!)] = client.nodes;
  const node = await ask(client.only(wanted), wanted);
  const others = clusterToJoin(node, reports);
  await checkVersion(client, node, others[0]!);
  const names = others.map(addressOf).join(", ");
  const wait = waitOptions(session, options);
  if (await hasData(client, node)) {
    // Do not ask if a restore has replaced this member: nobody uses its data, and it is saved.
    if (!isReplaced(node, reports)) {
      await confirm(
        session,
        `This will replace the etcd data on ${describeNode(node)} with the data from ${names}`,
        options,
      );
    }
    const saved = await saveData(session, client, node, savePath(session, node, options));
    if (saved) session.out.note(`${wanted}: saved the current etcd data to "${saved.path}"`);
  }
  await eraseData(client, node, others, wait);
  await client.only(wanted).unary(MachineService.method.serviceRestart, { id: "etcd" });

  const target = clusterOf(others[0]!)!;
  await waitUntil(`${wanted} to join etcd`, async () => {
    const [now = node] = await askAgain(client, [node]);
    if (!hasQuorum(now) || clusterOf(now)?.id !== target.id) return `${wanted} is joining etcd`;
    const fault = target.restoreRevision > 0 && controlPlaneFault(now, 0n);
    return fault ? `${wanted} ${fault}` : undefined;
  }, wait);
  // The kubelet may have registered with the other cluster, so it is restarted in any case.
  const kubelets = new Kubelets(client, node, 0n);
  await waitUntil(`${wanted} to be Ready`, () => kubelets.fault([node]), wait);
  return `${wanted} has joined the etcd cluster on ${names}`;
}
