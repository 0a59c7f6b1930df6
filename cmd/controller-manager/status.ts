/** Creates the status and the events of a pool. */
import { type KubeClient, TYPES } from "$lib/kube/mod.ts";
import {
  type Condition,
  CONTROLLER_MANAGER,
  type NodeRecord,
  type Pool,
  type PoolBaseline,
  type PoolSpec,
  type PoolStatus,
  RETRY_ANNOTATION,
} from "$lib/pool/mod.ts";
import type { MemberFacts } from "./members.ts";
import { failureMessage, handledRetry, isUpToDate, type PoolState } from "./plan.ts";
import { formatTime, inProgress } from "./progress.ts";

const HOW_TO_CONTINUE = `to continue, change the pool's spec or its ${RETRY_ANNOTATION} annotation`;

export interface StatusParts {
  readonly pool: Pool;
  readonly spec: PoolSpec;
  readonly target: PoolTarget;
  readonly members: readonly MemberFacts[];
  readonly records: readonly NodeRecord[];
  readonly baseline?: PoolBaseline | undefined;
  readonly state: PoolState;
  readonly now: number;
}

/** The desired release of a pool. */
export interface PoolTarget {
  readonly version?: string;
  /** Why the release is unknown or could not be updated. */
  readonly fault?: string;
  /** When the channel was last queried. */
  readonly checkedAt?: string;
}

/** Returns the whole status. Conditions that do not change keep their transition time. */
export function poolStatus(parts: StatusParts): PoolStatus {
  const { pool, spec, target, members, records, baseline, state } = parts;
  const retry = handledRetry(pool);
  const names = new Set(members.map(({ name }) => name));
  const kept = records.filter((record) => record.phase !== "Upgraded" || names.has(record.name));
  const situation = { spec, target: target.version, records };
  return {
    observedGeneration: generationOf(pool),
    ...(retry === undefined ? {} : { retry }),
    ...(target.version === undefined ? {} : { targetVersion: target.version }),
    ...(target.checkedAt === undefined ? {} : { checkedAt: target.checkedAt }),
    size: members.length,
    upToDate: members.filter((node) => isUpToDate(node, situation)).length,
    inProgress: kept.filter(inProgress).length,
    failed: kept.filter(({ phase }) => phase === "Failed").length,
    nodes: kept,
    ...baseline && kept.some(inProgress) && { baseline },
    conditions: conditions(parts, state),
  };
}

function conditions(
  { pool, target, now }: StatusParts,
  { reason, message }: PoolState,
): Condition[] {
  const make = (
    type: Condition["type"],
    holds: boolean,
    reason: string,
    message: string,
  ): Condition => {
    const status = holds ? "True" : "False";
    const old = pool.status?.conditions?.find((one) => one.type === type);
    return {
      type,
      status,
      reason,
      message,
      lastTransitionTime: old?.status === status ? old.lastTransitionTime : formatTime(now),
      observedGeneration: generationOf(pool),
    };
  };
  const stopped = reason === "Stopped";
  const { fault, version } = target;
  return [
    make("Ready", reason === "UpToDate" || reason === "Empty", reason, message),
    stopped
      ? make("Stopped", true, "NodeFailed", `${message}; ${HOW_TO_CONTINUE}`)
      : make("Stopped", false, "NoFailure", ""),
    fault === undefined && version !== undefined
      ? make("Resolved", true, "Known", "")
      : make("Resolved", false, "Unresolved", fault ?? "not resolved yet"),
  ];
}

function generationOf({ metadata }: Pool): number {
  return metadata.generation ?? 0;
}

export interface PoolEvent {
  readonly type: "Normal" | "Warning";
  readonly reason: "UpgradeStarted" | "NodeUpgraded" | "NodeFailed";
  readonly message: string;
}

/** The Kubernetes API refuses an event with a longer message. */
const MAX_MESSAGE = 1024;

/**
 * Returns the events for the changes between two sets of records. `logLine` returns the last log
 * line of a node.
 */
export function eventsBetween(
  before: readonly NodeRecord[],
  after: readonly NodeRecord[],
  logLine: (node: string) => string | undefined,
): PoolEvent[] {
  return after.flatMap((record): PoolEvent[] => {
    const old = before.find(({ name, startedAt }) =>
      name === record.name && startedAt === record.startedAt
    );
    if (old?.phase === record.phase) return [];
    const { name, version, phase, image } = record;
    if (phase === "Upgraded") {
      return [{
        type: "Normal",
        reason: "NodeUpgraded",
        message: `${name} is now running ${version}`,
      }];
    }
    if (phase === "Failed") {
      const line = logLine(name);
      const last = line === undefined ? "" : `; last log line: ${line}`;
      return [{
        type: "Warning",
        reason: "NodeFailed",
        message: `${failureMessage(record)}${last}`,
      }];
    }
    if (old) return [];
    const message = `Upgrading ${name} to ${version} with image ${image}`;
    return [{ type: "Normal", reason: "UpgradeStarted", message }];
  });
}

/** Creates an event in Kubernetes. @throws {KubeError} */
export async function recordEvent(
  kube: Pick<KubeClient, "create">,
  { metadata, apiVersion, kind }: Pool,
  { type, reason, message }: PoolEvent,
  { now, signal }: { readonly now: number; readonly signal: AbortSignal },
): Promise<void> {
  // Kubernetes expects the events of cluster-scoped objects in this namespace.
  const namespace = "default";
  const { name, uid, resourceVersion } = metadata;
  const time = formatTime(now);
  await kube.create(TYPES.events, { namespace }, {
    apiVersion: "v1",
    kind: "Event",
    metadata: { name: `${name}.${crypto.randomUUID().slice(0, 13)}`, namespace },
    involvedObject: { apiVersion, kind, name, uid, resourceVersion },
    type,
    reason,
    message: message.slice(0, MAX_MESSAGE),
    count: 1,
    firstTimestamp: time,
    lastTimestamp: time,
    source: { component: CONTROLLER_MANAGER },
  }, { signal });
}
