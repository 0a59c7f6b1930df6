/**
 * Replaces pods of the control plane where the kubelet does not. It deletes no pod until it has
 * reached an API server once (`sourcesReady` in pkg/kubelet/kubelet.go), and the old pod can be the
 * reason why it reaches none:
 *
 * - If the manifest changed before the kubelet started, both pods run. The old one has the port.
 * - If it changed later, the new pod waits for the old one. A restart makes this the first case.
 */
import type { Clock } from "$lib/clock/mod.ts";
import type { Cri } from "$lib/containerd/mod.ts";
import { type Controller, find, type StateReader, weak } from "$lib/cosi/mod.ts";
import { Service, StaticPod, type StaticPodSpec } from "$lib/resources/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import { readySandboxes, stopPods } from "../../containers/stop_pods.ts";
import { sandboxesOf } from "./programs.ts";

/** The port should be free for the third start of the new pod. The fourth is 20 seconds later. */
const POLL_MS = 2_000;
const GRACE_MS = 2_000;
/**
 * How long replacing a pod may take. The kubelet reads its manifests every 20 seconds, and a pod
 * has 30 seconds to stop.
 */
const REPLACE_MS = 60_000;
const LIST_MS = 1_000;

/**
 * Returns a function that tells whether an API server with earlier settings still runs. That one
 * may be ready, but is about to stop. The function never rejects.
 */
export function outdatedApiServerCheck(
  state: StateReader,
  cri: Pick<Cri, "listPodSandbox">,
): (signal: AbortSignal) => Promise<boolean> {
  /** The last pod that has replaced its predecessors. This saves calls to containerd at rest. */
  let replaced: StaticPodSpec | undefined;
  return async (signal) => {
    const pod = await find(state, StaticPod, "kube-apiserver");
    if (pod === undefined || pod === replaced) return false;
    const limit = AbortSignal.any([signal, AbortSignal.timeout(LIST_MS)]);
    const ready = await readySandboxes(cri, limit).catch(() => undefined);
    if (ready === undefined) return false;
    if (sandboxesOf("kube-apiserver", pod, ready).stale.length > 0) return true;
    replaced = pod;
    return false;
  };
}

export interface StalePodDeps {
  readonly cri: Cri;
  readonly restartKubelet: () => Promise<void>;
  readonly clock: Pick<Clock, "monotonic">;
}

/** Returns a controller that polls from each change until only the new pods run. */
export function stalePodController({ cri, restartKubelet, clock }: StalePodDeps): Controller {
  /** The kubelet restarts at most once for these versions, since it may have refused a manifest. */
  let change = { versions: "", restartAtMs: Infinity };
  return {
    name: "k8s.StalePodController",
    inputs: [weak(StaticPod), weak(Service, "kubelet")],
    outputs: [],
    async run(rt) {
      const log = (line: string) => rt.log(line);
      const logFault = logChanges(log);
      for await (const pass of rt.passes()) {
        const pods = await pass.list(StaticPod);
        if (pods.length === 0 || !(await pass.find(Service, "kubelet"))?.running) {
          if (change.restartAtMs < Infinity) change.versions = "";
          continue;
        }
        const versions = pods.map(({ metadata }) => `${metadata.id} ${metadata.version}`).join();
        if (versions !== change.versions) {
          change = { versions, restartAtMs: clock.monotonic() + REPLACE_MS };
        }
        try {
          const ready = await readySandboxes(cri, rt.signal);
          const only: string[] = [];
          for (const { metadata: { id }, spec } of pods) {
            const { current, stale } = sandboxesOf(id, spec, ready);
            if (stale.length > 0 || current.length === 0) pass.requeueAfter(POLL_MS);
            if (stale.length === 0) continue;
            if (current.length > 0) only.push(...stale.map((sandbox) => sandbox.id));
            else if (clock.monotonic() >= change.restartAtMs) {
              change.restartAtMs = Infinity;
              log(`restarting the kubelet because it has not replaced ${id}`);
              await restartKubelet();
            }
          }
          if (only.length > 0) {
            await stopPods(cri, { only, limitMs: GRACE_MS, log, signal: rt.signal });
          }
        } catch (error) {
          pass.requeueAfter(POLL_MS);
          logFault(`Cannot replace the old control plane pods: ${messageOf(error)}`);
        }
      }
    },
  };
}
