/** Stops the pods of the control plane while its etcd member stops, or belongs to no cluster. */
import { pollUntil } from "$lib/clock/mod.ts";
import type { Cri } from "$lib/containerd/mod.ts";
import type { Resource, StateReader } from "$lib/cosi/mod.ts";
import { StaticPod, type StaticPodSpec } from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { readySandboxes, stopPods } from "../../containers/stop_pods.ts";
import { sandboxesOf } from "./programs.ts";

/** The grace period is short, because without etcd these programs cannot finish any request. */
const GRACE_MS = 2_000;
const REMOVAL = { pauseMs: 100, limitMs: 10_000 } as const;
const STOP_MS = 30_000;
/** How long the API server may delay a stop of etcd. */
const PAUSE_MS = 5_000;

/**
 * An API server answers from its caches while etcd is down, and so would outlive a restore with the
 * old objects and permissions. After `switchOn()`, new pods start as soon as etcd is healthy.
 */
export class ControlPlaneSwitch {
  /** ControlPlaneStaticPodController removes its pods while this is true. */
  readonly isOff = new Latest(false);
  /** The same for only the API server. The other components keep their leases in the meantime. */
  readonly isPaused = new Latest(false);

  constructor(
    readonly deps: {
      readonly state: StateReader;
      readonly cri: Cri;
      readonly log: (line: string) => void;
    },
  ) {}

  /** Removes the pods, and waits until they have stopped. Logs a failure instead of throwing it. */
  async switchOff(): Promise<void> {
    const pods = await this.deps.state.list(StaticPod);
    this.isOff.set(true);
    if (pods.length === 0) return;
    this.deps.log("stopping the control plane pods because this node is not an etcd member");
    await this.#stop(pods, STOP_MS);
  }

  /** Stops the API server until the result is disposed of. Waits only for a few seconds. */
  async pauseApiServer(): Promise<Disposable> {
    const undo = new DisposableStack();
    const pod = await this.deps.state.resource(StaticPod, "kube-apiserver");
    if (!pod || this.isPaused.value) return undo;
    this.isPaused.set(true);
    undo.defer(() => this.isPaused.set(false));
    this.deps.log("stopping the API server because etcd is about to stop");
    await this.#stop([pod], PAUSE_MS);
    return undo;
  }

  switchOn(): void {
    if (this.isOff.value) this.isOff.set(false);
  }

  async #stop(pods: readonly Resource<StaticPodSpec>[], limitMs: number): Promise<void> {
    const { state, cri, log } = this.deps;
    const ids = new Set(pods.map(({ metadata }) => metadata.id));
    const signal = AbortSignal.timeout(limitMs);
    try {
      const areRemoved = async () =>
        !(await state.list(StaticPod)).some(({ metadata }) => ids.has(metadata.id));
      await pollUntil(areRemoved, { ...REMOVAL, signal });
      // The kubelet deletes no pod until it has reached an API server once.
      const running = await readySandboxes(cri, signal);
      const only = pods.flatMap(({ metadata, spec }) => {
        const { current, stale } = sandboxesOf(metadata.id, spec, running);
        return [...current, ...stale].map(({ id }) => id);
      });
      await stopPods(cri, { only, limitMs: GRACE_MS, log, signal });
    } catch (error) {
      log(`Cannot stop the control plane pods: ${messageOf(error)}`);
    }
  }
}
