/** The methods that read the user's workloads, so that a rollout needs no kubeconfig. */
import { Code, ConnectError, type ServiceImpl } from "@connectrpc/connect";
import { isControlPlane } from "$lib/config/mod.ts";
import type { KubeClient } from "$lib/kube/mod.ts";
import { conditionFault } from "$lib/rollout/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { predictPlacement, readWorkloads } from "$lib/workloads/mod.ts";
import type { ClusterService } from "$proto/cluster/cluster_pb.ts";
import { precondition } from "../config/refusals.ts";
import type { KubeMachine } from "../kubernetes/node/node.ts";
import { collectGarbage } from "../process/garbage.ts";

/** The objects of this many workloads leave megabytes of garbage with each request. */
const MANY_WORKLOADS = 100;

/** Returns the methods `Workloads`, `Placement` and `Condition`. They read only on request. */
export function workloadsApi(
  { config, etcd }: KubeMachine,
): Pick<ServiceImpl<typeof ClusterService>, "workloads" | "placement" | "condition"> {
  const withKube = async <T>(read: (kube: KubeClient) => Promise<T>) => {
    const running = config.running.value?.config;
    if (!running || !isControlPlane(running)) {
      throw precondition("Cannot read Kubernetes: this node is not a control plane");
    }
    try {
      using kube = await etcd.access.anyKube();
      return { messages: [await read(kube)] };
    } catch (error) {
      throw new ConnectError(messageOf(error), Code.Unavailable);
    }
  };
  return {
    workloads: (request, { signal }) =>
      withKube(async (kube) => {
        const workloads = await readWorkloads(kube, request, { signal });
        if (workloads.length >= MANY_WORKLOADS) collectGarbage();
        return { workloads };
      }),
    placement: ({ edits }, { signal }) =>
      withKube(async (kube) => ({ effects: await predictPlacement(kube, edits, { signal }) })),
    condition: (condition, { signal }) =>
      withKube(async (kube) => ({
        fault: await conditionFault(kube, condition, { signal }) ?? "",
      })),
  };
}
