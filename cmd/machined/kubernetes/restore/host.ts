/** Connects the controller for restores to the services and the API server of a real node. */
import { type Clock, pollUntil, systemClock } from "$lib/clock/mod.ts";
import { isControlPlane, type MachineConfig } from "$lib/config/mod.ts";
import type { ServiceManager } from "$lib/service/mod.ts";
import { localApiPort } from "../../config/cluster_network.ts";
import { type EtcdParts, localApiUrl } from "../../etcd/access.ts";
import { PODS, type ProgramDeps, programFault } from "../control_plane/programs.ts";
import { bootstrapCredentials } from "../kubelet/plan.ts";
import { type KubeMachine, ownKube } from "../node/node.ts";
import type { RestoreDeps } from "./controller.ts";
import { readRestoreNotice, verifyApiServer, verifyLeaders } from "./verify.ts";

const CALL_MS = 10_000;
/** The hook `postStart` of a container counts as finished after this time. */
const HOOK_MS = 10_000;
/** On a node that starts containers all the time, the kubelet restarts anyway after this time. */
const BUSY_MS = 45_000;

/**
 * Waits until no container has just started. A kubelet that stops cancels the running `postStart`
 * hooks and never repeats them, and flannel installs the pod network in such a hook.
 */
export async function untilNoContainerStarts(
  cri: Pick<ProgramDeps["cri"], "listContainers">,
  clock: Clock = systemClock,
): Promise<void> {
  const noContainerIsStarting = async () => {
    const { containers } = await cri.listContainers({}, { timeoutMs: CALL_MS });
    const ageMs = (createdAt: bigint) => clock.now() - Number(createdAt / 1_000_000n);
    return containers.every(({ createdAt }) => ageMs(createdAt) >= HOOK_MS);
  };
  // Without containerd, no hook runs.
  await pollUntil(noContainerIsStarting, { pauseMs: 1_000, limitMs: BUSY_MS, clock }).catch(
    () => {},
  );
}

/** Returns the side effects of the controller on a real node. */
export function hostRestoreDeps(
  machine: KubeMachine & {
    readonly etcd: Pick<EtcdParts, "clusterRecord">;
    readonly services: Pick<ServiceManager, "restartIfRunning">;
    readonly log: (line: string) => void;
  },
  programs: ProgramDeps,
): RestoreDeps {
  const { etcd: { access, clusterRecord }, services, log } = machine;
  const localUrl = (config: MachineConfig) => localApiUrl({ localPort: localApiPort(config) });
  const readAtEndpoint = async (signal: AbortSignal) => {
    using own = await ownKube(machine);
    return await readRestoreNotice(own.kube, signal);
  };
  return {
    log,
    async readNotice(config, signal) {
      if (!isControlPlane(config)) return await readAtEndpoint(signal);
      // A control plane asks its own API server first, because the endpoint may be a lost machine.
      using kube = await access.kube(localUrl(config));
      return await readRestoreNotice(kube, signal).catch(() => readAtEndpoint(signal));
    },
    ownRestore: async () => (await clusterRecord.current())?.restoreRevision ?? 0,
    async restartKubelet() {
      await untilNoContainerStarts(programs.cri);
      await services.restartIfRunning("kubelet");
    },
    async verify(config, revision, signal) {
      for (const name of PODS) {
        const fault = await programFault(programs, { name, config }, signal);
        if (fault && !fault.isPulling) throw new Error(fault.text);
      }
      const url = localUrl(config);
      using kube = await access.kube(url);
      await verifyApiServer(kube, { ...bootstrapCredentials(config), url }, revision, signal);
      await verifyLeaders(kube, config, revision, signal);
    },
  };
}
