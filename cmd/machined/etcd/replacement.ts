/**
 * Stops an etcd cluster's members from serving once a restore has replaced that cluster.
 *
 * Control planes that were powered off during a restore can form a quorum of the old cluster when
 * they come back. So each member asks its peers for their history, both before it starts and while
 * it runs. Only peers are asked, so a restore on unrelated machines has no effect. A peer's
 * certificate proves its role, because only control planes have etcd's CA key.
 */
import { type Controller, weak } from "$lib/cosi/mod.ts";
import {
  hasReplaced,
  listMembers,
  memberStatus,
  readHistory,
  recordCluster,
} from "$lib/etcd/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { Service } from "$lib/resources/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import type { EtcdAccess } from "./access.ts";
import type { ClusterRecord, KnownCluster, Replacement } from "./cluster_record.ts";

export interface ReplacementDeps {
  readonly access: Pick<EtcdAccess, "local" | "at">;
  readonly clusterRecord: Pick<ClusterRecord, "current" | "save">;
}

const PERIOD_MS = 10_000;
const CALL_MS = 5_000;

/**
 * Finds and records the restored cluster that has replaced this member's cluster. Returns undefined
 * if no peer reports one before `signal` is aborted.
 */
export async function findReplacement(
  { access, clusterRecord }: ReplacementDeps,
  signal: AbortSignal,
): Promise<Replacement | undefined> {
  const own = await clusterRecord.current();
  if (!own || own.replacedBy) return own?.replacedBy;
  const answers = own.peers.map(async ({ name, clientUrls }): Promise<Replacement> => {
    using peer = await access.at(clientUrls);
    const { id, restoreRevision, replaced } = await readHistory(peer, { signal });
    const history = { id, restoreRevision, replaced };
    if (!hasReplaced(history, own)) throw new Error(`${name} has not replaced this cluster`);
    return { ...history, peer: name };
  });
  const replacedBy = await Promise.any(answers).catch(() => undefined);
  // A restore may have erased our data while we were waiting for the peers.
  if (!replacedBy || (await clusterRecord.current())?.id !== own.id) return undefined;
  // Saving can fail on a full disk. In that case, the next start asks the peers again.
  await clusterRecord.save({ ...own, replacedBy }).catch(() => {});
  return replacedBy;
}

/** Returns the problem to report for a control plane whose member has been replaced. */
export function replacedProblem(hostname: string, { peer }: Replacement): Problem {
  const detail = `etcd was restored on ${peer}, so this node has stopped its API server and its ` +
    "etcd member; the old data has been preserved";
  return { code: "etcd.replaced", subject: hostname, detail };
}

/** Describes the local member's cluster, and stores its ID in etcd so that snapshots include it. */
export async function observeCluster(
  access: ReplacementDeps["access"],
  signal: AbortSignal,
): Promise<KnownCluster> {
  using etcd = await access.local();
  const members = await listMembers(etcd, { signal });
  const { memberId } = await memberStatus(etcd, { signal });
  const { isRecorded, ...history } = await readHistory(etcd, { signal });
  // This fails if the database is full. The next call tries again.
  if (!isRecorded) await recordCluster(etcd, history.id, { signal }).catch(() => {});
  const peers = members
    .filter(({ id, clientUrls }) => id !== memberId && clientUrls.length > 0)
    .map(({ name, clientUrls }) => ({ name, clientUrls }));
  return { ...history, peers };
}

/**
 * Keeps the cluster record up to date, and restarts the `etcd` service when a peer reports that the
 * cluster has been replaced. After that restart, the service refuses to start the member.
 */
export function replacementController(
  deps: ReplacementDeps & { readonly restartEtcd: () => Promise<void> },
): Controller {
  return {
    name: "etcd.ReplacementController",
    inputs: [weak(Service, "etcd")],
    outputs: [],
    async run(rt) {
      const logFault = logChanges((line) => rt.log(line));
      const limit = () => AbortSignal.any([rt.signal, AbortSignal.timeout(CALL_MS)]);
      for await (const pass of rt.passes()) {
        const service = await pass.find(Service, "etcd");
        if (!service?.running) continue;
        pass.pollAfter(PERIOD_MS);
        const isKnownReplaced = (await deps.clusterRecord.current())?.replacedBy !== undefined;
        if (service.healthy && !isKnownReplaced) {
          await observeCluster(deps.access, limit())
            .then((cluster) => deps.clusterRecord.save(cluster))
            .catch((error) => logFault(`Cannot record the etcd members: ${messageOf(error)}`));
        }
        const replacement = await findReplacement(deps, limit());
        if (!replacement) continue;
        rt.log(`etcd was restored on ${replacement.peer}: stopping this member`);
        await deps.restartEtcd();
      }
    },
  };
}
