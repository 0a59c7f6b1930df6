/** The reboot and shutdown sequences. */
import { REBOOT } from "$ffi/kernel.ts";
import { aborted, systemClock, withTimeLimit } from "$lib/clock/mod.ts";
import { type KernelCmdline, shutdownMode } from "$lib/cmdline/mod.ts";
import { isExtensionService } from "$lib/image/mod.ts";
import type { EventRing } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { RestartEventSchema } from "$proto/machine/machine_pb.ts";
import { stopPods, type StopPodsOptions } from "../containers/stop_pods.ts";
import { nodeDisks } from "../disk/disks.ts";
import { disconnectNfsMounts, releaseVirtualDevices } from "../disk/pod_storage.ts";
import { unmountStatePartition } from "../disk/state.ts";
import { stopTrimming } from "../disk/trim.ts";
import {
  unmountEphemeralPartition,
  unmountOverlayFilesystems,
  unmountPodMounts,
  unmountStrayVolumes,
  unmountSystemDiskBindMounts,
  volumeUnmounter,
} from "../disk/unmount.ts";
import { unmountUserDisks } from "../disk/user_disks.ts";
import { closeVolumes } from "../disk/volumes_setting.ts";
import type { PowerAction, PowerRequests } from "../init/power.ts";
import { handleFailure, type Phase, type Sequence, type Task } from "../init/sequencer.ts";
import type { Machine } from "../machine.ts";
import { deleteNodeInMemory } from "./delete_node.ts";
import { cordonAndDrainNode } from "./drain.ts";

/** Returns the sequence that prepares `action`. */
export function finishSequence(machine: Machine, action: PowerAction): Sequence {
  // Continue if a service hangs: the action follows in any case, and the other filesystems can be
  // unmounted.
  const stopServices = handleFailure(
    stopAllServices(machine),
    (error) => machine.log(messageOf(error)),
  );
  return {
    name: action,
    phases: [
      { name: "responses", tasks: [publishRestart(machine, action), waitForResponses()] },
      // The budgets were checked before the request, unless it is forced or has no client to ask.
      { name: "drain", tasks: [cordonAndDrainNode(machine, { force: true, isReboot: true })] },
      { name: "deleteNode", tasks: [deleteNodeInMemory(machine)] },
      { name: "cleanup", tasks: [stopAllPods(machine)] },
      { name: "stopEverything", tasks: [stopServices] },
      ...unmountPhases(machine),
    ],
  };
}

/** Publishes an event with the command that the machine will pass to reboot(2). */
export function publishRestart(
  { events, host: { cmdline } }: {
    readonly events: Pick<EventRing, "publish">;
    readonly host: { readonly cmdline: KernelCmdline };
  },
  action: PowerAction,
): Task {
  const end = shutdownMode(cmdline) === "halt" ? REBOOT.HALT : REBOOT.POWER_OFF;
  const cmd = BigInt(action === "reboot" ? REBOOT.RESTART : end);
  return { name: "publishRestart", run: () => void events.publish(RestartEventSchema, { cmd }) };
}

/** Returns the phases that unmount all filesystems on the disks. */
export function unmountPhases(machine: Machine): Phase[] {
  const disks = nodeDisks(machine);
  const unmounts = [unmountOverlayFilesystems(disks), unmountPodMounts(disks)];
  // Runs alongside the unmounts, because it also unblocks those that wait for an NFS server.
  const disconnect = disconnectNfsMounts(machine.log);
  const release = { name: "releaseDevices", run: () => releaseVirtualDevices(machine.log) };
  return [
    { name: "stopTrimming", needs: "disks", tasks: [stopTrimming(machine)] },
    { name: "unmountUser", needs: "disks", tasks: [unmountUserDisks(disks)] },
    { name: "umount", without: "kernel", tasks: unmounts },
    {
      name: "umount",
      needs: "kernel",
      tasks: [...unmounts, unmountStrayVolumes(disks), disconnect],
    },
    { name: "releaseDevices", needs: "kernel", tasks: [release] },
    {
      name: "unmountBind",
      needs: "disks",
      tasks: [unmountSystemDiskBindMounts(disks), closeVolumes(machine)],
    },
    { name: "saveLogs", tasks: [{ name: "saveLogs", run: () => machine.bootLogs.close() }] },
    {
      name: "unmountSystem",
      needs: "disks",
      tasks: [unmountEphemeralPartition(disks), unmountStatePartition(disks)],
    },
  ];
}

/** Time for the response of the current API call to pass through apid. */
const ANSWER_MS = 1_000;

/** Waits a fixed time, so that the client can receive the response before the API stops. */
export function waitForResponses(): Task {
  return {
    name: "waitForResponses",
    run: (signal) => systemClock.sleep(ANSWER_MS, signal),
  };
}

/** Maximum grace period of a pod, and time limit for all pods, once the machine has to hurry. */
const HURRIED_MS = { pod: 60_000, all: 3 * 60_000 } as const;
/** Time limit for reading the priorities of the newest pods. */
const SPECS_MS = 5_000;
/** Time limit for saving the trial of a configuration. */
const TRIAL_MS = 20_000;

/**
 * Hands over the virtual IPs, then stops the kubelet, which would restart pods, and then all pods.
 * Unmounts the volumes of each group of pods before the next one stops.
 */
export function stopAllPods(machine: Machine): Task {
  const { services, containers, etcd, podSpecs, host: { power, mounter }, log } = machine;
  const afterGroup = volumeUnmounter({ mounter, log });
  const stop = (options: Pick<StopPodsOptions, "limitMs" | "wait" | "signal">) =>
    stopPods(containers.cri, {
      ...options,
      orderOf: (uid) => podSpecs.get(uid),
      afterGroup,
      log,
    });
  return {
    name: "stopAllPods",
    async run(signal) {
      // Otherwise the trial of a configuration would blame it for what stops now.
      await withTimeLimit(machine.config.beforeStop(), TRIAL_MS, "saving the trial timed out after")
        .catch((error) => log(messageOf(error)));
      const within = (ms: number) => AbortSignal.any([signal, AbortSignal.timeout(ms)]);
      const hasPods = () => services.status("cri")?.state === "Running";
      if (hasPods()) {
        await podSpecs.refresh(within(SPECS_MS))
          .catch((error) => log(`Cannot read the priorities of new pods: ${messageOf(error)}`));
      }
      await using afterPods = new AsyncDisposableStack();
      afterPods.use(await etcd.sharedAddresses.stepAside());
      // An address that no other node could take stays for as long as pods may need the API.
      afterPods.defer(() => etcd.sharedAddresses.release());
      try {
        await services.stop("kubelet");
      } catch (error) {
        // The kubelet was killed, but is blocked on a disk or server. Still stop the pods
        // gracefully.
        log(messageOf(error));
      }
      if (!hasPods()) return;
      try {
        const patient = AbortSignal.any([signal, power.hurried]);
        await stop({ signal: patient, wait: (work) => power.waitForPods(work) }).catch((error) => {
          if (!power.hurried.aborted) throw error;
          return stop({ signal: within(HURRIED_MS.all), limitMs: HURRIED_MS.pod });
        });
      } catch (error) {
        signal.throwIfAborted();
        log(`pods were not stopped: ${messageOf(error)}`);
      }
    },
  };
}

/** Stops all services in the reverse order of their dependencies. */
export function stopAllServices({ services, events }: Pick<Machine, "services" | "events">): Task {
  return {
    name: "stopAllServices",
    async run(signal) {
      // A client of 1.x ends a reset or a shutdown at the event of this task, which needs apid.
      if (events.actorId !== undefined) await systemClock.sleep(ANSWER_MS, signal);
      await services.stop();
    },
  };
}

/** Services that use /var. */
const ON_VAR: readonly string[] = ["kubelet", "etcd", "cri"];

/**
 * Stops the services that use the system disk. The API and the system containerd continue to run.
 */
export function stopDiskServices({ services, host }: Pick<Machine, "services" | "host">): Task {
  return {
    name: "stopDiskServices",
    run() {
      host.power.diskRelease.abort();
      const ids = services.list().map(({ id }) => id);
      return services.stop(...ids.filter((id) => ON_VAR.includes(id) || isExtensionService(id)));
    },
  };
}

/**
 * Returns the last task of a sequence that ends with a reboot or shutdown. Requests it, then waits
 * until the reboot or shutdown sequence aborts the task, so that no other sequence can start.
 */
export function requestPower(
  action: PowerAction,
  { power }: { readonly power: Pick<PowerRequests, "request"> },
  origin: string,
): Task {
  return {
    name: action,
    handsOver: true,
    async run(signal) {
      power.request(action, origin);
      await aborted(signal);
    },
  };
}
