import { type EtcdCall, type EtcdClient, EtcdError } from "./client.ts";

export interface Member {
  /** Decimal number, as in etcd's JSON. */
  readonly id: string;
  /** The host name. Empty until the member has started for the first time. */
  readonly name: string;
  readonly peerUrls: readonly string[];
  readonly clientUrls: readonly string[];
  /** A learner cannot vote yet. */
  readonly learner: boolean;
}

interface RawMember {
  readonly ID?: string;
  readonly name?: string;
  readonly peerURLs?: readonly string[];
  readonly clientURLs?: readonly string[];
  readonly isLearner?: boolean;
}

/** Returns all members, sorted by name. Only a list that is not `linearizable` needs no quorum. */
export async function listMembers(
  etcd: EtcdClient,
  { linearizable = true, ...call }: EtcdCall & { readonly linearizable?: boolean } = {},
): Promise<Member[]> {
  const { members } = await etcd.call<{ members?: RawMember[] }>(
    "cluster/member/list",
    { linearizable },
    call,
  );
  return (members ?? []).map(memberOf).sort((a, b) => a.name < b.name ? -1 : 1);
}

/** Adds a member by its peer URL. Returns it and the new list of members. */
export async function addMember(
  etcd: EtcdClient,
  peerUrl: string,
  { learner = false, ...call }: EtcdCall & { readonly learner?: boolean } = {},
): Promise<{ readonly member: Member; readonly members: readonly Member[] }> {
  const { member, members } = await etcd.call<{ member: RawMember; members: RawMember[] }>(
    "cluster/member/add",
    { peerURLs: [peerUrl], isLearner: learner },
    call,
  );
  return { member: memberOf(member), members: members.map(memberOf) };
}

export async function removeMember(
  etcd: EtcdClient,
  id: string,
  call: EtcdCall = {},
): Promise<void> {
  await etcd.call("cluster/member/remove", { ID: id }, call);
}

/** Replaces the peer URL of a member. */
export async function updateMember(
  etcd: EtcdClient,
  id: string,
  peerUrl: string,
  call: EtcdCall = {},
): Promise<void> {
  await etcd.call("cluster/member/update", { ID: id, peerURLs: [peerUrl] }, call);
}

/**
 * Makes a learner a voting member.
 * @throws {EtcdError} while its data is behind that of the others
 */
export async function promoteMember(
  etcd: EtcdClient,
  id: string,
  call: EtcdCall = {},
): Promise<void> {
  await etcd.call("cluster/member/promote", { ID: id }, call);
}

/** Returns the name of a member, or its peer URL while it has not started and has no name. */
export function memberLabel({ name, peerUrls }: Member): string {
  return name || `(not started) ${peerUrls[0]}`;
}

/**
 * Returns the member with this name, label or peer URL.
 * @throws {Error} when there is none, or more than one
 */
export function memberNamed(members: readonly Member[], name: string): Member {
  const [found, ...others] = members.filter((member) =>
    memberLabel(member) === name || member.peerUrls.includes(name)
  );
  // etcd accepts any name when a member restarts with another host name.
  if (found && others.length > 0) {
    const urls = [found, ...others].flatMap(({ peerUrls }) => peerUrls).join(", ");
    throw new Error(
      `Cannot identify etcd member "${name}": several members have this name; use one of ${urls}`,
    );
  }
  if (found) return found;
  const have = members.map((member) => memberLabel(member)).join(", ");
  throw new Error(`Cannot find etcd member "${name}": the members are ${have}`);
}

function memberOf(raw: RawMember): Member {
  return {
    id: raw.ID ?? "0",
    name: raw.name ?? "",
    peerUrls: raw.peerURLs ?? [],
    clientUrls: raw.clientURLs ?? [],
    learner: raw.isLearner ?? false,
  };
}

export interface MemberStatus {
  /** Each bootstrap and each restore creates a new cluster ID. */
  readonly clusterId: string;
  readonly memberId: string;
  readonly leader: string;
  readonly version: string;
  /** The version of the database format. Empty before etcd 3.6. */
  readonly storageVersion: string;
  readonly dbSizeBytes: bigint;
  readonly dbSizeInUseBytes: bigint;
  /** Maximum of `dbSizeBytes`. 0 if it is the default, or etcd is older than 3.6. */
  readonly dbSizeQuotaBytes: bigint;
  readonly raftIndex: bigint;
  readonly raftTerm: bigint;
  readonly raftAppliedIndex: bigint;
  readonly learner: boolean;
  readonly errors: readonly string[];
}

interface RawStatus {
  readonly header: { readonly cluster_id: string; readonly member_id: string };
  readonly leader?: string;
  readonly version?: string;
  readonly storageVersion?: string;
  readonly dbSize?: string;
  readonly dbSizeInUse?: string;
  readonly dbSizeQuota?: string;
  readonly raftIndex?: string;
  readonly raftTerm?: string;
  readonly raftAppliedIndex?: string;
  readonly isLearner?: boolean;
  readonly errors?: readonly string[];
}

/** Returns the status of the called member. */
export async function memberStatus(etcd: EtcdClient, call: EtcdCall = {}): Promise<MemberStatus> {
  const raw = await etcd.call<RawStatus>("maintenance/status", {}, call);
  return {
    clusterId: raw.header.cluster_id,
    memberId: raw.header.member_id,
    leader: raw.leader ?? "0",
    version: raw.version ?? "",
    storageVersion: raw.storageVersion ?? "",
    dbSizeBytes: BigInt(raw.dbSize ?? 0),
    dbSizeInUseBytes: BigInt(raw.dbSizeInUse ?? 0),
    dbSizeQuotaBytes: BigInt(raw.dbSizeQuota ?? 0),
    raftIndex: BigInt(raw.raftIndex ?? 0),
    raftTerm: BigInt(raw.raftTerm ?? 0),
    raftAppliedIndex: BigInt(raw.raftAppliedIndex ?? 0),
    learner: raw.isLearner ?? false,
    errors: raw.errors ?? [],
  };
}

/**
 * Returns whether a member responds, even with an error. Unlike a health check, this also
 * succeeds while it cannot reach its peers. With `id`, it must be the member with this ID.
 */
export async function isRunning(
  etcd: EtcdClient,
  { id, ...call }: EtcdCall & { readonly id?: string } = {},
): Promise<boolean> {
  return await memberStatus(etcd, call).then(
    ({ memberId }) => id === undefined || memberId === id,
    (error) => error instanceof EtcdError,
  );
}

/**
 * Transfers leadership to another running member if the called one is the leader. Returns the name
 * of the new leader, or undefined if nothing changed.
 * @param at creates a client for the member with these URLs
 * @throws {Error} when no other voting member responds
 */
export async function forfeitLeadership(
  etcd: EtcdClient,
  at: (endpoints: readonly string[]) => Promise<EtcdClient>,
  call: EtcdCall = {},
): Promise<string | undefined> {
  const { leader, memberId } = await memberStatus(etcd, call);
  if (leader !== memberId) return undefined;
  const others = (await listMembers(etcd, call)).filter(({ id, name, learner }) =>
    id !== memberId && name !== "" && !learner
  );
  if (others.length === 0) {
    throw new Error("Cannot forfeit leadership: there is no other voting member");
  }
  // etcd accepts a member that is down, and drops writes until that transfer has timed out.
  const next = await Promise.any(others.map(async (member) => {
    using client = await at(member.clientUrls);
    if (await isRunning(client, { ...call, id: member.id })) return member;
    throw new Error(`"${member.name}" is not responding`);
  })).catch((cause) => {
    throw new Error("Cannot forfeit leadership: no other voting member is responding", { cause });
  });
  await etcd.call("maintenance/transfer-leadership", { targetID: next.id }, call);
  return next.name;
}

/** The alarm of a member whose database has reached its quota. etcd refuses writes then. */
export const NO_SPACE = "NOSPACE";

/** An alarm of a member, such as `NOSPACE` or `CORRUPT`. */
export interface Alarm {
  readonly memberID?: string;
  readonly alarm?: string;
}

/** Returns the alarms of all members. */
export async function listAlarms(etcd: EtcdClient, call: EtcdCall = {}): Promise<Alarm[]> {
  const list = { action: "GET" };
  return (await etcd.call<{ alarms?: Alarm[] }>("maintenance/alarm", list, call)).alarms ?? [];
}

/** Disarms an alarm. etcd raises it again if its cause remains. */
export async function disarm(etcd: EtcdClient, alarm: Alarm, call: EtcdCall = {}): Promise<void> {
  await etcd.call("maintenance/alarm", { action: "DEACTIVATE", ...alarm }, call);
}

/** Disarms the `NOSPACE` alarms of all members, so that etcd accepts writes again. */
export async function disarmNoSpace(etcd: EtcdClient, call: EtcdCall = {}): Promise<void> {
  for (const one of await listAlarms(etcd, call)) {
    if (one.alarm === NO_SPACE) await disarm(etcd, one, call);
  }
}

/**
 * Rewrites the database of the called member without its free pages. The member does not respond
 * meanwhile.
 */
export async function defragment(etcd: EtcdClient, call: EtcdCall = {}): Promise<void> {
  await etcd.call("maintenance/defragment", {}, call);
}

/** Maximum pause in a snapshot before the member counts as unreachable, in milliseconds. */
const SNAPSHOT_IDLE_MS = 60_000;

/** Yields a consistent copy of the whole store in parts. */
export async function* snapshot(
  etcd: EtcdClient,
  signal?: AbortSignal,
  idleMs = SNAPSHOT_IDLE_MS,
): AsyncGenerator<Uint8Array<ArrayBuffer>, void> {
  const parts = etcd.stream<{ blob?: string }>("maintenance/snapshot", {}, {
    ...(signal ? { signal } : {}),
    idleMs,
  });
  for await (const { blob } of parts) if (blob) yield Uint8Array.fromBase64(blob);
}
