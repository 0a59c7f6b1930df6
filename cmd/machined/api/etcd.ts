/** The etcd methods of the machine service. */
import { Code, ConnectError, type HandlerContext } from "@connectrpc/connect";
import { callOrigin, roleFault } from "$lib/access/mod.ts";
import {
  type Alarm,
  defragment,
  deleteKey,
  disarm,
  type EtcdClient,
  EtcdError,
  forfeitLeadership,
  isRunning,
  listAlarms,
  listMembers,
  type Member,
  memberLabel,
  memberNamed,
  memberStatus,
  snapshot,
} from "$lib/etcd/mod.ts";
import { problemText } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { EtcdMemberAlarm_Type as AlarmType } from "$proto/machine/machine_pb.ts";
import type { EtcdAccess } from "../etcd/access.ts";
import type { Backups } from "../etcd/backups.ts";
import { BOOTKUBE_KEY } from "../etcd/bootstrap_status.ts";
import type { DataDirectory, SnapshotFile } from "../etcd/data.ts";
import { type DiskSnapshotDeps, snapshotFromDisk } from "../etcd/disk_snapshot.ts";
import {
  LastMemberError,
  type LeaveDeps,
  leaveEtcd,
  removeWhenSettled,
  unhealthyMembers,
} from "../etcd/quorum.ts";
import type { MachineApi } from "./handlers.ts";

export interface EtcdApiDeps extends Omit<LeaveDeps, "access" | "data"> {
  readonly access: EtcdAccess;
  readonly data: DataDirectory;
  readonly snapshotFile: SnapshotFile;
  readonly backups?: Pick<Backups, "saveNow">;
  readonly disk: DiskSnapshotDeps;
  /** Whether this machine is a control plane, which runs an etcd member. */
  readonly isControlPlane: () => boolean;
}

type EtcdApi = MachineApi<
  | "etcdMemberList"
  | "etcdRemoveMember"
  | "etcdRemoveMemberByID"
  | "etcdAlarmList"
  | "etcdAlarmDisarm"
  | "etcdDefragment"
  | "etcdLeaveCluster"
  | "etcdForfeitLeadership"
  | "etcdStatus"
  | "etcdSnapshot"
  | "etcdBackup"
  | "etcdRecover"
  | "removeBootkubeInitializedKey"
>;

/** Implements the etcd calls on control planes. */
export function etcdApi(deps: EtcdApiDeps): EtcdApi {
  const { access, snapshotFile } = deps;
  /** Calls the member on this machine. */
  const local = <T>(call: (etcd: EtcdClient) => Promise<T>) =>
    callEtcd(deps, () => access.local(), call);
  /** Calls any member of the cluster. */
  const any = <T>(signal: AbortSignal, call: (etcd: EtcdClient) => Promise<T>) =>
    callEtcd(deps, () => access.any(signal), call);
  let isReadingDisk = false;
  async function* readDisk(signal: AbortSignal) {
    if (isReadingDisk) {
      const message = "Cannot copy etcd's data: another copy is in progress; try again later";
      throw new ConnectError(message, Code.FailedPrecondition);
    }
    isReadingDisk = true;
    try {
      yield* snapshotFromDisk(deps.disk, signal);
    } finally {
      isReadingDisk = false;
    }
  }
  return {
    etcdMemberList: async ({ queryLocal, checkHealth }, { signal }) => {
      const list = (etcd: EtcdClient) => listMembers(etcd, { signal });
      const members = queryLocal ? await local(list) : await any(signal, list);
      const details = members.map(memberMessage);
      const labels = members.map((member) => memberLabel(member));
      const failing = checkHealth ? await unhealthyMembers(access, members, signal) : [];
      const unhealthy = failing.map(({ id }) => BigInt(id));
      return { messages: [{ members: labels, details, unhealthy }] };
    },
    etcdRemoveMember: async ({ member }, { signal }) => {
      await any(signal, async (etcd) => {
        const { id } = findMember(await listMembers(etcd, { signal }), member);
        await removeWhenSettled(etcd, id, signal);
      });
      return { messages: [{}] };
    },
    etcdRemoveMemberByID: async ({ memberId }, { signal }) => {
      await any(signal, async (etcd) => {
        const id = String(memberId);
        if (!(await listMembers(etcd, { signal })).some((member) => member.id === id)) {
          const message = `Cannot find etcd member ${memberId.toString(16)}: no member has this ID`;
          throw new ConnectError(message, Code.NotFound);
        }
        await removeWhenSettled(etcd, id, signal);
      });
      return { messages: [{}] };
    },
    etcdAlarmList: async (_request, { signal }) =>
      alarmResponse(await local((etcd) => listAlarms(etcd, { signal }))),
    etcdAlarmDisarm: (_request, { signal }) =>
      local(async (etcd) => {
        const alarms = await listAlarms(etcd, { signal });
        for (const alarm of alarms) await disarm(etcd, alarm, { signal });
        return alarmResponse(alarms);
      }),
    etcdDefragment: async (_request, { signal }) => {
      await local((etcd) => defragment(etcd, { signal, timeoutMs: DEFRAGMENT_MS }));
      return { messages: [{}] };
    },
    etcdLeaveCluster: async (_request, { signal }) => {
      refuseWorker(deps);
      try {
        await leaveEtcd(deps, signal);
      } catch (error) {
        throw await apiError(deps, error);
      }
      return { messages: [{}] };
    },
    etcdForfeitLeadership: async (_request, { signal }) => {
      const member = await local((etcd) =>
        forfeitLeadership(etcd, (urls) => access.at(urls), { signal })
      );
      return { messages: [member === undefined ? {} : { member }] };
    },
    etcdStatus: async (_request, { signal }) => {
      const status = await local((etcd) => memberStatus(etcd, { signal }));
      return {
        messages: [{
          memberStatus: {
            protocolVersion: status.version,
            storageVersion: status.storageVersion,
            dbSize: status.dbSizeBytes,
            dbSizeInUse: status.dbSizeInUseBytes,
            leader: BigInt(status.leader),
            raftIndex: status.raftIndex,
            raftTerm: status.raftTerm,
            raftAppliedIndex: status.raftAppliedIndex,
            errors: [...status.errors],
            isLearner: status.learner,
            memberId: BigInt(status.memberId),
          },
        }],
      };
    },
    async *etcdSnapshot({ fromDiskIfDown }, context) {
      refuseWorker(deps);
      const { signal } = context;
      if (fromDiskIfDown) requireAdmin(context);
      try {
        using etcd = await access.local();
        const usesDisk = fromDiskIfDown && await deps.data.holdsMember() &&
          !await isRunning(etcd, { signal, timeoutMs: ANSWER_MS });
        const parts = usesDisk ? readDisk(signal) : snapshot(etcd, signal);
        for await (const bytes of parts) yield { bytes };
      } catch (error) {
        throw await apiError(deps, error);
      }
    },
    etcdBackup: async ({ beforeChange }, { signal }) => {
      refuseWorker(deps);
      const kind = beforeChange ? "sync" : "requested";
      const result = await deps.backups?.saveNow(kind, signal).catch(async (error) => {
        throw await apiError(deps, error);
      });
      if (!result) throw new ConnectError("cluster.backup is not set", Code.NotFound);
      const { fault, newest } = result;
      if (!fault) return { messages: [{ name: newest!.name, size: BigInt(newest!.size) }] };
      const message = problemText({ code: "backup.failed", subject: "", ...fault });
      throw new ConnectError(message, Code.FailedPrecondition);
    },
    etcdRecover: async (requests) => {
      refuseWorker(deps);
      try {
        await snapshotFile.write(partsOf(requests));
      } catch (error) {
        if (!(error instanceof RangeError)) throw error;
        throw new ConnectError(error.message, Code.InvalidArgument);
      }
      return { messages: [{}] };
    },
    removeBootkubeInitializedKey: async (_request, { signal }) => {
      await local((etcd) => deleteKey(etcd, BOOTKUBE_KEY, { signal }));
      return { messages: [{}] };
    },
  };
}

/** A member that has not had a quorum since its start accepts connections, but never answers. */
const ANSWER_MS = 5_000;

/**
 * Throws unless the client is an administrator. Other roles may take snapshots, but must not stop a
 * member that is only slow.
 */
function requireAdmin(context: Pick<HandlerContext, "requestHeader">): void {
  const denied = roleFault("Taking a snapshot from disk", ["os:admin"], callOrigin(context).roles);
  if (denied !== undefined) throw new ConnectError(denied, Code.PermissionDenied);
}

/** Time to rewrite a database of some gigabytes on a slow disk. */
const DEFRAGMENT_MS = 10 * 60_000;

function memberMessage({ id, name, peerUrls, clientUrls, learner }: Member) {
  const urls = { peerUrls: [...peerUrls], clientUrls: [...clientUrls] };
  return { id: BigInt(id), hostname: name, ...urls, isLearner: learner };
}

function alarmResponse(alarms: readonly Alarm[]) {
  const memberAlarms = alarms.map(({ memberID = "0", alarm }) => ({
    memberId: BigInt(memberID),
    alarm: AlarmType[alarm as keyof typeof AlarmType] ?? AlarmType.NONE,
  }));
  return { messages: [{ memberAlarms }] };
}

async function* partsOf(requests: AsyncIterable<{ bytes: Uint8Array }>) {
  for await (const { bytes } of requests) yield bytes;
}

/** Runs `call` with a temporary etcd client. Errors of etcd are passed to the API client. */
async function callEtcd<T>(
  deps: EtcdApiDeps,
  client: () => Promise<EtcdClient>,
  call: (etcd: EtcdClient) => Promise<T>,
): Promise<T> {
  refuseWorker(deps);
  try {
    using etcd = await client();
    return await call(etcd);
  } catch (error) {
    throw await apiError(deps, error);
  }
}

/** Returns the member with this name. @throws {ConnectError} NotFound if there is none */
function findMember(members: readonly Member[], name: string): Member {
  try {
    return memberNamed(members, name);
  } catch (error) {
    throw new ConnectError((error as Error).message, Code.NotFound);
  }
}

/** @throws {ConnectError} FailedPrecondition on a worker */
export function refuseWorker({ isControlPlane }: Pick<EtcdApiDeps, "isControlPlane">): void {
  if (isControlPlane()) return;
  throw new ConnectError(
    "Cannot query etcd on a worker; select a control plane node",
    Code.FailedPrecondition,
  );
}

/** Converts an error for the API client. Explains it if this machine has no etcd member yet. */
async function apiError({ data }: EtcdApiDeps, cause: unknown): Promise<ConnectError> {
  if (cause instanceof ConnectError) return cause;
  const message = messageOf(cause);
  if (cause instanceof LastMemberError) return new ConnectError(message, Code.FailedPrecondition);
  if (cause instanceof EtcdError || await data.holdsMember()) {
    return new ConnectError(message, Code.Unavailable, undefined, undefined, cause);
  }
  return new ConnectError(
    "etcd is not running yet: this node is waiting to be bootstrapped or to " +
      "join the cluster",
    Code.FailedPrecondition,
    undefined,
    undefined,
    cause,
  );
}
