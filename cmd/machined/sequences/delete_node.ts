/** Frees the name of a machine that is about to lose the key of its Kubernetes node. */
import { filesystemSpace } from "$ffi/mount.ts";
import { retry } from "$lib/clock/mod.ts";
import { isControlPlane } from "$lib/config/mod.ts";
import { KubeError, TYPES } from "$lib/kube/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { Task } from "../init/sequencer.ts";
import { ownKube } from "../kubernetes/node/node.ts";
import type { Machine } from "../machine.ts";
import { hasEtcdMember } from "./leave_cluster.ts";

const DELETE_MS = 10_000;
/**
 * How long to start new attempts. The API server may be on a control plane that is leaving, too.
 */
const RETRY_MS = { reset: 50_000, shutdown: 5_000 } as const;
/** TMPFS_MAGIC in linux/magic.h. */
const TMPFS = 0x01021994;

type Deleting = Pick<Machine, "config" | "etcd" | "log" | "services">;

/**
 * Deletes the Node of this machine. Only logs errors: the next machine with this name reports that
 * the Node exists.
 */
export function deleteNode(machine: Deleting, limitMs: number = RETRY_MS.reset): Task {
  return {
    name: "deleteNode",
    async run(signal) {
      try {
        // etcd refuses a control plane that has the name of another one, whose Node must stay.
        if (!isWorker(machine) && !await hasEtcdMember(machine)) {
          return machine.log("node not deleted: this control plane node is not an etcd member");
        }
        // A kubelet that has only just started would register the Node again.
        await machine.services.stop("kubelet").catch((error) => machine.log(messageOf(error)));
        await deleteWithin(machine, limitMs, signal);
      } catch (error) {
        signal.throwIfAborted();
        machine.log(`Cannot delete the Node object, continuing anyway: ${messageOf(error)}`);
      }
    },
  };
}

async function deleteWithin(machine: Deleting, limitMs: number, signal: AbortSignal) {
  let hasCredentials = false;
  const isRetriable = (error: unknown) =>
    error instanceof KubeError ? error.status >= 500 || error.status === 429 : hasCredentials;
  const onRetry = (error: unknown) => machine.log(`${messageOf(error)}; trying again`);
  await retry(async () => {
    // A new connection can reach another API server.
    using own = await ownKube(machine);
    hasCredentials = true;
    await own.kube.delete(TYPES.nodes, { name: own.node }, { signal, timeoutMs: DELETE_MS });
    machine.log(`node "${own.node}" was deleted`);
  }, { pauseMs: (failures) => 250 * failures, limitMs, signal, isRetriable, onRetry });
}

/** Deletes the Node of a worker that has its key only in memory, before the machine stops. */
export function deleteNodeInMemory(
  machine: Deleting,
  varType = () => filesystemSpace("/var").type,
): Task {
  return {
    name: "deleteNodeInMemory",
    async run(signal) {
      // After an upgrade or a reset, the kubelet has stopped and the volumes are unmounted.
      if (machine.services.status("kubelet")?.state !== "Running") return;
      if (machine.config.saved.available || !isWorker(machine) || varType() !== TMPFS) return;
      await deleteNode(machine, RETRY_MS.shutdown).run(signal);
    },
  };
}

function isWorker({ config }: Deleting): boolean {
  const running = config.running.value?.config;
  return running !== undefined && !isControlPlane(running);
}
