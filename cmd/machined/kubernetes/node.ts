/** Cordons and labels the Kubernetes node of this machine. */
import { pollPause } from "$lib/clock/mod.ts";
import { isControlPlane, type MachineConfig } from "$lib/config/mod.ts";
import { type KubeCall, KubeClient, type KubeObject, TYPES } from "$lib/kube/mod.ts";
import { systemClock } from "$lib/service/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import type { Setting } from "../config/settings.ts";
import type { ConfigStore } from "../config/store.ts";
import { type EtcdParts, kubeletTarget } from "../etcd/access.ts";
import { ownNodeName } from "../identity/names.ts";
import { isReady } from "./kubelet_pods.ts";

/** The Kubernetes node of this machine, and a client that may change it. */
export interface OwnKube extends Disposable {
  readonly kube: KubeClient;
  readonly node: string;
}

/** Dependencies of `ownKube`. */
export interface KubeMachine {
  readonly config: Pick<ConfigStore, "running">;
  readonly etcd: Pick<EtcdParts, "access">;
}

/** Creates a client for the node of this machine. @throws {Error} without credentials for Kubernetes */
export async function ownKube({ config, etcd }: KubeMachine): Promise<OwnKube> {
  const running = config.running.value?.config;
  if (!running) throw new Error("Cannot use Kubernetes: the machine has no configuration");
  const node = ownNodeName(running);
  const kube = isControlPlane(running) ? await etcd.access.kube() : await asKubelet(node);
  return { kube, node, [Symbol.dispose]: () => kube[Symbol.dispose]() };
}

async function asKubelet(node: string): Promise<KubeClient> {
  const target = await kubeletTarget();
  if (target) return new KubeClient(target);
  throw new Error(
    "Cannot use Kubernetes: the kubelet has not joined it; if it has lost its key, run " +
      `"kubectl delete node ${node}"`,
  );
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

/** The old and the new label of control plane nodes. */
const LABELS = ["node-role.kubernetes.io/master", "node-role.kubernetes.io/control-plane"] as const;
/** The taint that prevents workloads on control plane nodes. */
export const TAINT = { key: "node-role.kubernetes.io/master", effect: "NoSchedule" } as const;

interface Taint {
  readonly key: string;
  readonly effect: string;
}

/** A patch of a Node. The API server rejects it if the Node has changed meanwhile. */
export interface NodePatch {
  readonly metadata: { readonly resourceVersion?: string; readonly labels: Record<string, string> };
  readonly spec: { readonly taints: readonly Taint[] };
}

/** Returns the patch that marks a control plane node. Undefined if there is nothing to change. */
export function controlPlanePatch(
  node: KubeObject,
  { schedulable }: { readonly schedulable: boolean },
): NodePatch | undefined {
  const { labels = {}, resourceVersion } = node.metadata;
  const taints = (node.spec as { taints?: readonly Taint[] } | undefined)?.taints ?? [];
  const others = taints.filter(({ key, effect }) => key !== TAINT.key || effect !== TAINT.effect);
  const tainted = others.length < taints.length;
  const missing = LABELS.filter((label) => labels[label] === undefined);
  if (missing.length === 0 && tainted !== schedulable) return undefined;
  return {
    metadata: {
      ...(resourceVersion === undefined ? {} : { resourceVersion }),
      labels: Object.fromEntries(missing.map((label) => [label, ""])),
    },
    // A patch replaces the whole list of taints.
    spec: { taints: schedulable ? others : [...others, TAINT] },
  };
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

/** Long, to avoid load on a starting API server. */
const LABEL_RETRY_MS = 5_000;
/** How often to check the labels. A Node that was deleted and registered again has none. */
const LABEL_PERIOD_MS = 30_000;

interface LabelDeps extends Pick<KubeMachine, "etcd"> {
  /** Returns the name of this machine in Kubernetes. Default: `ownNodeName`. */
  readonly nameOf?: typeof ownNodeName;
  readonly log: (line: string) => void;
}

/**
 * Keeps the labels and the taint of control planes on this node, once it has registered. The boot
 * does not wait, because there is no cluster before the bootstrap.
 */
export function nodeRoleSetting(machine: LabelDeps): Setting<MachineConfig | undefined> {
  let attempt = new AbortController();
  return {
    name: "nodeRole",
    needsBoot: true,
    plan: (config) => isControlPlane(config) ? config : undefined,
    apply(config) {
      attempt.abort();
      attempt = new AbortController();
      if (config) void keepLabelled(machine, config, attempt.signal);
    },
  };
}

async function keepLabelled(
  { etcd, log, nameOf = ownNodeName }: LabelDeps,
  config: MachineConfig,
  signal: AbortSignal,
): Promise<void> {
  const schedulable = config.cluster.allowSchedulingOnMasters ?? false;
  const logReason = logChanges(log);
  const pause = async (reason: string): Promise<void> => {
    if (!signal.aborted) logReason(`waiting to label the node: ${reason}`);
    await systemClock.sleep(LABEL_RETRY_MS, signal);
  };
  while (!signal.aborted) {
    try {
      // Keep the connection: each TLS handshake is work for a slow API server.
      using kube = await etcd.access.kube();
      while (!signal.aborted) {
        // DHCP can set or change the host name later. The kubelet then registers another node.
        const name = nameOf(config);
        const isChanged = await label(kube, name, { schedulable, signal });
        if (isChanged === undefined) {
          await pause(`node "${name}" has not registered`);
          continue;
        }
        if (isChanged) log(`node "${name}" is labelled`);
        await pollPause(systemClock, LABEL_PERIOD_MS, signal);
      }
    } catch (error) {
      await pause(messageOf(error));
    }
  }
}

/** Patches the node. Returns whether there was anything to change, or undefined if it has not registered. */
async function label(
  kube: KubeClient,
  name: string,
  { schedulable, signal }: { schedulable: boolean; signal: AbortSignal },
): Promise<boolean | undefined> {
  const node = await kube.find<KubeObject>(TYPES.nodes, { name }, { signal });
  if (!node) return undefined;
  const patch = controlPlanePatch(node, { schedulable });
  if (patch) await kube.patch(TYPES.nodes, { name }, patch, { signal });
  return patch !== undefined;
}
