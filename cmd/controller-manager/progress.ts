/** Tracks the upgrade of a node as a state machine over observations. */
import type { Failure, NodeRecord, PoolSpec } from "$lib/pool/mod.ts";
import { parseDurationMs } from "$lib/cli/mod.ts";
import { type ReleaseSnapshot, upgradeProgress } from "$lib/upgrade/mod.ts";
import type { MemberFacts } from "./members.ts";

/** Response to an upgrade request. */
export interface Answer {
  /** `unclear` if the node may have received the request or is busy. */
  readonly kind: "accepted" | "refused" | "unclear";
  readonly message: string;
}

export interface Observation {
  /** Undefined while the node does not respond. */
  readonly snapshot?: ReleaseSnapshot;
  /** Why the node does not respond. */
  readonly fault?: string;
  /** The service, node condition, problem or workload that is unhealthy, if any. */
  readonly unhealthy?: string;
  /** Response to the upgrade request, if there is one. */
  readonly answer?: Answer;
}

export interface StepOptions {
  readonly now: number;
  readonly settleMs: number;
}

export function inProgress({ phase }: Pick<NodeRecord, "phase">): boolean {
  return phase !== "Upgraded" && phase !== "Failed";
}

/** Whether the node is being changed. After that, the manager only waits for it. */
export function isChanging({ phase }: Pick<NodeRecord, "phase">): boolean {
  return phase === "Requested" || phase === "Upgrading";
}

/** Creates the record of an upgrade that starts now. */
export function startRecord(
  { name, address }: Pick<MemberFacts, "name" | "address">,
  { version, image, before, spec, now }: {
    readonly version: string;
    readonly image: string;
    readonly before: ReleaseSnapshot;
    readonly spec: PoolSpec;
    readonly now: number;
  },
): NodeRecord {
  const record = { name, address, version, image, startedAt: formatTime(now) };
  if (before.version === version) {
    return {
      ...record,
      phase: "Upgraded",
      message: `already running ${version}`,
      deadline: formatTime(now),
      requests: 0,
      finishedAt: formatTime(now),
    };
  }
  // The pool's schema has no field for the cause, which only staged upgrades need.
  const { cause: _, ...saved } = before;
  return {
    ...record,
    before: saved,
    phase: "Requested",
    message: `requesting upgrade to ${version}`,
    deadline: formatTime(now + parseDurationMs(spec.timeout)),
    requests: 1,
  };
}

/** Returns the record after an observation. The record of a finished upgrade does not change. */
export function step(
  record: NodeRecord,
  observation: Observation,
  options: StepOptions,
): NodeRecord {
  const next = advance(record, observation, options);
  if (!inProgress(next) || options.now <= Date.parse(record.deadline)) return next;
  const { reason, message } = overdue(next, observation);
  return failed(next, reason, message, options.now);
}

function advance(record: NodeRecord, observation: Observation, options: StepOptions): NodeRecord {
  switch (record.phase) {
    case "Requested":
      return requested(record, observation, options);
    case "Upgrading":
      return upgrading(record, observation, options);
    case "Settling":
      return settling(record, observation, options);
    default:
      return record;
  }
}

function requested(record: NodeRecord, observation: Observation, options: StepOptions): NodeRecord {
  const { answer, snapshot } = observation;
  const accepted: NodeRecord = { ...record, phase: "Upgrading" };
  if (answer?.kind === "accepted") return { ...accepted, message: answer.message };
  if (answer?.kind === "refused") return failed(record, "Refused", answer.message, options.now);
  // The node has rebooted, so it received the request.
  if (snapshot && snapshot.bootId !== record.before?.bootId) {
    return upgrading(accepted, observation, options);
  }
  if (answer) return { ...record, requests: record.requests + 1, message: answer.message };
  return record;
}

function upgrading(record: NodeRecord, observation: Observation, options: StepOptions): NodeRecord {
  const { snapshot, fault } = observation;
  if (!snapshot) return { ...record, message: `the node is not responding: ${fault}` };
  const { kind, text } = upgradeProgress(record.before ?? snapshot, snapshot, false);
  if (kind === "waiting") return { ...record, message: text };
  if (kind === "failed") {
    if (snapshot.bootId === record.before?.bootId) {
      return failed(record, "Refused", text, options.now);
    }
    const reason = snapshot.state === "rolledBack" ? "RolledBack" : "InstallFailed";
    return failed(record, reason, text, options.now);
  }
  if (snapshot.version !== record.version) {
    const message = `the node is running ${snapshot.version} instead of ${record.version}: ` +
      `${record.image} contains a different release`;
    return failed(record, "WrongVersion", message, options.now);
  }
  return settling({ ...record, phase: "Settling" }, observation, options);
}

function settling(record: NodeRecord, observation: Observation, options: StepOptions): NodeRecord {
  const { healthySince, ...unsettled } = record;
  if (!observation.snapshot) {
    return { ...unsettled, message: `the node is not responding: ${observation.fault}` };
  }
  if (observation.snapshot.version !== record.version) {
    const message = observation.snapshot.message ||
      `rolled back to ${observation.snapshot.version}`;
    return failed(unsettled, "RolledBack", message, options.now);
  }
  if (observation.unhealthy !== undefined) return { ...unsettled, message: observation.unhealthy };
  // A time in the future was recorded before the clock was set back.
  const isPast = healthySince !== undefined && Date.parse(healthySince) <= options.now;
  const since = isPast ? healthySince : formatTime(options.now);
  if (options.now - Date.parse(since) >= options.settleMs) {
    return finished(unsettled, "Upgraded", `running ${record.version}`, options.now);
  }
  return { ...record, healthySince: since, message: "healthy; waiting for the node to settle" };
}

function overdue(
  { phase, message }: NodeRecord,
  { snapshot, fault }: Observation,
): { readonly reason: Failure; readonly message: string } {
  const late = `timed out: ${message}`;
  if (!snapshot && fault !== undefined) return { reason: "Unreachable", message: late };
  return { reason: phase === "Settling" ? "Unhealthy" : "TimedOut", message: late };
}

function failed(record: NodeRecord, reason: Failure, message: string, now: number): NodeRecord {
  return { ...finished(record, "Failed", message, now), reason };
}

function finished(
  record: NodeRecord,
  phase: "Upgraded" | "Failed",
  message: string,
  now: number,
): NodeRecord {
  const { healthySince: _, before: __, ...rest } = record;
  return { ...rest, phase, message, finishedAt: formatTime(now) };
}

/** Formats a time in whole seconds, as Kubernetes does. */
export function formatTime(ms: number): string {
  return new Date(ms).toISOString().replace(/\.\d+Z$/, "Z");
}
