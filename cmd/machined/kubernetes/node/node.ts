/** Reads and cordons the Kubernetes node of this machine. */
import { isControlPlane, kubePrismUrl } from "$lib/config/mod.ts";
import { type KubeCall, KubeClient, type KubeObject, TYPES } from "$lib/kube/mod.ts";
import type { ConfigStore } from "../../config/store.ts";
import { type EtcdParts, kubeletTarget } from "../../etcd/access.ts";
import { ownNodeName } from "../../identity/names.ts";
import { isReady } from "../kubelet/pods.ts";

/** The Kubernetes node of this machine, and a client that may change it. */
export interface OwnKube extends Disposable {
  readonly kube: KubeClient;
  readonly node: string;
}

export interface KubeMachine {
  readonly config: Pick<ConfigStore, "running">;
  readonly etcd: Pick<EtcdParts, "access">;
}

/**
 * Creates a client for the node of this machine. It uses KubePrism unless `atEndpoint` is set.
 * @throws {Error} without credentials for Kubernetes
 */
export async function ownKube({ config, etcd }: KubeMachine, atEndpoint = false): Promise<OwnKube> {
  const running = config.running.value?.config;
  if (!running) throw new Error("Cannot use Kubernetes: the machine has no configuration");
  const node = ownNodeName(running);
  const url = !atEndpoint && kubePrismUrl(running) || running.cluster.controlPlane.endpoint;
  const kube = isControlPlane(running) ? await etcd.access.kube(url) : await asKubelet(url);
  return { kube, node, [Symbol.dispose]: () => kube[Symbol.dispose]() };
}

async function asKubelet(url: string): Promise<KubeClient> {
  const target = await kubeletTarget();
  if (target) return new KubeClient({ ...target, url });
  throw new Error("Cannot use Kubernetes: the kubelet has not joined the cluster yet");
}

/** Returns whether the node exists and is Ready. */
export async function isNodeReady(
  kube: KubeClient,
  name: string,
  call: KubeCall,
): Promise<boolean> {
  const node = await kube.find<KubeObject>(TYPES.nodes, { name }, call);
  return node !== undefined && isReady((node.status ?? {}) as Parameters<typeof isReady>[0]);
}

/** The annotation that marks a node as cordoned by its own upgrade rather than by a user. */
const CORDONED = "talos.dev/cordoned";

type Nodes = Pick<KubeClient, "find" | "patch">;

/** Cordons a node. Does not mark a node that a user has already cordoned. */
export async function cordon(kube: Nodes, name: string, signal: AbortSignal): Promise<void> {
  const node = await kube.find<KubeObject>(TYPES.nodes, { name }, { signal });
  if (!node || isUnschedulable(node)) return;
  await kube.patch(TYPES.nodes, { name }, {
    metadata: { annotations: { [CORDONED]: "true" } },
    spec: { unschedulable: true },
  }, { signal });
}

/** Uncordons a node if `cordon` has cordoned it. Returns whether it did. */
export async function uncordon(kube: Nodes, name: string, signal: AbortSignal): Promise<boolean> {
  const node = await kube.find<KubeObject>(TYPES.nodes, { name }, { signal });
  if (node?.metadata.annotations?.[CORDONED] !== "true") return false;
  await kube.patch(TYPES.nodes, { name }, {
    metadata: { annotations: { [CORDONED]: null } },
    spec: { unschedulable: null },
  }, { signal });
  return true;
}

function isUnschedulable({ spec }: KubeObject): boolean {
  return (spec as { unschedulable?: boolean } | undefined)?.unschedulable === true;
}
