/** The sequences that install another release to the free slot. */
import { otherSlot } from "$lib/bootloader/mod.ts";
import { systemClock } from "$lib/clock/mod.ts";
import type { KernelCmdline } from "$lib/cmdline/mod.ts";
import { configUrl } from "$lib/cmdline/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { ConfigStore } from "../config/store.ts";
import { nodeDisks } from "../disk/disks.ts";
import { verifyPhase } from "../disk/unmount.ts";
import type { Sequence, Task } from "../init/sequencer.ts";
import type { Machine } from "../machine.ts";
import {
  configSource,
  type Installer,
  knownInstall,
  nodeInstaller,
  refuseUnsignedArguments,
  UntrustedImageError,
  upgradeArguments,
  type VerifiedInstaller,
} from "../release/installer.ts";
import type { HealthyParts } from "../config/state.ts";
import type { Releases } from "../release/releases.ts";
import type { Slots, StagedUpgrade, UpgradeRecord } from "../release/slots.ts";
import { cordonAndDrainNode } from "./drain.ts";
import { leaveEtcd } from "./leave_cluster.ts";
import { resetSystemDiskSpec } from "./reset.ts";
import {
  requestPower,
  stopAllPods,
  stopAllServices,
  stopDiskServices,
  unmountPhases,
  waitForResponses,
} from "./shutdown.ts";

export interface LeaveOrder {
  /** Whether to keep the EPHEMERAL partition with the data of the etcd member. */
  readonly preserve: boolean;
  /** Whether to upgrade even if a disruption budget forbids it. Default: false. */
  readonly force?: boolean;
  /** Acquires the upgrade lock again if it was lost. @throws {Error} if that fails */
  readonly keepLock: (signal: AbortSignal) => Promise<void>;
}

/**
 * Returns the sequence that upgrades the machine and reboots. Erases EPHEMERAL without `preserve`.
 */
export function upgradeSequence(
  machine: Machine,
  { preserve, force, keepLock, ...order }: UpgradeOrder & LeaveOrder,
): Sequence {
  return {
    name: "upgrade",
    phases: [
      { name: "responses", tasks: [waitForResponses()] },
      { name: "drain", tasks: [cordonAndDrainNode(machine, { force })] },
      // Draining can take minutes, in which the lock may be lost. The next phases stop the etcd
      // member.
      { name: "lock", tasks: [{ name: "keepLock", run: keepLock }] },
      ...(preserve ? [] : [{ name: "leave", tasks: [leaveEtcd(machine, { force })] }]),
      { name: "cleanup", tasks: [stopAllPods(machine)] },
      { name: "stopServices", tasks: [stopDiskServices(machine)] },
      ...unmountPhases(machine),
      verifyPhase(nodeDisks(machine)),
      { name: "upgrade", tasks: [upgrade(upgradeDeps(machine), order)] },
      ...(preserve
        ? []
        : [{ name: "resetSpec", tasks: [resetSystemDiskSpec(machine, ["EPHEMERAL"])] }]),
      { name: "stopEverything", tasks: [stopAllServices(machine)] },
      { name: "reboot", tasks: [requestPower("reboot", machine.host, "upgrade")] },
    ],
  };
}

/** Options for the repair of a disk that does not start. */
export interface RepairOrder {
  /** Path of the system disk. */
  readonly disk: string;
  readonly installer: VerifiedInstaller;
}

/**
 * Returns the sequence that formats the EFI partition again, installs the release there and
 * reboots.
 */
export function repairSequence(machine: Machine, order: RepairOrder): Sequence {
  return {
    name: "upgrade",
    phases: [
      { name: "responses", tasks: [waitForResponses()] },
      { name: "drain", tasks: [cordonAndDrainNode(machine, { force: true })] },
      { name: "cleanup", tasks: [stopAllPods(machine)] },
      { name: "stopServices", tasks: [stopDiskServices(machine)] },
      ...unmountPhases(machine),
      { name: "repair", tasks: [repair(upgradeDeps(machine), order)] },
      { name: "stopEverything", tasks: [stopAllServices(machine)] },
      { name: "reboot", tasks: [requestPower("reboot", machine.host, "repair")] },
    ],
  };
}

/** Formats the EFI partition of a disk again, and installs the release there. */
export function repair(
  { cmdline, config, installer }: Pick<UpgradeDeps, "cmdline" | "config" | "installer">,
  order: RepairOrder,
): Task {
  return {
    name: "repair",
    async run(signal) {
      const install = knownInstall(config.running.value);
      await refuseUnsignedArguments(install);
      const args = upgradeArguments(cmdline, { disk: order.disk, install });
      await installer.run(order.installer, args, signal);
    },
  };
}

export interface StageOrder extends LeaveOrder {
  /** Makes the next boot erase EPHEMERAL. */
  readonly stageWipe: () => Promise<void>;
}

/** Prepares the machine for an upgrade that runs at the next boot. */
export function stageUpgradeSequence(
  machine: Machine,
  { preserve, force, keepLock, stageWipe }: StageOrder,
): Sequence {
  return {
    name: "stageUpgrade",
    phases: [
      { name: "responses", tasks: [waitForResponses()] },
      { name: "drain", tasks: [cordonAndDrainNode(machine, { force })] },
      { name: "lock", tasks: [{ name: "keepLock", run: keepLock }] },
      ...(preserve ? [] : [
        { name: "leave", tasks: [leaveEtcd(machine, { force })] },
        { name: "stageWipe", tasks: [{ name: "stageWipe", run: stageWipe }] },
      ]),
      { name: "cleanup", tasks: [stopAllPods(machine)] },
      { name: "stopEverything", tasks: [stopAllServices(machine)] },
      ...unmountPhases(machine),
      { name: "reboot", tasks: [requestPower("reboot", machine.host, "staged upgrade")] },
    ],
  };
}

/** An upgrade that passed all checks. */
export interface UpgradeOrder {
  readonly slots: Slots;
  readonly installer: VerifiedInstaller;
  readonly healthyParts: HealthyParts;
}

export interface UpgradeDeps {
  /** Release tag of the running image. */
  readonly version: string;
  readonly cmdline: KernelCmdline;
  readonly config: Pick<ConfigStore, "running">;
  readonly installer: Pick<Installer, "fetch" | "run" | "forget">;
  readonly releases: Pick<Releases, "slots">;
  readonly log: (line: string) => void;
}

export function upgradeDeps(machine: Machine): UpgradeDeps {
  const { host: { version, cmdline }, config, releases, log } = machine;
  return { version, cmdline, config, releases, log, installer: nodeInstaller(machine) };
}

/** Pauses between attempts to pull the staged image, since the network may not be ready yet. */
const FETCH_PAUSES_MS = [5_000, 10_000, 20_000, 40_000];

/**
 * Runs the staged upgrade after verifying its image again. Records a failed pull as the result of
 * the upgrade, because there is no API call that could return the error.
 */
export function upgradeStaged(
  machine: UpgradeDeps,
  { image, healthyParts }: StagedUpgrade,
  pausesMs: readonly number[] = FETCH_PAUSES_MS,
): Task {
  return {
    name: "install",
    async run(signal) {
      const { releases: { slots }, version: from } = machine;
      if (!slots) throw new Error("Cannot upgrade: this machine did not boot from its disk");
      const installer = await fetchWithRetries(machine, image, pausesMs, signal)
        .catch(async (error) => {
          const slot = otherSlot(slots.running);
          const record = { version: image, slot, from, state: "failed", ...healthyParts } as const;
          await slots.saveRecord({ ...record, cause: messageOf(error) });
          throw error;
        });
      await upgrade(machine, { slots, installer, healthyParts }).run(signal);
    },
  };
}

async function fetchWithRetries(
  { installer, log }: UpgradeDeps,
  image: string,
  pausesMs: readonly number[],
  signal: AbortSignal,
): Promise<VerifiedInstaller> {
  for (const pauseMs of pausesMs) {
    try {
      return await installer.fetch(image, signal);
    } catch (error) {
      signal.throwIfAborted();
      if (error instanceof UntrustedImageError) throw error;
      log(`${messageOf(error)}; trying again`);
    }
    await systemClock.sleep(pauseMs, signal);
    signal.throwIfAborted();
  }
  return await installer.fetch(image, signal);
}

/**
 * Installs the release to the free slot, and selects it for the next boot. Records the upgrade in
 * META before it starts, so that the next boot can report an interrupted one.
 */
export function upgrade(machine: UpgradeDeps, order: UpgradeOrder): Task {
  const { version: from, config, cmdline, installer } = machine;
  const { slots, healthyParts } = order;
  return {
    name: "upgrade",
    async run(signal) {
      const install = knownInstall(config.running.value);
      await refuseUnsignedArguments(install);
      const { disk, running } = slots;
      const { layers } = order.installer;
      const record: UpgradeRecord = {
        version: order.installer.version,
        slot: otherSlot(running),
        from,
        state: "trying",
        ...layers && { layers },
        ...healthyParts,
      };
      const entry = await slots.runningEntry();
      const url = configUrl(configSource(cmdline, install?.extraKernelArgs ?? entry?.options));
      if (url !== undefined) await slots.saveConfigUrl(url);
      await slots.saveRecord(record);
      try {
        const args = upgradeArguments(cmdline, { disk, running, entry, install });
        await installer.run(order.installer, args, signal);
      } catch (error) {
        await slots.saveRecord({ ...record, state: "failed", cause: messageOf(error) });
        throw error;
      }
    },
  };
}
