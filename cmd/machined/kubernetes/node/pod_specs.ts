/**
 * Remembers the priorities and sidecars of the pods of this node. containerd does not know them,
 * and the API server may be down when the node stops.
 */
import type { Cri } from "$lib/containerd/mod.ts";
import type { Controller } from "$lib/cosi/mod.ts";
import { type KubeObject, NOT_ENDED, type Pod, POD_METADATA_FIELDS } from "$lib/kube/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import { SkippedObjects } from "$lib/workloads/mod.ts";
import { isStatic, readySandboxes, type StopOrder } from "../../containers/stop_pods.ts";
import type { OwnKube } from "./node.ts";
import { listPods } from "./node_pods.ts";

/** The annotation of a mirror pod, with the UID of its static pod. */
export const MIRROR = "kubernetes.io/config.mirror";

const REFRESH_MS = 20_000;

const ORDER_FIELDS = {
  metadata: POD_METADATA_FIELDS,
  spec: { priority: true, initContainers: { name: true, restartPolicy: true } },
} as const;

/** Returns the priority that the API server has given the pod. */
export function priorityOf({ spec }: KubeObject): number {
  return (spec as Pod["spec"])?.priority ?? 0;
}

/** Returns the UID by which containerd knows a pod, and the pod's place in the stop order. */
function stopOrderOf({ metadata, spec }: Pod): [uid: string, order: StopOrder] {
  const sidecars = spec?.initContainers?.filter(({ restartPolicy }) => restartPolicy === "Always");
  const order = {
    priority: spec?.priority ?? 0,
    sidecars: sidecars?.map(({ name }) => name) ?? [],
  };
  return [metadata.annotations?.[MIRROR] ?? metadata.uid ?? "", order];
}

/** The order in which the pods stop, by their UIDs. A pod cannot change it after its creation. */
export class PodSpecs {
  #orders = new Map<string, StopOrder | undefined>();

  constructor(readonly cri: Cri, readonly ownKube: () => Promise<OwnKube>) {}

  get(uid: string): StopOrder | undefined {
    return this.#orders.get(uid);
  }

  /** Calls the API server if there are new pods. @throws {Error} if it does not respond */
  async refresh(signal: AbortSignal): Promise<void> {
    const uids = (await readySandboxes(this.cri, signal))
      .filter((sandbox) => !isStatic(sandbox)).map(({ metadata }) => metadata?.uid ?? "");
    if (uids.every((uid) => this.#orders.has(uid))) return;
    using own = await this.ownKube();
    const wanted = new Set(uids);
    const orders = await listPods(own.kube, own.node, signal, {
      fields: ORDER_FIELDS,
      terms: NOT_ENDED,
      keep(pod) {
        const entry = stopOrderOf(pod);
        return wanted.has(entry[0]) || pod.metadata.annotations?.[MIRROR] ? entry : undefined;
      },
      // A pod that was left out stops with the default priority, like one that started just now.
      skipped: new SkippedObjects(),
    });
    this.#orders = new Map([...uids.map((uid) => [uid, this.get(uid)] as const), ...orders]);
  }
}

/** Returns the controller that refreshes `specs` while the kubelet runs. */
export function podSpecController(specs: PodSpecs, isKubeletUp: () => boolean): Controller {
  return {
    name: "k8s.PodSpecController",
    inputs: [],
    outputs: [],
    async run(rt) {
      const logFault = logChanges((line) => rt.log(line));
      for await (const pass of rt.passes()) {
        pass.pollAfter(REFRESH_MS);
        if (!isKubeletUp()) continue;
        await specs.refresh(rt.signal)
          .catch((error) => logFault(`Cannot read pod priorities: ${messageOf(error)}`));
      }
    },
  };
}
