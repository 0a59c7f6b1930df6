/** Frees the name of a machine that is about to lose the key of its Kubernetes node. */
import { TYPES } from "$lib/kube/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { Task } from "../init/sequencer.ts";
import { ownKube } from "../kubernetes/node.ts";
import type { Machine } from "../machine.ts";

const DELETE_MS = 30_000;

/**
 * Deletes the Node of this machine. Only logs errors: the next machine with this name reports that
 * the Node exists.
 */
export function deleteNode(machine: Pick<Machine, "config" | "etcd" | "log">): Task {
  return {
    name: "deleteNode",
    async run(signal) {
      try {
        using own = await ownKube(machine);
        await own.kube.delete(TYPES.nodes, { name: own.node }, { signal, timeoutMs: DELETE_MS });
        machine.log(`node "${own.node}" is deleted`);
      } catch (error) {
        signal.throwIfAborted();
        machine.log(`Cannot delete the node, continuing: ${messageOf(error)}`);
      }
    },
  };
}
