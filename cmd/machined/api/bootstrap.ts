/** The methods of the machine service that start an etcd cluster, or erase a member for one. */
import { isIP } from "node:net";
import { Code, ConnectError } from "@connectrpc/connect";
import { problemIn, problemText } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { BootstrapRequest } from "$proto/machine/machine_pb.ts";
import { type EtcdAccess, findCluster } from "../etcd/access.ts";
import type { SnapshotFile } from "../etcd/data.ts";
import { MAX_REVISION, type RestoreRequest } from "../etcd/restore.ts";
import type { Sequencer } from "../init/sequencer.ts";
import { type BootstrapDeps, bootstrapSequence } from "../sequences/bootstrap.ts";
import { refuseWorker } from "./etcd.ts";
import type { MachineApi } from "./handlers.ts";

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
  readonly restoreFrom: (request: RestoreRequest, signal: AbortSignal) => Promise<void>;
  /** Stops the pods of the control plane, and remembers where to look for the next cluster. */
  readonly beforeJoining: (controlPlanes: readonly string[]) => Promise<void>;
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
    async etcdErase({ confirm, controlPlanes }) {
      refuseWorker(deps);
      if (controlPlanes.length > MAX_LISTED || !controlPlanes.every((one) => isIP(one) !== 0)) {
        const message = `control_planes must list at most ${MAX_LISTED} IP addresses`;
        throw new ConnectError(message, Code.InvalidArgument);
      }
      if (running || !deps.hasEtcd()) {
        const why = running ? "a bootstrap is in progress" : "the node is still booting";
        throw new ConnectError(
          `Cannot erase etcd: ${why}; try again later`,
          Code.FailedPrecondition,
        );
      }
      const hadData = await deps.data.holdsMember();
      if (confirm) {
        // Otherwise the next start of etcd could begin an empty cluster.
        Object.assign(deps.bootstrap, { requested: false, forced: false, fault: undefined });
        await deps.beforeJoining(controlPlanes);
        await deps.services.stop("etcd");
        await deps.data.wipe();
        deps.log("stopped etcd and erased its data to prepare for a restore");
      }
      return { messages: [{ hadData }] };
    },
    async bootstrap(request, { signal }) {
      const { recoverEtcd, force } = request;
      const wanted = restoreRequest(request);
      if (running) throw refusal("another bootstrap is in progress", Code.AlreadyExists);
      running = true;
      try {
        await refuseBootstrap(deps, { recoverEtcd, force, signal });
      } catch (error) {
        running = false;
        throw error;
      }
      const restore = recoverEtcd
        ? (signal: AbortSignal) => deps.restoreFrom(wanted, signal)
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

/** Limits the lists in a request, which the node saves. */
const MAX_LISTED = 100;

/** @throws {ConnectError} InvalidArgument */
function restoreRequest(request: BootstrapRequest): RestoreRequest {
  const { recoverSkipHashCheck: skipHashCheck, replacedClusters, highestRevision } = request;
  const areIds = replacedClusters.every((id) => /^\d{1,20}$/.test(id));
  if (replacedClusters.length > MAX_LISTED || !areIds) {
    const why = `replaced_clusters must list at most ${MAX_LISTED} decimal numbers`;
    throw refusal(why, Code.InvalidArgument);
  }
  if (highestRevision > MAX_REVISION) {
    throw refusal(`highest_revision must be at most ${MAX_REVISION}`, Code.InvalidArgument);
  }
  return { skipHashCheck, replacedClusters, highestRevision: Number(highestRevision) };
}

/** Throws if the cluster cannot be bootstrapped on this node now. */
async function refuseBootstrap(
  deps: BootstrapApiDeps,
  { recoverEtcd, force, signal }: { recoverEtcd: boolean; force: boolean; signal: AbortSignal },
): Promise<void> {
  const { isControlPlane, hasEtcd, data, access, controlPlanes, snapshotFile } = deps;
  if (!isControlPlane()) {
    throw new ConnectError(
      "Cannot bootstrap a worker: select a control plane node",
      Code.FailedPrecondition,
    );
  }
  if (!hasEtcd()) {
    throw refusal("the node is still booting; try again later", Code.FailedPrecondition);
  }
  if (await data.holdsMember()) {
    throw refusal(
      "the cluster is already bootstrapped: this node already has etcd data",
      Code.AlreadyExists,
    );
  }
  // A forced recovery may replace a cluster that still runs elsewhere.
  const hosts = recoverEtcd && force ? [] : await controlPlanes();
  // Even if most members are switched off, an empty cluster would split the data.
  const existing = await findCluster(access, hosts, signal, { needsMajority: recoverEtcd });
  if (existing !== undefined) {
    throw refusal(
      `the cluster is already bootstrapped: etcd is running at ${existing}. This node will join ` +
        "once a majority of the members respond. If those members are permanently lost, restore " +
        "etcd from a snapshot",
      Code.AlreadyExists,
    );
  }
  if (recoverEtcd && !await snapshotFile.exists()) {
    throw refusal("there is no snapshot on this node; upload one first", Code.FailedPrecondition);
  }
  if (recoverEtcd || force) return;
  if (await deps.wasMember()) throw refusal(WAS_MEMBER, Code.FailedPrecondition);
  if (await access.endpointAnswers(signal)) throw refusal(ENDPOINT_USED, Code.FailedPrecondition);
}

const WAS_MEMBER = "this node was part of a cluster but has lost its data. Start the other " +
  "control plane nodes, and it will rejoin automatically. If none of them has the data, restore " +
  'a snapshot with "talosctl bootstrap --recover-from FILE". To discard all data and start an ' +
  'empty cluster, run "talosctl bootstrap --force"';
const ENDPOINT_USED = "an API server already responds at cluster.controlPlane.endpoint. This " +
  'node will join that cluster automatically; if it doesn\'t, see "talosctl logs etcd". To start ' +
  'a separate cluster, change the endpoint or run "talosctl bootstrap --force"';

function refusal(why: string, code: Code): ConnectError {
  return new ConnectError(`Cannot bootstrap: ${why}`, code);
}
