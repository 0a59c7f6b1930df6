/** Evicts the pods of a node in the order of their priorities, within their disruption budgets. */
import { systemClock } from "$lib/clock/mod.ts";
import { HttpError, UnreachableError } from "$lib/http/mod.ts";
import {
  cutText,
  hasEnded,
  hasReason,
  IDENTITY_FIELDS,
  type KubeClient,
  KubeError,
  type KubeObject,
  NOT_ENDED,
  type Pod,
  TYPES,
} from "$lib/kube/mod.ts";
import { logChanges } from "$lib/text/mod.ts";
import { SkippedObjects } from "$lib/workloads/mod.ts";
import { listPods } from "./node_pods.ts";
import { MIRROR, priorityOf } from "./pod_specs.ts";

/** The node must not stop, because Kubernetes has not allowed it. No service was stopped. */
export class DrainError extends Error {
  override name = "DrainError";
}

export interface DrainOptions {
  /** False: only checks the disruption budgets. Without a kubelet an evicted pod never stops. */
  readonly evicts: boolean;
  /** How long to repeat refused evictions after the last pod has left. */
  readonly toleranceMs: number;
  /** Is asked after each refused round once `toleranceMs` is over. True continues the wait. */
  readonly keepsWaiting?: (reason: string) => boolean;
  /** How long to wait for the first round in which nothing is refused. Default: no own limit. */
  readonly decisionMs?: number;
  /** Is called after each round in which nothing was refused. */
  readonly onAllowed?: () => void;
  /** Is called after each round, with the refusals or else a pod that is still terminating. */
  readonly onRound?: (waitingFor: string) => void;
  readonly log: (line: string) => void;
  readonly signal: AbortSignal;
}

const ROUND_PAUSE_MS = 2_000;
const MAX_REFUSAL_LENGTH = 400;
/** After this time without a response from the API server, draining fails. */
const SILENCE_MS = 60_000;
/**
 * Time after the grace period of a pod in which the kubelet unmounts its volumes and deletes it.
 */
const CLEANUP_MS = 2 * 60_000;

/** How etcd and its client refuse a pod that has no room for the condition of its eviction. */
const TOO_LARGE = /etcdserver: request is too large|trying to send message larger than max/;

/** Kinds of volumes that another pod can serve. */
const SERVED_VOLUMES = ["persistentVolumeClaim", "ephemeral", "csi", "nfs", "iscsi"];
/** The owners whose pods cannot move to another node. */
const BOUND_OWNERS = ["DaemonSet", "Node"];

const POD_FIELDS = {
  metadata: {
    ...IDENTITY_FIELDS,
    deletionGracePeriodSeconds: true,
    ownerReferences: { kind: true },
    annotations: { [MIRROR]: true },
  },
  spec: { priority: true, volumes: Object.fromEntries(SERVED_VOLUMES.map((kind) => [kind, {}])) },
  status: { phase: true },
} as const;

type Pods = Pick<KubeClient, "list" | "create">;

/**
 * Evicts the pods of a node, and waits for each as long as its grace period. Pods that cannot move
 * stay, but unless they belong to a DaemonSet, their disruption budgets must allow that they stop.
 *
 * @throws {DrainError} with the pods whose eviction is refused, and their budgets
 * @throws {Error} if the API server does not respond, or when `signal` is aborted
 */
export async function drain(kube: Pods, node: string, options: DrainOptions): Promise<void> {
  const { signal, toleranceMs, onAllowed } = options;
  const rounds = new Rounds(kube, node, options);
  const logRefusals = logChanges(options.log);
  let respondedMs = systemClock.monotonic();
  let movedMs = respondedMs;
  let decideByMs = respondedMs + (options.decisionMs ?? Infinity);
  for (;; await systemClock.sleep(ROUND_PAUSE_MS, signal)) {
    signal.throwIfAborted();
    const round = await rounds.next().catch((error) => {
      if (systemClock.monotonic() > Math.min(respondedMs + SILENCE_MS, decideByMs)) throw error;
    });
    if (!round) continue;
    respondedMs = systemClock.monotonic();
    options.onRound?.(summary(round.refusals) || round.terminating);
    if (round.isMoving) movedMs = respondedMs;
    if (round.refusals.length === 0) {
      decideByMs = Infinity;
      onAllowed?.();
      if (!round.isMoving) return;
      continue;
    }
    const reason = summary(round.refusals);
    const isStuck = !round.isMoving && respondedMs - movedMs >= toleranceMs;
    const givesUp = isStuck && !options.keepsWaiting?.(reason);
    if (givesUp || respondedMs >= decideByMs) throw new DrainError(reason);
    logRefusals(`waiting: ${reason}`);
  }
}

/** Shortens the list of refusals, because the reason is saved in META, which is small. */
function summary(refusals: readonly string[]): string {
  const more = refusals.length > 3 ? [`${refusals.length - 3} more pods`] : [];
  const named = refusals.slice(0, 3).map((text) => text.slice(0, MAX_REFUSAL_LENGTH));
  return [...named, ...more].join("; ");
}

function overflowRefusal(namespace: string): string {
  const subject = namespace === "" ? "some namespaces have" : `namespace ${namespace} has`;
  return `${subject} too many pods on this node to list; delete some of the pods`;
}

/** Goes through the pods of a node repeatedly. */
class Rounds {
  /** Pods whose budgets have allowed a dry run. */
  readonly #allowed = new Set<unknown>();
  /** Until when to wait for each terminating pod. */
  readonly #deadlines = new Map<unknown, number>();
  /**
   * The pods that were there in the first round. A workload that names the node in its template
   * replaces each evicted pod in the same place, and the drain would never end.
   */
  #first: Set<unknown> | undefined;
  /** The namespaces whose pods didn't all fit into the last list. Empty means any namespace. */
  #overflowing: readonly string[] = [];
  /** Pods that the API server cannot change. They stop with the node. */
  readonly #unchangeable = new Set<unknown>();

  constructor(readonly kube: Pods, readonly node: string, readonly options: DrainOptions) {}

  /** Evicts the pods whose turn it is, and checks the budgets of the others. */
  async next(): Promise<{ refusals: string[]; isMoving: boolean; terminating: string }> {
    const { evicts, log, signal } = this.options;
    const { pods, first } = await this.#list();
    const canLeave = (pod: KubeObject) => evicts && first.has(idOf(pod));
    const present = pods.filter(({ metadata }) => metadata["deletionTimestamp"] === undefined)
      .sort((a, b) => priorityOf(a) - priorityOf(b));
    const leaving = pods.filter(canLeave)
      .filter((pod) => pod.metadata["deletionTimestamp"] !== undefined && this.#isAwaited(pod));
    const movable = new Set(movablePods(present.filter(canLeave)));
    // Budgets may have changed while the other pods left.
    if (leaving.length + movable.size === 0) this.#allowed.clear();
    // Pods with a higher priority may serve volumes or the network to those with a lower one.
    const turn = Math.min(...[...leaving, ...movable].map(priorityOf));
    // The drain cannot end before it has seen every pod. More fit into the list as others leave.
    const refusals = this.#overflowing.map(overflowRefusal);
    let isMoving = leaving.length > 0;
    for (const pod of present) {
      const dryRun = !movable.has(pod) || priorityOf(pod) > turn;
      if (dryRun && (isOfDaemonSet(pod) || this.#allowed.has(idOf(pod)))) continue;
      const refusal = await evict(this.kube, pod, { dryRun, signal });
      if (refusal !== undefined && TOO_LARGE.test(refusal)) {
        this.#unchangeable.add(idOf(pod));
        // Another round follows, because it may have kept others from their turn.
        isMoving = true;
        log(
          `pod ${nameOf(pod)} is too large to evict and will be stopped when the node shuts down`,
        );
      } else if (refusal !== undefined) {
        refusals.push(`cannot evict pod ${nameOf(pod)}: ${cutText(refusal, MAX_REFUSAL_LENGTH)}`);
      } else if (dryRun) {
        this.#allowed.add(idOf(pod));
      } else {
        isMoving = true;
        log(`evicted ${nameOf(pod)}`);
      }
    }
    const terminating = leaving[0] ? `pod ${nameOf(leaving[0])} is terminating` : "";
    return { refusals, isMoving, terminating };
  }

  /** Returns the remaining pods, and the IDs of the ones that may be evicted. */
  async #list(): Promise<{ readonly pods: KubeObject[]; readonly first: ReadonlySet<unknown> }> {
    const skipped = new SkippedObjects();
    const query = {
      fields: POD_FIELDS,
      terms: NOT_ENDED,
      keep: reduced,
      skipped,
      slowMs: Infinity,
    };
    const listed = await listPods(this.kube, this.node, this.options.signal, query);
    this.#forgetAllBut(new Set(listed.map(idOf)));
    const pods = listed.filter((pod) => !this.#unchangeable.has(idOf(pod)));
    if (!this.#first) this.#skipOverdue(pods);
    const first = this.#first ?? new Set(pods.map(idOf));
    const wasUnlisted = ({ metadata }: KubeObject) =>
      this.#overflowing.some((namespace) => namespace === "" || namespace === metadata.namespace);
    for (const pod of pods.filter(wasUnlisted)) first.add(idOf(pod));
    this.#first = first;
    this.#overflowing = skipped.list().map(({ namespace }) => namespace);
    return { pods, first };
  }

  /** Forgets the pods that are gone, because a tenant can keep creating new ones. */
  #forgetAllBut(ids: ReadonlySet<unknown>): void {
    for (const known of [this.#allowed, this.#deadlines, this.#first, this.#unchangeable]) {
      for (const id of known?.keys() ?? []) if (!ids.has(id)) known?.delete(id);
    }
  }

  /**
   * Gives up on the pods whose time was over before this drain. A reboot drains twice, and would
   * otherwise wait twice for pods that cannot end, such as those of a broken CNI plugin.
   */
  #skipOverdue(pods: readonly KubeObject[]): void {
    for (const pod of pods) {
      // Kubernetes sets this time to the end of the grace period.
      const endMs = Date.parse(String(pod.metadata["deletionTimestamp"]));
      if (systemClock.now() > endMs + CLEANUP_MS) {
        this.#deadlines.set(idOf(pod), -Infinity);
        this.options.log(`not waiting for pod ${nameOf(pod)}, which should have terminated by now`);
      }
    }
  }

  /**
   * Returns whether to keep waiting for a terminating pod. The wait has a deadline, because a
   * finalizer can keep a pod long after its containers have stopped.
   */
  #isAwaited(pod: KubeObject): boolean {
    if (!this.#deadlines.has(idOf(pod))) {
      const seconds = Number(pod.metadata["deletionGracePeriodSeconds"] ?? 0);
      this.#deadlines.set(idOf(pod), systemClock.monotonic() + seconds * 1_000 + CLEANUP_MS);
      this.options.log(`waiting for pod ${nameOf(pod)}, whose grace period is ${seconds} s`);
    }
    return systemClock.monotonic() < this.#deadlines.get(idOf(pod))!;
  }
}

/** Reduces an active pod to a fixed size: one owner and one volume are enough for all decisions. */
function reduced(pod: Pod): KubeObject | undefined {
  const { metadata, spec } = pod;
  const owners = metadata.ownerReferences ?? [];
  const owner = owners.find(({ kind }) => BOUND_OWNERS.includes(kind)) ?? owners[0];
  const volume = spec?.volumes?.find(isServed);
  const object = {
    apiVersion: "v1",
    kind: "Pod",
    metadata: { ...metadata, ownerReferences: owner ? [owner] : [] },
    spec: { priority: spec?.priority, volumes: volume ? [volume] : [] },
  };
  return hasEnded(pod) || !isActive(object) ? undefined : object;
}

/** Kubernetes never allows a disruption of such a pod under a budget with `maxUnavailable`. */
function isOfDaemonSet({ metadata }: KubeObject): boolean {
  return metadata.ownerReferences?.some(({ kind }) => kind === "DaemonSet") ?? false;
}

function isServed(volume: object): boolean {
  return SERVED_VOLUMES.some((kind) => kind in volume);
}

/** Whether a pod is neither finished nor static. */
function isActive(pod: KubeObject): boolean {
  return !hasEnded(pod) && pod.metadata.annotations?.[MIRROR] === undefined;
}

/** Returns whether a controller creates the pod again on another node. */
export function isEvictable(pod: KubeObject): boolean {
  const owners = pod.metadata.ownerReferences ?? [];
  return isActive(pod) && owners.length > 0 &&
    !owners.some(({ kind }) => BOUND_OWNERS.includes(kind));
}

/**
 * Returns the pods to evict. A pod that stays may need those with a higher priority, so they stay,
 * too. Nearly every node has DaemonSets, so their pods count only if they have such a volume.
 */
export function movablePods(pods: readonly KubeObject[]): KubeObject[] {
  const mayNeedOthers = ({ metadata, spec }: KubeObject) =>
    !metadata.ownerReferences?.length ||
    (spec as { volumes?: readonly object[] } | undefined)?.volumes
      ?.some(isServed);
  const staying = pods.filter((pod) => !isEvictable(pod) && mayNeedOthers(pod));
  const highest = Math.min(...staying.map(priorityOf));
  return pods.filter((pod) => isEvictable(pod) && priorityOf(pod) <= highest);
}

/**
 * Evicts a pod with its own grace period. Returns why the API server refuses that, without waiting
 * for its `Retry-After`, which would hold up the other pods.
 */
async function evict(
  kube: Pods,
  { metadata: { name, namespace = "default" } }: KubeObject,
  { dryRun, signal }: { readonly dryRun: boolean; readonly signal: AbortSignal },
): Promise<string | undefined> {
  try {
    await kube.create(TYPES.pods, { name, namespace, subresource: "eviction" }, {
      apiVersion: "policy/v1",
      kind: "Eviction",
      metadata: { name, namespace },
      ...(dryRun ? { deleteOptions: { dryRun: ["All"] } } : {}),
    }, { signal, attempts: 1 });
  } catch (error) {
    // A webhook can hang for this pod alone.
    if (error instanceof UnreachableError && error.isTimeout) {
      return "the eviction request timed out";
    }
    if (!(error instanceof KubeError)) throw error;
    if (!hasReason(error, "NotFound")) return budgetOf(error) ?? error.message;
  }
  return undefined;
}

/** Returns the sentence about the budget. Kubelets may not read budgets themselves. */
function budgetOf({ cause }: KubeError): string | undefined {
  if (!(cause instanceof HttpError)) return undefined;
  return /"The (disruption budget [^"]+?)\.?"/.exec(cause.body)?.[1];
}

/** Identifies a pod. Its name is not enough, because a StatefulSet uses a name again. */
function idOf(pod: KubeObject): unknown {
  return pod.metadata["uid"] ?? nameOf(pod);
}

function nameOf({ metadata }: KubeObject): string {
  return `${metadata.namespace}/${metadata.name}`;
}
