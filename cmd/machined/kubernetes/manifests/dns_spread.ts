/**
 * Keeps CoreDNS from depending on one node. Its pods only prefer different nodes, so that both can
 * run on a single one and never hold up a drain. But Kubernetes does not move a pod when a better
 * node appears, and waits five minutes when a node is lost. This removes a pod in these two cases,
 * and the scheduler places its replacement.
 */
import type { Clock } from "$lib/clock/mod.ts";
import { type Controller, type Pass, weak } from "$lib/cosi/mod.ts";
import { EtcdClient, readKey } from "$lib/etcd/mod.ts";
import {
  belongsToTalos,
  condition,
  eachObject,
  isOver,
  KubeClient,
  KubeConnection,
  type KubeNode,
  type KubeObject,
  ownerOf,
  type Pod,
  podReady,
  type PodSpec,
  TYPES,
  workloadId,
} from "$lib/kube/mod.ts";
import { MANIFESTS_APPLIED, ManifestStatus } from "$lib/resources/mod.ts";
import { LOCK_KEY } from "$lib/rollout/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import { admits } from "$lib/workloads/mod.ts";
import { PROBLEM_CONDITION } from "../node/condition.ts";
import { type ManifestTarget, TARGET_INPUTS, targetOf } from "./apply.ts";
import { CORE_DNS_MANIFEST } from "./cluster.ts";

const DEPLOYMENT = { namespace: "kube-system", name: "coredns" };
const PODS = { namespace: "kube-system", labelSelector: "k8s-app=kube-dns" };

/** At rest, this becomes a minute. */
const POLL_MS = 10_000;
const CALLS_MS = 20_000;
/** The time until another move doubles, because the scheduler can choose the same node again. */
const RETRY_MS = { first: 30_000, longest: 3_600_000 } as const;
/** A Node counts as new for this long. */
const NEW_NODE_MS = 10 * 60_000;
/** One suitable Node is enough, so a large cluster is not read whole. */
const MAX_NODES = 200;

type Kube = Pick<KubeClient, "list" | "find" | "create" | "delete">;

/** The state of the cluster, as far as it decides about a move. */
export interface DnsFacts {
  /** The pods of the Deployment, except those that have ended or are being deleted. */
  readonly pods: readonly Pod[];
  readonly template: PodSpec;
  readonly nodes: readonly KubeNode[];
  /** Whether a run or a pool has the lock of the cluster. */
  readonly isLocked: boolean;
  readonly nowMs: number;
}

export interface DnsMove {
  readonly kind: "spread" | "lostNode";
  readonly pods: readonly Pod[];
}

/** Whether all pods work, but on the same node, and no rolling update is replacing them. */
function shareOneNode(pods: readonly Pod[]): boolean {
  const nodes = new Set(pods.map(({ spec }) => spec?.nodeName));
  const templates = new Set(pods.map(({ metadata }) => metadata.labels?.["pod-template-hash"]));
  const isSettled = templates.size === 1 && pods.every(podReady);
  return pods.length > 1 && nodes.size === 1 && isSettled;
}

/** Returns the pods to remove, or undefined. All control planes choose the same ones. */
export function planMove(facts: DnsFacts): DnsMove | undefined {
  const { pods, template, nodes, isLocked, nowMs } = facts;
  const suitable = nodes.filter((node) => canRun(node, template));
  if (!pods.some(podReady)) {
    const lost = nodes.filter((node) => !isReady(node)).map(({ metadata }) => metadata.name);
    const stranded = pods.filter((pod) => lost.includes(pod.spec?.nodeName ?? ""));
    if (stranded.length === 0 || suitable.length === 0) return undefined;
    return { kind: "lostNode", pods: stranded };
  }
  if (!shareOneNode(pods)) return undefined;
  const isNew = ({ metadata }: KubeNode) =>
    nowMs - Date.parse(metadata.creationTimestamp ?? "") < NEW_NODE_MS;
  const targets = suitable.filter(({ metadata }) => metadata.name !== pods[0]?.spec?.nodeName)
    .filter(({ status }) => !condition(status?.conditions, PROBLEM_CONDITION));
  // A run would blame its change if the pod failed on a node that was already broken.
  if (!targets.some((node) => !isLocked || isNew(node))) return undefined;
  const byName = pods.toSorted((a, b) => a.metadata.name < b.metadata.name ? -1 : 1);
  return { kind: "spread", pods: byName.slice(-1) };
}

function isReady({ status }: KubeNode): boolean {
  return condition(status?.conditions, "Ready");
}

function canRun(node: KubeNode, template: PodSpec): boolean {
  const { name, labels = {} } = node.metadata;
  const { unschedulable = false, taints = [] } = node.spec ?? {};
  return isReady(node) && !unschedulable && admits({ name, labels, taints }, template);
}

async function readPods(kube: Kube, signal: AbortSignal): Promise<Pod[]> {
  const { items } = await kube.list<Pod>(TYPES.pods, PODS, { signal });
  const owner = `Deployment ${DEPLOYMENT.namespace}/${DEPLOYMENT.name}`;
  // A deleted pod stays for as long as its node is off.
  return items.filter((pod) => workloadId(ownerOf(pod)) === owner && !isOver(pod));
}

async function readNodes(kube: Kube, signal: AbortSignal): Promise<KubeNode[]> {
  const nodes: KubeNode[] = [];
  for await (const node of eachObject<KubeNode>(kube, TYPES.nodes, {}, { signal })) {
    if (nodes.push(node) >= MAX_NODES) break;
  }
  return nodes;
}

async function findMove(
  kube: Kube,
  target: ManifestTarget,
  pods: readonly Pod[],
  signal: AbortSignal,
): Promise<DnsMove | undefined> {
  const nodes = await readNodes(kube, signal);
  if (nodes.length < 2) return undefined;
  // The user may have tied the pods to some nodes.
  type Deployment = KubeObject & { spec: { readonly template: { readonly spec: PodSpec } } };
  const call = { signal, isWhole: true };
  const deployment = await kube.find<Deployment>(TYPES.deployments, DEPLOYMENT, call);
  // While Talos' CoreDNS works, we leave its pods where they are.
  if (!deployment || belongsToTalos(deployment) && pods.some(podReady)) return undefined;
  using etcd = new EtcdClient(target.etcd);
  const isLocked = (await readKey(etcd, LOCK_KEY, { signal })).value !== undefined;
  const template = deployment.spec.template.spec;
  return planMove({ pods, template, nodes, isLocked, nowMs: Date.now() });
}

async function remove(kube: Kube, move: DnsMove, pod: Pod, signal: AbortSignal): Promise<void> {
  const metadata = { namespace: DEPLOYMENT.namespace, name: pod.metadata.name };
  if (move.kind === "lostNode") return await kube.delete(TYPES.pods, metadata, { signal });
  // An eviction respects a disruption budget that the user has added.
  const eviction = { apiVersion: "policy/v1", kind: "Eviction", metadata };
  await kube.create(TYPES.pods, { ...metadata, subresource: "eviction" }, eviction, { signal });
}

const REASONS: Readonly<Record<DnsMove["kind"], string>> = {
  spread: "all CoreDNS pods were on that node",
  lostNode: "that node is not Ready, and no CoreDNS pods are ready",
};

/** Runs on each control plane while the configuration enables CoreDNS. */
export function dnsSpreadController(clock: Pick<Clock, "monotonic">): Controller {
  let spreadAtMs = -Infinity;
  let retryMs: number = RETRY_MS.first;

  async function moveIfNeeded(
    kube: Kube,
    target: ManifestTarget,
    { signal, log }: { readonly signal: AbortSignal; readonly log: (line: string) => void },
  ): Promise<void> {
    const pods = await readPods(kube, signal);
    const readyNodes = new Set(pods.filter(podReady).map(({ spec }) => spec?.nodeName));
    if (readyNodes.size > 1) {
      spreadAtMs = -Infinity;
      retryMs = RETRY_MS.first;
    }
    const isDown = pods.length > 0 && readyNodes.size === 0;
    const maySpread = shareOneNode(pods) && clock.monotonic() >= spreadAtMs;
    const move = isDown || maySpread ? await findMove(kube, target, pods, signal) : undefined;
    if (!move) return;
    if (move.kind === "spread") {
      spreadAtMs = clock.monotonic() + retryMs;
      retryMs = Math.min(2 * retryMs, RETRY_MS.longest);
    }
    for (const pod of move.pods) {
      await remove(kube, move, pod, signal);
      log(`removed pod ${pod.metadata.name} from ${pod.spec?.nodeName}: ${REASONS[move.kind]}`);
    }
  }

  return {
    name: "k8s.DnsSpreadController",
    inputs: [weak(ManifestStatus, MANIFESTS_APPLIED), ...TARGET_INPUTS],
    outputs: [],
    async run(rt) {
      using connection = new KubeConnection((api) => new KubeClient(api));
      const log = (line: string) => rt.log(line);
      const logFault = logChanges(log);
      for await (const pass of rt.passes()) {
        const target = await isEnabled(pass) ? await targetOf(pass) : undefined;
        if (!target) continue;
        pass.pollAfter(POLL_MS);
        const signal = AbortSignal.any([rt.signal, AbortSignal.timeout(CALLS_MS)]);
        // An error would itself become a problem. Other checks report the API server.
        await moveIfNeeded(connection.to(target.api), target, { signal, log })
          .catch((error) => logFault(`waiting to check the CoreDNS pods: ${messageOf(error)}`));
      }
    },
  };
}

async function isEnabled(pass: Pass): Promise<boolean> {
  const status = await pass.find(ManifestStatus, MANIFESTS_APPLIED);
  return status?.manifestsApplied.includes(CORE_DNS_MANIFEST) ?? false;
}
