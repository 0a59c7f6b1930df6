/** The sequence that erases the system disk or some of its partitions. */
import type { MachineConfig } from "$lib/config/mod.ts";
import type { BlockDevice } from "$lib/disk/mod.ts";
import { isPlaceholderUuid } from "$lib/platform/mod.ts";
import { ERASED_PHASE } from "$lib/resources/mod.ts";
import { COPY_VAR } from "$lib/text/mod.ts";
import { blockDevices } from "../disk/block_devices.ts";
import { ownBoard } from "../disk/bootloader.ts";
import { emptyDirectories } from "../disk/directories.ts";
import { nodeDisks } from "../disk/disks.ts";
import { wipeDevices } from "../disk/partitions.ts";
import { forgetStateKeys } from "../disk/state.ts";
import { systemDisk } from "../disk/system_disk.ts";
import { verifyPhase } from "../disk/unmount.ts";
import { partitionRemover } from "../disk/volume_disks.ts";
import type { Sequence, Task } from "../init/sequencer.ts";
import type { Machine } from "../machine.ts";
import { metadataPhases } from "../platform/metadata.ts";
import { machineUuid } from "../settings/machine_id.ts";
import { deleteNode } from "./delete_node.ts";
import { cordonAndDrainNode } from "./drain.ts";
import { leaveEtcd } from "./leave_cluster.ts";
import {
  requestPower,
  stopAllPods,
  stopAllServices,
  stopDiskServices,
  unmountPhases,
  waitForResponses,
} from "./shutdown.ts";

export interface ResetOrder {
  /** Whether the node leaves its cluster first. */
  readonly graceful: boolean;
  /** Whether the machine reboots afterwards. Otherwise it shuts down. */
  readonly reboot: boolean;
  /** Labels of the partitions to erase. Empty: the whole disk. */
  readonly labels: readonly string[];
}

/**
 * Returns the sequence that resets the machine, then reboots or shuts down. The API keeps running
 * during the erase, so that clients learn whether it has worked. The exception is a whole disk:
 * overwriting it can take hours, which is longer than clients wait for the API to stop.
 */
export function resetSequence(
  machine: Machine,
  { graceful, reboot, labels }: ResetOrder,
): Sequence {
  const disks = nodeDisks(machine);
  // With STATE the machine keeps the kubelet's key, and returns to its Node with its labels.
  const losesKey = labels.length === 0 || labels.includes("STATE");
  const stopEverything = { name: "stopEverything", tasks: [stopAllServices(machine)] };
  return {
    name: "reset",
    phases: [
      { name: "responses", tasks: [waitForResponses()] },
      ...(graceful
        ? [
          { name: "drain", tasks: [cordonAndDrainNode(machine)] },
          ...(losesKey ? [{ name: "deleteNode", tasks: [deleteNode(machine)] }] : []),
          { name: "leave", tasks: [leaveEtcd(machine)] },
        ]
        : []),
      { name: "cleanup", tasks: [stopAllPods(machine)] },
      { name: "stopServices", tasks: [stopDiskServices(machine)] },
      ...(labels.length === 0 ? [{ ...stopEverything, needs: "disks" } as const] : []),
      ...unmountPhases(machine),
      ...metadataPhases(losesKey ? machine.metadata : undefined, "prepareReset"),
      { ...verifyPhase(disks), needs: "disks" },
      { name: "reset", without: "disks", tasks: [emptyDirectories(machine.config.saved, labels)] },
      labels.length === 0
        ? { name: "reset", needs: "disks", tasks: [resetSystemDisk(machine)] }
        : { name: "resetSpec", needs: "disks", tasks: [resetSystemDiskSpec(machine, labels)] },
      ...(labels.includes("STATE")
        ? [{ name: "forgetStateKeys", needs: "disks", tasks: [forgetStateKeys(disks)] } as const]
        : []),
      { name: ERASED_PHASE, tasks: [waitForResponses()] },
      stopEverything,
      { name: "end", tasks: [requestPower(reboot ? "reboot" : "shutdown", machine.host, "reset")] },
    ],
  };
}

/** The time limit for erasing a partition. As for a whole disk, there is none in practice. */
const WHOLE_PARTITION_MS = 7 * 24 * 3_600_000;

/** Overwrites the whole system disk with zeros, which can take hours. A board keeps EFI. */
function resetSystemDisk({ log }: Pick<Machine, "log">): Task {
  return {
    name: "resetSystemDisk",
    async run(signal) {
      const devices = await blockDevices(log);
      if (ownBoard() === undefined) return await wipeDevices(nodeDevices(devices), { log, signal });
      log("keeping the EFI partition, which this board needs to boot");
      const partitions = boardDevices(devices);
      await wipeDevices(partitions, { log, signal, partitionMs: WHOLE_PARTITION_MS });
      for (const partition of partitions) await (await partitionRemover(partition))?.();
    },
  };
}

/**
 * Wipes the partitions with these labels, about a minute each. The next boot formats them again.
 */
export function resetSystemDiskSpec(
  { log }: Pick<Machine, "log">,
  labels: readonly string[],
): Task {
  return {
    name: "resetSystemDiskSpec",
    async run(signal) {
      const devices = await blockDevices(log);
      await wipeDevices(devicesOf(labels, devices), { log, signal });
      const fault = readOnlyFault(labels, devices);
      if (fault !== undefined) throw new Error(fault);
    },
  };
}

/** Returns why one of these volumes still has its data after a wipe, or undefined. */
export function readOnlyFault(
  labels: readonly string[],
  devices: readonly BlockDevice[],
): string | undefined {
  const kept = devices.find(({ volumeName = "", readOnly }) =>
    readOnly && labels.includes(volumeName)
  );
  return kept && `Cannot erase ${kept.volumeName}: /dev/${kept.name} is read-only`;
}

/**
 * Accepted partition labels. BIOS and BOOT do not exist in this release, so resetting them has no
 * effect.
 */
export const RESET_LABELS = ["EFI", "BIOS", "BOOT", "META", "STATE", "EPHEMERAL"] as const;

/** The partitions of the system disk. */
const PARTITIONS = ["EFI", "META", "STATE", "EPHEMERAL"] as const;

/** Returns why the machine could not start after these partitions are erased, or undefined. */
export function resetFault(
  labels: readonly string[],
  config: MachineConfig | undefined,
  uuid = machineUuid(),
): string | undefined {
  if (labels.includes("EFI") && !PARTITIONS.every((label) => labels.includes(label))) {
    return "Cannot erase EFI alone: the machine would no longer boot from its disk; omit EFI, or " +
      `${COPY_VAR} and then omit the partition list to erase the whole disk`;
  }
  const usesUuid = config?.machine.systemDiskEncryption?.ephemeral?.keys.some((key) => key.nodeID);
  const staysConfigured = labels.includes("EPHEMERAL") && !labels.includes("STATE");
  if (staysConfigured && usesUuid && uuid !== undefined && isPlaceholderUuid(uuid)) {
    return "Cannot erase EPHEMERAL: its nodeID key cannot be recreated because the machine's " +
      "UUID is not unique; add a tpm or static key to machine.systemDiskEncryption.ephemeral and " +
      "reboot, then remove the nodeID key and reboot again";
  }
  const keys = config?.machine.systemDiskEncryption?.state?.keys ?? [];
  const isNeeded = keys.length > 0 && keys.every(({ nodeID }) => !nodeID);
  if (!isNeeded || !labels.includes("META") || labels.includes("STATE")) return undefined;
  return "Cannot erase META: it holds the only encryption key for STATE, which contains the " +
    "configuration; add a nodeID key to machine.systemDiskEncryption.state and reboot, or save " +
    'the configuration with "talosctl get machineconfig -o yaml" and erase STATE too';
}

/** Returns the node's devices for these volumes. A read-only one cannot be wiped. */
export function devicesOf(
  labels: readonly string[],
  devices: readonly BlockDevice[],
): BlockDevice[] {
  return devices.filter(({ volumeName, readOnly }) =>
    !readOnly && volumeName !== undefined && labels.includes(volumeName)
  );
}

/** Returns the system disk, and the volumes of the node that are on other disks. */
export function nodeDevices(devices: readonly BlockDevice[]): BlockDevice[] {
  const disk = devices.filter(({ isSystemDisk }) => isSystemDisk);
  const others = devicesOf(["STATE", "EPHEMERAL"], devices)
    .filter((volume) => !disk.some(({ name }) => name === volume.disk));
  return [...disk, ...others];
}

/** Like `nodeDevices()`, with all partitions except EFI instead of the system disk. */
export function boardDevices(devices: readonly BlockDevice[]): BlockDevice[] {
  const system = systemDisk(devices)?.partitions.EFI;
  return nodeDevices(devices).flatMap((device) =>
    device.name === system?.disk
      ? devices.filter((one) => one.disk === device.name && one !== system)
      : [device]
  );
}
