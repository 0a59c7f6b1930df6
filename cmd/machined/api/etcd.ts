/** The etcd methods of the machine service, with `Bootstrap` and `EtcdRecover`. */
import { Code, ConnectError } from "@connectrpc/connect";
import {
  type Alarm,
  defragment,
  deleteKey,
  disarm,
  type EtcdClient,
  EtcdError,
  forfeitLeadership,
  listAlarms,
  listMembers,
  type Member,
  memberLabel,
  memberNamed,
  memberStatus,
  snapshot,
} from "$lib/etcd/mod.ts";
import { problemIn, problemText } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { EtcdMemberAlarm_Type as AlarmType } from "$proto/machine/machine_pb.ts";
import { type EtcdAccess, findCluster } from "../etcd/access.ts";
import type { Backups } from "../etcd/backups.ts";
import { BOOTKUBE_KEY } from "../etcd/bootstrap_status.ts";
import type { DataDirectory, SnapshotFile } from "../etcd/data.ts";
import { LastMemberError, type LeaveDeps, leaveEtcd, removeWhenSettled } from "../etcd/quorum.ts";
import type { Sequencer } from "../init/sequencer.ts";
import { type BootstrapDeps, bootstrapSequence } from "../sequences/bootstrap.ts";
import type { MachineApi } from "./handlers.ts";

export interface EtcdApiDeps extends Omit<LeaveDeps, "access" | "data"> {
  readonly access: EtcdAccess;
  readonly data: DataDirectory;
  readonly snapshotFile: SnapshotFile;
  readonly backups?: Pick<Backups, "saveNow">;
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
  return {
    etcdMemberList: async ({ queryLocal }, { signal }) => {
      const list = (etcd: EtcdClient) => listMembers(etcd, { signal });
      const members = queryLocal ? await local(list) : await any(signal, list);
      const details = members.map(memberMessage);
      return { messages: [{ members: members.map((member) => memberLabel(member)), details }] };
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
    async *etcdSnapshot(_request, { signal }) {
      refuseWorker(deps);
      try {
        using etcd = await access.local();
        for await (const bytes of snapshot(etcd, signal)) yield { bytes };
      } catch (error) {
        throw await apiError(deps, error);
      }
    },
    etcdBackup: async (_request, { signal }) => {
      refuseWorker(deps);
      const result = await deps.backups?.saveNow(signal).catch(async (error) => {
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

function refuseWorker({ isControlPlane }: Pick<EtcdApiDeps, "isControlPlane">): void {
  if (isControlPlane()) return;
  throw new ConnectError(
    "Cannot query etcd: it does not run on workers, ask a control plane node",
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
    "Cannot query etcd: it has not started on this node, which waits for a bootstrap or to join",
    Code.FailedPrecondition,
    undefined,
    undefined,
    cause,
  );
}

export interface BootstrapApiDeps extends Omit<BootstrapDeps, "restore" | "force"> {
  readonly isControlPlane: () => boolean;
  /** Whether the boot sequence has registered the etcd service. */
  readonly hasEtcd: () => boolean;
  readonly access: Pick<EtcdAccess, "others" | "findRunning" | "endpointAnswers">;
  /** Returns whether this machine has been part of a cluster. */
  readonly wasMember: () => Promise<boolean>;
  /** Returns the names and addresses of hosts that can be other control planes. */
  readonly controlPlanes: () => Promise<readonly string[]>;
  readonly snapshotFile: Pick<SnapshotFile, "exists">;
  readonly restoreFrom: (options: { skipHashCheck: boolean; signal: AbortSignal }) => Promise<void>;
  readonly sequencer: Pick<Sequencer, "run">;
  readonly log: (line: string) => void;
}

/**
 * Bootstraps the cluster on this node, once. For a new cluster the call returns before etcd has
 * started, as in Talos. A repair, with a snapshot or with `force`, returns its result.
 */
export function bootstrapApi(deps: BootstrapApiDeps): MachineApi<"bootstrap" | "etcdErase"> {
  let running = false;
  return {
    async etcdErase({ confirm }) {
      refuseWorker(deps);
      if (running || !deps.hasEtcd()) {
        const why = running ? "a bootstrap is in progress" : "the node is still booting";
        throw new ConnectError(`Cannot erase etcd: ${why}, try again`, Code.FailedPrecondition);
      }
      const hadData = await deps.data.holdsMember();
      if (confirm) {
        // Otherwise the next start of etcd could begin an empty cluster.
        Object.assign(deps.bootstrap, { requested: false, forced: false, fault: undefined });
        await deps.services.stop("etcd");
        await deps.data.wipe();
        deps.log("etcd is stopped and its data is erased, for a restore");
      }
      return { messages: [{ hadData }] };
    },
    async bootstrap({ recoverEtcd, recoverSkipHashCheck, force }, { signal }) {
      if (running) throw refusal("it is in progress", Code.AlreadyExists);
      running = true;
      try {
        await refuseBootstrap(deps, { recoverEtcd, force, signal });
      } catch (error) {
        running = false;
        throw error;
      }
      const restore = recoverEtcd
        ? (signal: AbortSignal) => deps.restoreFrom({ skipHashCheck: recoverSkipHashCheck, signal })
        : undefined;
      const sequence = bootstrapSequence({ ...deps, force, ...(restore ? { restore } : {}) });
      const result = deps.sequencer.run(sequence, { unlocked: true }).finally(() =>
        running = false
      );
      result.catch((error) => deps.log(`bootstrap failed: ${error.message}`));
      if (recoverEtcd || force) {
        await result.catch((error) => {
          const problem = problemIn(error);
          const message = problem?.code === "etcd.restoreFailed"
            ? `Cannot restore etcd: ${problemText(problem)}`
            : `Cannot finish the bootstrap: ${messageOf(error.cause ?? error)}`;
          throw new ConnectError(message, Code.FailedPrecondition);
        });
      }
      return { messages: [{}] };
    },
  };
}

/** Throws if the cluster cannot be bootstrapped on this node now. */
async function refuseBootstrap(
  deps: BootstrapApiDeps,
  { recoverEtcd, force, signal }: { recoverEtcd: boolean; force: boolean; signal: AbortSignal },
): Promise<void> {
  const { isControlPlane, hasEtcd, data, access, controlPlanes, snapshotFile } = deps;
  if (!isControlPlane()) {
    throw new ConnectError(
      "bootstrap can only be performed on a control plane node",
      Code.FailedPrecondition,
    );
  }
  if (!hasEtcd()) throw refusal("the node is still booting, try again", Code.FailedPrecondition);
  if (await data.holdsMember()) {
    throw refusal(
      "the cluster is already bootstrapped: the data directory of etcd has a member",
      Code.AlreadyExists,
    );
  }
  // A forced recovery may replace a cluster that still runs elsewhere.
  const hosts = recoverEtcd && force ? [] : await controlPlanes();
  // Even if most members are switched off, an empty cluster would split the data.
  const existing = await findCluster(access, hosts, signal, { needsMajority: recoverEtcd });
  if (existing !== undefined) {
    throw refusal(
      `the cluster is already bootstrapped: etcd is running at ${existing}. This node joins it when a ` +
        "majority of its members responds. If they are lost, restore etcd from a snapshot",
      Code.AlreadyExists,
    );
  }
  if (recoverEtcd && !await snapshotFile.exists()) {
    throw refusal("there is no snapshot, upload one first", Code.FailedPrecondition);
  }
  if (recoverEtcd || force) return;
  if (await deps.wasMember()) throw refusal(WAS_MEMBER, Code.FailedPrecondition);
  if (await access.endpointAnswers(signal)) throw refusal(ENDPOINT_USED, Code.FailedPrecondition);
}

const WAS_MEMBER = "this node was part of a cluster, and has lost its data. Start the other " +
  "control planes: it joins them by itself. If none has the data, restore a snapshot with " +
  '"talosctl bootstrap --recover-from FILE". To give up all data and start an empty cluster, run ' +
  '"talosctl bootstrap --force"';
const ENDPOINT_USED = "an API server already responds at cluster.controlPlane.endpoint. This " +
  'node joins that cluster by itself, and "talosctl logs etcd" shows what prevents it. To start ' +
  'a separate cluster, change the endpoint, or run "talosctl bootstrap --force"';

function refusal(why: string, code: Code): ConnectError {
  return new ConnectError(`Cannot bootstrap: ${why}`, code);
}
