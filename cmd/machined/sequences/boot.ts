/** The boot sequence: from a configuration to a running node. */
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { isControlPlane } from "$lib/config/mod.ts";
import { isExtensionService } from "$lib/image/mod.ts";
import { STATIC_PODS_DIR } from "$lib/role/paths.ts";
import type { Service } from "$lib/service/mod.ts";
import { copyDevice, messageOf } from "$lib/text/mod.ts";
import { saveConfig } from "../config/load.ts";
import { writeRuntimeSettings } from "../containers/runtime_settings.ts";
import {
  mountEphemeralPartition,
  releaseReservedSpace,
  reserveSpace,
  setupVarDirectory,
} from "../disk/ephemeral.ts";
import { nodeDisks } from "../disk/disks.ts";
import { placeEphemeral } from "../disk/ephemeral_place.ts";
import { activateLogicalVolumes } from "../disk/lvm.ts";
import { mountOverlayFilesystems } from "../disk/overlays.ts";
import { encryptState, reportStateFault } from "../disk/state.ts";
import { recordSystemDisk } from "../disk/system_disk.ts";
import { mountUserDisks } from "../disk/user_disks.ts";
import { mountVolumes } from "../disk/volumes_setting.ts";
import { kernelSysctls, writeNetworkSysctls, writeRequiredSysctls } from "../init/kernel.ts";
import { loadKernelModules } from "../init/modules.ts";
import { mountAddonFilesystems } from "../init/rootfs.ts";
import { handleFailure, type Sequence, type Task } from "../init/sequencer.ts";
import { dropAssignments, dropStaticPods } from "../kubernetes/kubelet/pods.ts";
import type { Machine } from "../machine.ts";
import { metadataPhases } from "../platform/metadata.ts";
import { keepMachineId } from "../settings/machine_id.ts";
import { METRICSD } from "../process/daemons.ts";
import { CLUSTER_SERVICES } from "../trial/health.ts";
import { updateBootloader } from "../release/releases.ts";
import { uncordonNode } from "./leave_cluster.ts";

const SERVICES_WAIT_MS = 15 * 60_000;

/**
 * Returns the sequence that starts a configured machine.
 *
 * @param controlPlaneServices returns the services that only control planes have
 */
export function bootSequence(machine: Machine, controlPlaneServices: () => Service[]): Sequence {
  const { host, log } = machine;
  const disks = nodeDisks(machine);
  const kernel = { sysctls: kernelSysctls, log };
  // A damaged filesystem can mount successfully and then fail at the first write.
  const onVar = (task: Task) => delayVarFailure(task, { clock: systemClock, log });
  return {
    name: "boot",
    phases: [
      {
        name: "encryptState",
        needs: "disks",
        tasks: [reportStateFault(encryptState(disks), disks)],
      },
      { name: "saveConfig", tasks: [saveConfig(disks)] },
      ...metadataPhases(machine.metadata, "finish"),
      { name: "machineID", tasks: [keepMachineId(machine)] },
      { name: "recordSystemDisk", needs: "disks", tasks: [recordSystemDisk(disks)] },
      // Most parameters can be set only when their module is loaded.
      { name: "userModules", needs: "kernel", tasks: [loadUserModules(machine)] },
      { name: "kernelModules", needs: "kernel", tasks: [loadKernelModules(host)] },
      { name: "addonMounts", needs: "kernel", tasks: [mountAddonFilesystems({ ...host, log })] },
      { name: "sysctls", needs: "kernel", tasks: [writeRequiredSysctls(kernel)] },
      { name: "sysctls", without: "kernel", tasks: [writeNetworkSysctls(kernel)] },
      { name: "containerd", tasks: [startContainerd(machine)] },
      { name: "udevd", needs: "kernel", tasks: [startUdevd(machine)] },
      {
        name: "placeEphemeral",
        needs: "disks",
        tasks: [onVar(placeEphemeral(disks, systemClock))],
      },
      { name: "ephemeral", needs: "disks", tasks: [onVar(mountEphemeralPartition(disks))] },
      { name: "releaseReservedSpace", tasks: [onVar(releaseReservedSpace())] },
      { name: "var", tasks: [onVar(setupVarDirectory())] },
      { name: "overlay", tasks: [mountOverlayFilesystems({ mounter: host.mounter, log })] },
      { name: "userDisks", needs: "disks", tasks: [mountUserDisks(disks)] },
      // A disk at /var/log or /var/lib hides the directories that the kubelet needs.
      { name: "varOnUserDisks", tasks: [setupUserDisks(log)] },
      { name: "volumes", tasks: [mountVolumes(machine.volumes, disks, systemClock)] },
      { name: "runtimeSettings", without: "kernel", tasks: [writeRuntimeSettings(host)] },
      { name: "lvm", needs: "disks", tasks: [activateLogicalVolumes(disks, host.programs)] },
      { name: "staticPods", tasks: [removeOldStaticPods()] },
      { name: "userSetup", tasks: [applySettings(machine)] },
      { name: "startEverything", tasks: [startAllServices(machine, controlPlaneServices)] },
      { name: "uncordon", tasks: [uncordonNode(machine)] },
      { name: "bootloader", tasks: [updateBootloader(machine)] },
      { name: "reserveSpace", needs: "disks", tasks: [reserveSpace(machine)] },
    ],
  };
}

/** How long a machine without /var stays reachable before it reboots. */
const REACHABLE_MS = 5 * 60_000;

/**
 * Delays the failure of a task that needs /var. A reboot repairs neither a damaged filesystem nor a
 * wrong key, but a client can erase the volume.
 */
export function delayVarFailure(
  task: Task,
  { clock, log }: { readonly clock: Clock; readonly log: (line: string) => void },
): Task {
  return handleFailure(task, async (error, signal) => {
    const minutes = REACHABLE_MS / 60_000;
    log(
      `${messageOf(error)}; rebooting in ${minutes} minutes; if /var has to be erased, first ` +
        `${copyDevice("/dev/disk/by-partlabel/EPHEMERAL")}, and then run ` +
        '"talosctl reset --graceful=false --reboot --system-labels-to-wipe EPHEMERAL"',
    );
    await clock.sleep(REACHABLE_MS, signal);
    throw error;
  });
}

/**
 * Creates the directories of /var on the user's disks. Only logs errors, because the mount point of
 * a missing disk is read-only, and that must not stop the boot.
 */
export function setupUserDisks(log: (line: string) => void, root?: string): Task {
  return handleFailure(setupVarDirectory(root), (error) => {
    log(`Cannot create the /var directories for machine.disks: ${messageOf(error)}`);
  });
}

/** Removes the static pods of the last boot. The controllers create each again when it can run. */
function removeOldStaticPods(): Task {
  return {
    name: "dropStaticPods",
    async run() {
      await dropStaticPods(STATIC_PODS_DIR);
      await dropAssignments("/var/lib/kubelet");
    },
  };
}

/** The settings that must be in place before containerd and the kubelet start. */
const BEFORE_SERVICES = [
  "environment",
  "registries",
  "sysctls",
  "sysfs",
  "files",
  "firewall",
  "hostFilter",
  "metadataFilter",
  "userData",
];

/** Starts the settings that need the kernel's modules or /var. */
function applySettings({ settings }: Machine): Task {
  return {
    name: "applySettings",
    run(signal) {
      settings.start();
      return settings.untilApplied(signal, BEFORE_SERVICES);
    },
  };
}

function loadUserModules({ settings }: Machine): Task {
  return { name: "loadUserModules", run: (signal) => settings.untilApplied(signal, ["modules"]) };
}

/** Starts the system containerd. The boot does not wait for it. */
function startContainerd({ services }: Machine): Task {
  return { name: "startContainerd", run: () => services.start("containerd") };
}

/**
 * How long to wait for the links in /dev/disk. `mountUserDisks` needs them. A disk that does not
 * answer delays them by half a minute for itself and for each of its partitions.
 */
const LINKS_MS = 3 * 60_000;

/**
 * Starts udevd, and waits for it if the configuration can contain paths in /dev/disk. A disk that
 * does not answer delays the links of all others, but must not stop the boot.
 */
function startUdevd(machine: Machine): Task {
  const { services, config } = machine;
  return {
    name: "startUdevd",
    async run(signal) {
      services.start("udevd");
      if (!config.running.value?.config.machine.disks?.length) return;
      await waitForOptionalService(machine, "udevd", LINKS_MS, signal);
    },
  };
}

/** Waits for a service without which the machine can work. Logs why it is not up in time. */
async function waitForOptionalService(
  { services, log }: Pick<Machine, "services" | "log">,
  id: string,
  timeoutMs: number,
  signal: AbortSignal,
): Promise<void> {
  try {
    await services.waitUp([id], { timeoutMs, signal });
  } catch (error) {
    signal.throwIfAborted();
    log(`continuing to boot without ${id}: ${messageOf(error)}`);
  }
}

/**
 * trustd only serves workers. With an invalid token or CA it never starts, and a reboot would not
 * help.
 */
const TRUSTD = "trustd";
/** How long to wait for trustd. */
const TRUSTD_MS = 60_000;

/**
 * Services that the boot does not wait for if the machine cannot sign its API certificate: on a
 * worker, or with a clock outside the validity period of the CA.
 */
const WITHOUT_CERTIFICATE: ReadonlySet<string> = new Set([...CLUSTER_SERVICES, "apid", TRUSTD]);

/** Starts all services, and waits for those that do not depend on other machines. */
function startAllServices(machine: Machine, controlPlaneServices: () => Service[]): Task {
  const { services, identity } = machine;
  return {
    name: "startAllServices",
    async run(signal) {
      if (onControlPlane(machine)) services.load(...controlPlaneServices());
      services.start();
      const canSign = onControlPlane(machine) && identity.fault === undefined;
      const notAwaited = canSign ? CLUSTER_SERVICES : WITHOUT_CERTIFICATE;
      const ids = services.list().map(({ id }) => id).filter((id) => !notAwaited.has(id));
      const needed = ids.filter((id) =>
        id !== TRUSTD && id !== METRICSD && !isExtensionService(id)
      );
      await services.waitUp(needed, { timeoutMs: SERVICES_WAIT_MS, signal });
      if (ids.includes(TRUSTD)) await waitForOptionalService(machine, TRUSTD, TRUSTD_MS, signal);
    },
  };
}

function onControlPlane({ config }: Machine): boolean {
  const running = config.running.value?.config;
  return running !== undefined && isControlPlane(running);
}
