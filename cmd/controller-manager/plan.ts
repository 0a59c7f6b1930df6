/** Decides which nodes of a pool to upgrade next. */
import { parseDurationMs } from "$lib/cli/mod.ts";
import {
  type Day,
  DAYS,
  type NodeRecord,
  type Pool,
  type PoolSpec,
  RETRY_ANNOTATION,
  type Window,
} from "$lib/pool/mod.ts";
import { compareReleases, parseRelease } from "$lib/version/mod.ts";
import type { MemberFacts, Membership } from "./members.ts";
import { formatTime, inProgress } from "./progress.ts";

export interface PlanInput {
  readonly spec: PoolSpec;
  /** The desired release, or undefined if the channel could not be resolved. */
  readonly target: string | undefined;
  readonly membership: Membership;
  readonly records: readonly NodeRecord[];
  /** Whether a control plane node of any pool is being upgraded. */
  readonly controlPlaneBusy: boolean;
  readonly now: number;
}

/** Reason and message of the pool's `Ready` condition. */
export interface PoolState {
  readonly reason:
    | "UpToDate"
    | "Empty"
    | "Unresolved"
    | "Contested"
    | "Stopped"
    | "Paused"
    | "OutsideWindow"
    | "Upgrading"
    | "NodesNotReady"
    | "WaitingForControlPlane"
    | "WaitingForCondition"
    | "WaitingForLock"
    | "NotTalos"
    | "Unreachable";
  readonly message: string;
}

/** The nodes to upgrade next, and the state of the pool. */
export interface Plan {
  readonly start: readonly MemberFacts[];
  readonly state: PoolState;
}

/**
 * Returns the records that still apply: all of them, until the spec changes or the user requests a
 * retry. After that only those of upgrades in progress.
 */
export function carriedRecords({ metadata, status = {} }: Pool): readonly NodeRecord[] {
  const { nodes = [], observedGeneration, retry = "" } = status;
  const wanted = metadata.annotations?.[RETRY_ANNOTATION] ?? "";
  const same = observedGeneration === metadata.generation && (wanted === "" || wanted === retry);
  return same ? nodes : nodes.filter(inProgress);
}

/**
 * Returns whether the node runs the desired release, or a newer one if the pool follows a channel.
 */
export function isUpToDate(
  { name, version }: MemberFacts,
  { spec, target, records }: Pick<PlanInput, "spec" | "target" | "records">,
): boolean {
  if (target === undefined) return false;
  const record = records.find((one) => one.name === name);
  if (record && inProgress(record)) return false;
  if (record?.phase === "Upgraded" && record.version === target) return true;
  if (version === target) return true;
  if (spec.channel === undefined) return false;
  const runs = parseRelease(version);
  const wanted = parseRelease(target);
  return runs !== undefined && wanted !== undefined && compareReleases(runs, wanted) > 0;
}

/**
 * Decides the next step. Never exceeds the pool's concurrency, and starts nothing after a failure.
 */
export function plan(situation: PlanInput): Plan {
  const { spec, target, membership, records, now } = situation;
  const { members, contested } = membership;
  const none = (reason: PoolState["reason"], message: string): Plan => (
    { start: [], state: { reason, message } }
  );
  const failure = records.find(({ phase }) => phase === "Failed");
  if (failure) return none("Stopped", failureMessage(failure));
  const running = records.filter(inProgress);
  const busy = running.length === 0 ? undefined : none(
    "Upgrading",
    running.map(({ name, version, message }) => `${name} to ${version}: ${message}`).join("; "),
  );
  if (contested.length > 0) {
    return busy ??
      none("Contested", `some nodes are also selected by other pools: ${contested.join(", ")}`);
  }
  if (target === undefined) {
    return busy ?? none("Unresolved", "the desired release is not known yet");
  }
  const due = members.filter((node) =>
    !isUpToDate(node, situation) && !running.some(({ name }) => name === node.name)
  );
  if (due.length === 0) {
    return busy ??
      (members.length === 0
        ? none("Empty", "no nodes in the pool")
        : none("UpToDate", `all nodes are running ${target}`));
  }
  const foreign = due.filter(({ version }) => version === "");
  if (foreign.length > 0) {
    return busy ?? none("NotTalos", `these nodes do not report a Talos release: ${names(foreign)}`);
  }
  if (spec.paused) return busy ?? none("Paused", `${due.length} nodes pending`);
  const opens = nextOpening(spec.window, now);
  if (opens !== now) {
    const when = opens === undefined ? "never" : formatTime(opens);
    return busy ?? none("OutsideWindow", `${due.length} nodes pending; the window opens ${when}`);
  }
  return choose(due, running, busy, situation);
}

/**
 * Starts as many of the `due` nodes as the pool's concurrency allows. Nodes that are not ready
 * count as if they were being upgraded. Only one control plane node of all pools is upgraded at a
 * time.
 */
function choose(
  due: readonly MemberFacts[],
  running: readonly NodeRecord[],
  busy: Plan | undefined,
  { spec, target, membership, controlPlaneBusy }: PlanInput,
): Plan {
  const unready = spec.healthChecks.node
    ? membership.members.filter((node) =>
      !(node.ready && node.schedulable) && !running.some(({ name }) => name === node.name)
    )
    : [];
  let free = spec.concurrency - running.length - unready.length;
  let planeBusy = controlPlaneBusy;
  const start: MemberFacts[] = [];
  for (const node of due) {
    if (free <= 0 || unready.includes(node) || (node.controlPlane && planeBusy)) continue;
    start.push(node);
    planeBusy ||= node.controlPlane;
    free--;
  }
  if (start.length > 0) {
    const message = `${names(start)} to ${target}`;
    return { start, state: { reason: "Upgrading", message } };
  }
  if (busy) return busy;
  return unready.length > 0
    ? {
      start,
      state: { reason: "NodesNotReady", message: `not Ready or cordoned: ${names(unready)}` },
    }
    : {
      start,
      state: {
        reason: "WaitingForControlPlane",
        message: "a control plane node in another pool is being upgraded",
      },
    };
}

/** Describes the failure that stopped a pool. */
export function failureMessage({ name, version, reason, message }: NodeRecord): string {
  return `${name} was not upgraded to ${version} (${reason}): ${message}`;
}

/**
 * Returns the value of the retry annotation to save in the status, so that it causes only one
 * retry.
 */
export function handledRetry({ metadata, status }: Pool): string | undefined {
  return metadata.annotations?.[RETRY_ANNOTATION] ?? status?.retry;
}

function names(nodes: readonly MemberFacts[]): string {
  return nodes.map(({ name }) => name).join(", ");
}

const DAY_MS = 24 * 3_600_000;

/**
 * Returns when the window opens next in UTC milliseconds: `now` if it is open, undefined if it
 * never opens.
 */
export function nextOpening(window: Window | undefined, now: number): number | undefined {
  if (!window) return now;
  const durationMs = Math.min(parseDurationMs(window.duration), DAY_MS);
  if (durationMs <= 0) return undefined;
  const [hours = 0, minutes = 0] = window.start.split(":").map(Number);
  const midnight = Math.floor(now / DAY_MS) * DAY_MS;
  // A window from yesterday may still be open. The latest possible start is a week from now.
  for (let day = -1; day <= 7; day++) {
    const opens = midnight + day * DAY_MS + (hours * 60 + minutes) * 60_000;
    if (opens + durationMs <= now || !opensOn(window, opens)) continue;
    return Math.max(opens, now);
  }
  return undefined;
}

function opensOn({ days }: Window, at: number): boolean {
  return days === undefined || days.length === 0 || days.includes(dayOf(at));
}

function dayOf(at: number): Day {
  return DAYS[(new Date(at).getUTCDay() + 6) % 7] as Day;
}
