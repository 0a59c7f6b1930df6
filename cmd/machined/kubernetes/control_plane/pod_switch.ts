/** Stops the pods of the control plane while its etcd member belongs to no cluster. */
import { pollUntil } from "$lib/clock/mod.ts";
import type { Cri } from "$lib/containerd/mod.ts";
import type { StateReader } from "$lib/cosi/mod.ts";
import { StaticPod } from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { readySandboxes, stopPods } from "../../containers/stop_pods.ts";
import { sandboxesOf } from "./programs.ts";

/** The grace period is short, because without etcd these programs cannot finish any request. */
const GRACE_MS = 2_000;
const REMOVAL = { pauseMs: 100, limitMs: 10_000 } as const;
const STOP_MS = 20_000;

/**
 * An API server answers from its caches while etcd is down, and so would outlive a restore with the
 * old objects and permissions. After `switchOn()`, new pods start as soon as etcd is healthy.
 */
export class ControlPlaneSwitch {
  /** ControlPlaneStaticPodController removes its pods while this is true. */
  readonly isOff = new Latest(false);

  constructor(
    readonly deps: {
      readonly state: StateReader;
      readonly cri: Cri;
      readonly log: (line: string) => void;
    },
  ) {}

  /** Removes the pods, and waits until they have stopped. Logs a failure instead of throwing it. */
  async switchOff(): Promise<void> {
    const { state, cri, log } = this.deps;
    const pods = await state.list(StaticPod);
    this.isOff.set(true);
    if (pods.length === 0) return;
    log("stopping the control plane pods because this node is not an etcd member");
    try {
      await pollUntil(async () => (await state.list(StaticPod)).length === 0, REMOVAL);
      // The kubelet deletes no pod until it has reached an API server once.
      const signal = AbortSignal.timeout(STOP_MS);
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

  switchOn(): void {
    if (this.isOff.value) this.isOff.set(false);
  }
}
