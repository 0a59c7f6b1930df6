/**
 * Restarts the kubelet after a restore of etcd. A kubelet registers its Node only when it starts,
 * and does not report the state of a pod twice, so the restored data would stay out of date.
 *
 * A restore is identified by the revision with which etcd has started again. Control planes
 * announce it to all nodes in a ConfigMap, the notice. The revision 0 means "never restored".
 */
import { isControlPlane, type MachineConfig } from "$lib/config/mod.ts";
import { type Controller, weak } from "$lib/cosi/mod.ts";
import { ACTIVE_CONFIG, Service } from "$lib/resources/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { MachineConfigResource } from "../../config/store.ts";

export interface RestoreDeps {
  /** Returns the revision in the notice. Rejects if no API server answers. */
  readonly readNotice: (config: MachineConfig, signal: AbortSignal) => Promise<number>;
  /** Returns the revision with which the etcd cluster of this control plane was restored. */
  readonly ownRestore: () => Promise<number>;
  readonly restartKubelet: () => Promise<void>;
  /** Rejects unless this control plane works with the restored data. */
  readonly verify: (config: MachineConfig, revision: number, signal: AbortSignal) => Promise<void>;
  readonly log: (line: string) => void;
}

/** The node asks this often until the first answer, because it notices no restore before that. */
const FIRST_ANSWER_MS = 5_000;
const PERIOD_MS = 30_000;
const CALL_MS = 10_000;
const NO_ANSWER = "no API server has responded since the restore";

/** Follows the restores of etcd, and tells clients how far this node is with the last one. */
export class RestoreController {
  /** The last restore that happened before the kubelet started. Undefined until an answer. */
  #kubeletRevision: number | undefined;
  /** The last restore that this control plane has verified. */
  #verifiedRevision = 0;
  /** Why a later restore is not verified yet. */
  #pendingReason = NO_ANSWER;
  /** Resolves when the next pass that begins has ended. */
  #nextPass = Promise.withResolvers<void>();
  #wake: (() => void) | undefined;

  /**
   * Returns the message `inspect.RestoreProgress`.
   *
   * @param ownRestore the revision with which the etcd cluster of this node was restored
   */
  progress(ownRestore: number): { readonly revision: bigint; readonly pending: string } {
    const pending = ownRestore > this.#verifiedRevision ? this.#pendingReason : "";
    return { revision: BigInt(this.#kubeletRevision ?? 0), pending };
  }

  /** Runs a pass now, so that a client that waits for a restore need not wait for the next poll. */
  async refresh(): Promise<void> {
    if (!this.#wake) return;
    this.#wake();
    await this.#nextPass.promise;
  }

  controller(deps: RestoreDeps): Controller {
    return {
      name: "k8s.RestoreController",
      inputs: [weak(MachineConfigResource, ACTIVE_CONFIG), weak(Service, "kubelet")],
      outputs: [],
      run: async (rt) => {
        this.#wake = () => rt.wake();
        for await (const pass of rt.passes()) {
          const thisPass = this.#nextPass;
          this.#nextPass = Promise.withResolvers();
          try {
            const config = (await pass.find(MachineConfigResource, ACTIVE_CONFIG))?.config;
            const kubelet = await pass.find(Service, "kubelet");
            if (!config || !kubelet?.running) continue;
            await this.#reconcile(config, deps, rt.signal);
            pass.pollAfter(this.#kubeletRevision === undefined ? FIRST_ANSWER_MS : PERIOD_MS);
          } finally {
            thisPass.resolve();
          }
        }
      },
    };
  }

  async #reconcile(config: MachineConfig, deps: RestoreDeps, signal: AbortSignal): Promise<void> {
    const announced = await deps.readNotice(config, withTimeLimit(signal)).catch(() => undefined);
    // Other controllers report an API server that does not answer.
    if (announced === undefined) return;
    const own = isControlPlane(config) ? await deps.ownRestore() : 0;
    // At the first answer, the kubelet has nothing from before any restore. The notice may still be
    // the old one from the backup, so a control plane also counts the restore of its own etcd.
    const kubeletRevision = this.#kubeletRevision ?? Math.max(announced, own);
    if (announced > kubeletRevision) {
      deps.log("restarting the kubelet because etcd was restored");
      await deps.restartKubelet();
    }
    if (own > this.#verifiedRevision) await this.#verify(config, own, deps, signal);
    this.#kubeletRevision = Math.max(kubeletRevision, announced);
  }

  async #verify(config: MachineConfig, revision: number, deps: RestoreDeps, signal: AbortSignal) {
    try {
      await deps.verify(config, revision, withTimeLimit(signal));
      this.#verifiedRevision = revision;
      this.#pendingReason = NO_ANSWER;
    } catch (error) {
      this.#pendingReason = messageOf(error);
    }
  }
}

function withTimeLimit(signal: AbortSignal): AbortSignal {
  return AbortSignal.any([signal, AbortSignal.timeout(CALL_MS)]);
}
