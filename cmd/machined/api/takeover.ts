/** The methods with which a client takes over Talos' add-ons. */
import { Code, ConnectError, type ServiceImpl } from "@connectrpc/connect";
import { messageOf } from "$lib/text/mod.ts";
import { type ClusterService, TakeOverRequest_Phase as Phase } from "$proto/cluster/cluster_pb.ts";
import { invalid } from "../config/refusals.ts";
import {
  type AddonCluster,
  advanceTakeover,
  applyTakeover,
  finishTakeover,
  restoreTakeover,
  takeoverStatus,
} from "../kubernetes/manifests/takeover.ts";

const PHASE_MS = 100_000;

export function takeoverApi(
  open: () => Promise<AddonCluster & Disposable>,
): Pick<ServiceImpl<typeof ClusterService>, "talosAddons" | "takeOver"> {
  async function withCluster<T>(work: (cluster: AddonCluster) => Promise<T>) {
    try {
      using cluster = await open();
      return { messages: [await work(cluster)] };
    } catch (error) {
      throw error instanceof ConnectError
        ? error
        : new ConnectError(messageOf(error), Code.FailedPrecondition);
    }
  }
  return {
    talosAddons: (_request, { signal }) =>
      withCluster((cluster) => takeoverStatus(cluster, signal)),
    takeOver: ({ phase }) => withCluster((cluster) => runPhase(cluster, phase)),
  };
}

async function runPhase(cluster: AddonCluster, phase: Phase) {
  // A phase continues if its client disconnects, so that no add-on is left with two owners.
  const signal = AbortSignal.timeout(PHASE_MS);
  switch (phase) {
    case Phase.APPLY:
      return { kept: await applyTakeover(cluster, signal) };
    case Phase.ADVANCE:
      return await advanceTakeover(cluster, signal) ?? {};
    case Phase.RESTORE:
      await restoreTakeover(cluster, signal);
      return {};
    case Phase.FINISH:
      await finishTakeover(cluster, signal);
      return {};
    default:
      throw invalid(`Cannot take over the add-ons: this release does not support phase ${phase}`);
  }
}
