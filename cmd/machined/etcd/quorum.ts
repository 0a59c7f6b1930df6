/**
 * Checks that etcd keeps its quorum without this member, holds the upgrade lock, and leaves the
 * cluster.
 */
import { aborted, retry } from "$lib/clock/mod.ts";
import {
  checkHealth,
  type EtcdClient,
  EtcdError,
  forfeitLeadership,
  listMembers,
  type Member,
  memberNamed,
  memberStatus,
  removeMember,
  withMutex,
} from "$lib/etcd/mod.ts";
import { UnreachableError } from "$lib/http/mod.ts";
import type { EventRing } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { ServiceStateEvent_Action, ServiceStateEventSchema } from "$proto/machine/machine_pb.ts";
import type { HostNames } from "../identity/names.ts";
import type { EtcdAccess } from "./access.ts";
import { type DataDirectory, peerUrl } from "./data.ts";
import type { HandOver } from "./handover.ts";

/**
 * Name of the lock that allows one control plane at a time to upgrade. Talos 0.9 uses the same
 * name.
 */
export const UPGRADE_MUTEX = "talos:v1:etcdUpgradeMutex";
/** Time limit for the health check of a member, which needs a majority to respond. */
const HEALTH_MS = 15_000;

export interface QuorumDeps {
  /** Creates a client for these members. */
  readonly at: (endpoints: readonly string[]) => Promise<EtcdClient>;
  /** Whether the member keeps its data while it is away. */
  readonly preserve: boolean;
  /** The planned action, for error messages. Default: "an upgrade". */
  readonly what?: string;
}

/** Returns why a cluster with this number of members cannot lose one, or undefined. */
export function sizeFault(count: number, preserve: boolean): string | undefined {
  // The member returns with its data, so the cluster is only unavailable for a while.
  if (preserve) return undefined;
  if (count === 1) {
    return "this node is the only etcd member, so erasing its data would destroy the cluster; " +
      "upgrade with --preserve";
  }
  return count === 2
    ? "etcd has only two members, so neither can be erased safely; upgrade with --preserve"
    : undefined;
}

/**
 * Returns the number of members.
 *
 * @throws {Error} if the cluster would lose its quorum or its data
 */
export async function checkQuorum(
  etcd: EtcdClient,
  { at, preserve, what = "an upgrade" }: QuorumDeps,
  signal: AbortSignal,
): Promise<number> {
  const members = await listMembers(etcd, { signal });
  const fault = sizeFault(members.length, preserve);
  if (fault !== undefined) throw new Error(fault);
  for (const member of members) await checkMember(member, { at, what }, signal);
  return members.length;
}

async function checkMember(
  { id, name, clientUrls }: Member,
  { at, what }: Required<Pick<QuorumDeps, "at" | "what">>,
  signal: AbortSignal,
): Promise<void> {
  if (name === "" || clientUrls.length === 0) {
    throw new Error(
      `etcd member ${id} has not started yet, and ${what} requires every member to be running`,
    );
  }
  try {
    using client = await at(clientUrls);
    await checkHealth(client, { signal, timeoutMs: HEALTH_MS });
  } catch (cause) {
    throw new Error(
      `etcd member ${id} is unhealthy, and ${what} requires every member to be healthy: ` +
        messageOf(cause),
      { cause },
    );
  }
}

/** A shorter timeout than `HEALTH_MS`, because `talosctl why` waits for the result. */
const REPORT_MS = 4_000;

/** Returns the members that don't answer a read that needs a quorum. */
export async function unhealthyMembers(
  access: Pick<EtcdAccess, "at">,
  members: readonly Member[],
  signal: AbortSignal,
): Promise<Member[]> {
  const limit = AbortSignal.any([signal, AbortSignal.timeout(REPORT_MS)]);
  const deps = { at: (urls: readonly string[]) => access.at(urls), what: "a health check" };
  const checks = await Promise.allSettled(members.map((one) => checkMember(one, deps, limit)));
  return members.filter((_, index) => checks[index]?.status === "rejected");
}

/**
 * The upgrade lock of the cluster. It ends with `release`, or a minute after its holder
 * disappeared.
 */
export interface UpgradeLock {
  /**
   * Aborted when another machine may have the lock, because this one did not reach etcd in time.
   */
  readonly lost: AbortSignal;
  /** Resolves when the lock is released or lost and the etcd client is no longer needed. */
  readonly ended: Promise<void>;
  release(): void;
}

export interface UpgradeLockOptions {
  readonly signal: AbortSignal;
  readonly waitMs: number;
  /** Seconds after which the lock of a machine that disappeared is free. Default: 60. */
  readonly ttlSeconds?: number;
}

/**
 * Acquires the upgrade lock of the cluster and runs `check` while holding it, so that no other
 * machine can change the result. Releases the lock if `check` throws.
 *
 * @throws {Error} if the lock is not free within `waitMs`, or the error of `check`
 */
export async function acquireUpgradeLock(
  etcd: EtcdClient,
  check: (signal: AbortSignal) => Promise<void>,
  { signal, waitMs, ttlSeconds }: UpgradeLockOptions,
): Promise<UpgradeLock> {
  const acquired = Promise.withResolvers<UpgradeLock>();
  const released = Promise.withResolvers<void>();
  const ended = Promise.withResolvers<void>();
  let isHolding = false;
  // `signal` belongs to the API call, which ends before the lock is released.
  const waiting = new AbortController();
  if (signal.aborted) waiting.abort(signal.reason);
  signal.addEventListener("abort", () => isHolding || waiting.abort(signal.reason), { once: true });
  const ttl = ttlSeconds === undefined ? {} : { ttlSeconds };
  const options = { name: UPGRADE_MUTEX, waitMs, signal: waiting.signal, ...ttl };
  withMutex(etcd, options, async (lost) => {
    isHolding = true;
    await check(lost);
    acquired.resolve({ lost, ended: ended.promise, release: () => released.resolve() });
    await Promise.race([released.promise, aborted(lost)]);
  }).catch((cause) => {
    acquired.reject(
      isHolding
        ? cause
        // Talos' tools look for this wording; see tests/spec/contract_test.ts.
        : new Error(`failed to acquire upgrade lock: ${messageOf(cause)}`, { cause }),
    );
  }).finally(ended.resolve);
  return await acquired.promise;
}

/** A cluster of this size loses its quorum when one member is away. */
const TOO_FEW = 2;

/** Reports by log and event if etcd is unavailable while this machine is away. */
export function reportQuorumLoss(
  members: number,
  { events, log }: {
    readonly events: Pick<EventRing, "publish">;
    readonly log: (line: string) => void;
  },
): void {
  if (members > TOO_FEW) return;
  const message = `etcd has only ${members} member${members === 1 ? "" : "s"}, so the cluster ` +
    "will lose quorum until this node is back";
  log(message);
  events.publish(ServiceStateEventSchema, {
    service: "etcd",
    action: ServiceStateEvent_Action.RUNNING,
    message,
  });
}

export interface LeaveDeps {
  readonly access: Pick<EtcdAccess, "local" | "at">;
  readonly data: Pick<DataDirectory, "recordLeaving" | "endLeaving" | "wipe">;
  readonly services: { stop(id: string): Promise<void> };
  readonly handOver: HandOver;
  readonly bootstrap: { requested: boolean };
  readonly hostname: () => string;
}

/** gRPC code Unavailable: the cluster has not finished an election or a change of members. */
const UNAVAILABLE = 14;
/** gRPC code NotFound: the member was already removed by an earlier attempt. */
const NOT_FOUND = 5;
const SETTLE_MS = 30_000;
const RETRY_MS = 1_000;

/** The last member cannot leave, because the cluster would be lost. */
export class LastMemberError extends Error {
  override readonly name = "LastMemberError";
}

/**
 * Removes this machine's member from the cluster, stops etcd and erases its data.
 *
 * @throws {LastMemberError} before anything has changed
 */
export async function leaveEtcd(deps: LeaveDeps, signal: AbortSignal): Promise<void> {
  const { access, services, bootstrap, data, hostname } = deps;
  using etcd = await access.local();
  const members = await retryWhileBusy(() => listMembers(etcd, { signal }), signal);
  const { memberId } = await retryWhileBusy(() => memberStatus(etcd, { signal }), signal);
  // DHCP can have renamed the machine since the member started.
  const own = members.find(({ id }) => id === memberId) ?? memberNamed(members, hostname());
  // Call the others: a member that is removed stops, often before it responds.
  const remaining = members.filter(({ id, name, learner }) =>
    id !== own.id && name !== "" && !learner
  );
  if (remaining.length === 0) {
    throw new LastMemberError(`Cannot leave etcd: "${own.name}" is its only member`);
  }
  using _handover = await deps.handOver();
  await forfeitLeadership(etcd, (urls) => access.at(urls), { signal }).catch((error) => {
    // Without an answer, continue: the others also elect a leader after the removal.
    if (error instanceof EtcdError) throw error;
  });
  // The next start finishes what a power failure interrupts. Machines with a full disk can leave,
  // too.
  await data.recordLeaving(own.id).catch(() => {});
  try {
    using others = await access.at(remaining.flatMap(({ clientUrls }) => clientUrls));
    // Not cancellable: once the member may have been removed, its data must be erased even if the
    // client is gone.
    await removeWhenSettled(others, own.id, new AbortController().signal);
    // If this machine returns, it must join and not start a second cluster.
    bootstrap.requested = false;
    await services.stop("etcd");
    await data.wipe();
  } finally {
    // The cluster can have removed the member although its response was lost.
    data.endLeaving();
  }
}

/**
 * Returns whether the other members know no member with a name or address of this machine. They
 * have a majority without it then, so its data is not needed.
 */
export async function isRemoved(
  access: Pick<EtcdAccess, "at" | "others">,
  { hostname, addresses }: HostNames,
  signal: AbortSignal,
): Promise<boolean> {
  try {
    using others = await access.at(await access.others(signal));
    const urls = addresses.map((address) => peerUrl(address));
    return (await listMembers(others, { signal })).every(({ name, peerUrls }) =>
      name !== hostname && !peerUrls.some((url) => urls.includes(url))
    );
  } catch {
    return false;
  }
}

/** Removes a member. Retries while the cluster has not finished its last change of members. */
export async function removeWhenSettled(
  etcd: EtcdClient,
  id: string,
  signal: AbortSignal,
): Promise<void> {
  await retryWhileBusy(() => removeMember(etcd, id, { signal }), signal).catch((error) => {
    if (!hasCode(error, NOT_FOUND)) throw error;
  });
}

/** Repeats an idempotent call that timed out or found the cluster unavailable. */
function retryWhileBusy<T>(call: () => Promise<T>, signal: AbortSignal): Promise<T> {
  return retry(call, {
    isRetriable: (error) =>
      hasCode(error, UNAVAILABLE) || (error instanceof UnreachableError && error.isTimeout),
    pauseMs: RETRY_MS,
    limitMs: SETTLE_MS,
    signal,
  });
}

function hasCode(error: unknown, code: number): boolean {
  return error instanceof EtcdError && error.code === code;
}
