/** Checks the result of a restore, before a command says that the cluster is restored. */
import { durationMs } from "@bufbuild/protobuf/wkt";
import {
  hasQuorum,
  isOwnNodeName,
  isTalos,
  listedMembers,
  type NodeReport,
} from "$lib/diagnosis/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { ask, askCluster } from "../nodes/reports.ts";
import { type WaitOptions, waitUntil } from "../nodes/upgrade_wait.ts";
import { addressOf } from "./members.ts";
import { checkRestored } from "./restore_check.ts";

/**
 * How long to wait for the workers after the control planes work. The limit is short, so that a
 * broken worker does not hide the result.
 */
const WORKERS_MS = 2 * 60_000;
/** After `bootstrap`, the other control planes may need the user, so the last check is short. */
const OWN_CHECK_MS = 20_000;

/**
 * Returns why a control plane does not work with the restored data yet, or undefined if it does.
 *
 * @param above a revision that the restore must exceed, to tell it from earlier restores
 */
export function controlPlaneFault(report: NodeReport, above: bigint): string | undefined {
  const { etcdCluster, restore } = report.answer?.state ?? {};
  if (!report.isProven) return "is not responding";
  if (!hasQuorum(report)) return "has not joined etcd yet";
  if (!etcdCluster || !restore) return "has not joined etcd yet";
  if (etcdCluster.restoreRevision <= above) return "is not a member of the restored etcd cluster";
  if (restore.pending) return `is not ready: ${restore.pending}`;
  return restore.revision === etcdCluster.restoreRevision ? undefined : "is waiting for Kubernetes";
}

/**
 * Waits until the only node of `client` works with the restored data, and then names what does not
 * work in the cluster.
 *
 * @throws {Error} if that node does not work in time
 */
export async function awaitOwnRestore(client: Client, wait: WaitOptions): Promise<void> {
  const [node = client.balancer.first] = client.nodes;
  let reportsState = true;
  await waitUntil("Kubernetes to start", async () => {
    const report = await ask(client.withSignal(wait.signal), node);
    if (report.status === "Unimplemented" || isTalos(report)) {
      reportsState = false;
      wait.say("warning: the node does not report its state, so Kubernetes was not checked");
      return undefined;
    }
    const fault = controlPlaneFault(report, 0n);
    return fault && `${node} ${fault}`;
  }, wait).catch(rethrowAsRestored(wait));
  if (reportsState) await checkRestored(client, { ...wait, timeoutMs: OWN_CHECK_MS });
}

function rethrowAsRestored({ signal }: WaitOptions): (error: unknown) => never {
  return (error) => {
    signal.throwIfAborted();
    throw new Error(`etcd was restored. ${messageOf(error)}; run "talosctl why" to find the cause`);
  };
}

/**
 * Waits until all nodes that answered `before` work with the restored data. Returns false if it has
 * warned about one that does not, or that cannot be checked.
 *
 * @param expected.above the highest revision that was seen before the restore
 * @throws {Error} if a control plane does not work in time
 */
export async function awaitRestore(
  client: Client,
  expected: { readonly before: readonly NodeReport[]; readonly above: bigint },
  wait: WaitOptions,
): Promise<boolean> {
  const controlPlanes = expected.before.filter(({ isProven }) => isProven);
  const workers = expected.before.filter((one) => one.answer && !one.isProven && !isTalos(one));
  const talosWarnings = expected.before.filter(isTalos).map(({ node }) =>
    `${node} runs Talos: restart its kubelet with Talos' own talosctl so that it picks up the ` +
    "restored data"
  );
  let revision = 0n;
  await waitUntil("the cluster to recover", async () => {
    const now = await askAgain(client, controlPlanes);
    const clusters = now.flatMap(({ answer }) => answer?.state?.etcdCluster ?? []);
    for (const report of now) {
      const fault = controlPlaneFault(report, expected.above);
      if (fault) return `${addressOf(report)} ${fault}`;
    }
    if (new Set(clusters.map(({ id }) => id)).size > 1) {
      return "the control plane nodes are in different etcd clusters";
    }
    revision = clusters[0]?.restoreRevision ?? 0n;
    return listedMembers(now) ? undefined : "waiting for Kubernetes";
  }, wait).catch(rethrowAsRestored(wait));

  const kubelets = new Kubelets(client, controlPlanes[0]!, revision);
  await waitUntil("the cluster to recover", () => kubelets.fault([...controlPlanes]), wait)
    .catch(rethrowAsRestored(wait));
  const shorter = { ...wait, timeoutMs: Math.min(wait.timeoutMs, WORKERS_MS) };
  const workerFault = await waitUntil("the workers", () => kubelets.fault(workers), shorter)
    .then(() => undefined, messageOf);
  wait.signal.throwIfAborted();

  const warnings = workerFault ? [`${workerFault}; run "talosctl why" to find the cause`] : [];
  const { reports } = await askCluster(client);
  for (const line of [...warnings, ...talosWarnings, ...remainingSteps(reports)]) {
    wait.say(`warning: ${line}`);
  }
  return warnings.length === 0;
}

/** Asks nodes again at their known addresses, because the restored data may lack their Nodes. */
export function askAgain(client: Client, nodes: readonly NodeReport[]): Promise<NodeReport[]> {
  const addresses = nodes.map(addressOf);
  return Promise.all(addresses.map((node) => ask(client.only(node), node, { members: true })));
}

/** Follows the restart of kubelets after a restore, until each has renewed its Lease. */
export class Kubelets {
  /** When each node was first seen with a kubelet that has started after the restore. */
  readonly #startedMs = new Map<string, number>();

  /**
   * @param revision the revision of the restore, or 0 if the nodes do not restart their kubelets
   * for it by themselves
   */
  constructor(readonly client: Client, readonly witness: NodeReport, readonly revision: bigint) {}

  /** Returns a line that names the nodes which are not Ready yet, or undefined if all are. */
  async fault(nodes: readonly NodeReport[]): Promise<string | undefined> {
    const [witness, ...reports] = await askAgain(this.client, [this.witness, ...nodes]);
    const late: string[] = [];
    for (const report of reports) {
      if (isNameTaken(report, [witness!])) continue;
      await this.#noteStart(report);
      if (!this.#isReady(report, witness!)) late.push(addressOf(report));
    }
    return late.length > 0 ? `waiting for ${late.sort().join(", ")} to be Ready` : undefined;
  }

  async #noteStart(report: NodeReport): Promise<void> {
    const node = addressOf(report);
    if (!report.answer || this.#startedMs.has(node)) return;
    if (this.revision > 0n) {
      if (report.answer.state?.restore?.revision !== this.revision) return;
    } else {
      await this.client.only(node).unary(MachineService.method.serviceRestart, { id: "kubelet" });
    }
    this.#startedMs.set(node, performance.now());
  }

  /**
   * Returns whether a Node is Ready and has sent a heartbeat since its kubelet restarted. The
   * condition Ready alone proves nothing, because it may come from the backup.
   */
  #isReady(report: NodeReport, witness: NodeReport): boolean {
    const startedMs = this.#startedMs.get(addressOf(report));
    if (startedMs === undefined) return false;
    return (listedMembers([witness])?.nodes ?? []).some(({ address, ready, heartbeatAge }) => {
      const isFresh = heartbeatAge && durationMs(heartbeatAge) < performance.now() - startedMs;
      return ready && isFresh && report.answer?.addresses.includes(address);
    });
  }
}

/**
 * Returns whether a reinstalled worker has the name of a Node in the backup. It cannot join then,
 * because it cannot prove that it is that Node.
 */
function isNameTaken({ answer }: NodeReport, cluster: readonly NodeReport[]): boolean {
  const waits = answer?.problems.some((one) => one.code === "kubelet.notApproved" && one.confirmed);
  const isListed = listedMembers(cluster)?.nodes.some(({ name }) => name === answer?.hostname);
  return !!waits && !!isListed;
}

/** Returns advice about the Nodes in the backup whose machines are silent or were erased. */
export function remainingSteps(reports: readonly NodeReport[]): string[] {
  const taken = reports.filter((one) => isNameTaken(one, reports));
  const names = taken.map((report) => {
    const name = report.answer?.hostname ?? "";
    return isOwnNodeName(name, report, reports) ? name : "NAME";
  }).join(" ");
  const silent = reports.filter(({ error }) => error).map(({ node, isControlPlane }) => {
    const ifBack = isControlPlane
      ? ' If it comes back, run "talosctl why" for the steps to rejoin etcd.'
      : "";
    return `${node} is not responding.${ifBack} If it is permanently lost, ` +
      'remove it with "kubectl delete node"';
  });
  const erased = "workers that were wiped cannot rejoin until you run " +
    `"kubectl delete node ${names}"`;
  return taken.length > 0 ? [erased, ...silent] : silent;
}
