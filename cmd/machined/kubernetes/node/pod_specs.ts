/**
 * Remembers the priorities and sidecars of the pods of this node. containerd does not know them,
 * and the API server may be down when the node stops.
 */
import type { Cri } from "$lib/containerd/mod.ts";
import type { Controller } from "$lib/cosi/mod.ts";
import { hasEnded, type KubeClient, type KubeObject, TYPES } from "$lib/kube/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import { eachOutside } from "$lib/workloads/mod.ts";
import { isStatic, readySandboxes, type StopOrder } from "../../containers/stop_pods.ts";
import type { OwnKube } from "./node.ts";

/** The annotation of a mirror pod, with the UID of its static pod. */
export const MIRROR = "kubernetes.io/config.mirror";

const REFRESH_MS = 20_000;

interface PodSpec {
  readonly priority?: number;
  readonly initContainers?: readonly { readonly name: string; readonly restartPolicy?: string }[];
}

/** Returns the priority that the API server has given the pod. */
export function priorityOf({ spec }: KubeObject): number {
  return (spec as PodSpec | undefined)?.priority ?? 0;
}

/**
 * How much JSON is kept of the pods of one namespace that have ended, and of its other pods. That
 * is about 2,000 pods each. The kubelet limits only how many of them run.
 */
const MAX_NAMESPACE_LENGTH = 16 * 1024 * 1024;

/**
 * Returns the pods of a node, up to a limit for each namespace.
 *
 * @param exempt the namespaces to leave out
 */
export async function listPods(
  kube: Pick<KubeClient, "list">,
  node: string,
  signal: AbortSignal,
  exempt: readonly string[] = [],
): Promise<readonly KubeObject[]> {
  const pods: KubeObject[] = [];
  const lengths = new Map<string, number>();
  const onNode = [`spec.nodeName=${node}`];
  for await (const pod of eachOutside<KubeObject>(exempt, kube, TYPES.pods, { signal }, onNode)) {
    const group = `${pod.metadata.namespace} ${hasEnded(pod)}`;
    const length = (lengths.get(group) ?? 0) + JSON.stringify(pod).length;
    lengths.set(group, length);
    if (length <= MAX_NAMESPACE_LENGTH) pods.push(pod);
  }
  return pods;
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
    const pods = await listPods(own.kube, own.node, signal);
    this.#orders = new Map(uids.map((uid) => [uid, this.get(uid)]));
    for (const pod of pods) {
      const { initContainers = [] } = (pod["spec"] ?? {}) as PodSpec;
      const sidecars = initContainers.filter(({ restartPolicy }) => restartPolicy === "Always");
      this.#orders.set(pod.metadata.annotations?.[MIRROR] ?? String(pod.metadata["uid"]), {
        priority: priorityOf(pod),
        sidecars: sidecars.map(({ name }) => name),
      });
    }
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
          .catch((error) => logFault(`Cannot read the priorities of pods: ${messageOf(error)}`));
      }
    },
  };
}
