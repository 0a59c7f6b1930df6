/** `Reboot`, `Shutdown`, `Upgrade`, `Rollback`, `Reset` and `HoldDrain`. */
import { durationMs } from "@bufbuild/protobuf/wkt";
import { Code, ConnectError } from "@connectrpc/connect";
import { SlotError } from "$lib/bootloader/mod.ts";
import { withTimeLimit } from "$lib/clock/mod.ts";
import { IMAGES, isControlPlane } from "$lib/config/mod.ts";
import { COPY_VAR, copyDevice, messageOf } from "$lib/text/mod.ts";
import { RebootRequest_Mode } from "$proto/machine/machine_pb.ts";
import { acquireUpgradeLock, checkQuorum, reportQuorumLoss } from "../etcd/quorum.ts";
import { precondition, refusing } from "../config/refusals.ts";
import { blockDevices } from "../disk/block_devices.ts";
import { fallbackFault, ownBootloader } from "../disk/bootloader.ts";
import { systemDisk } from "../disk/system_disk.ts";
import type { ConfigStore } from "../config/store.ts";
import {
  type PowerAction,
  type PowerDeps,
  type PowerRequests,
  refuseDuringWork,
  whenDrained,
} from "../init/power.ts";
import type { Machine } from "../machine.ts";
import { nodeInstaller } from "../release/installer.ts";
import { releaseBaseline } from "../trial/release.ts";
import type { Rollback, Slots } from "../release/slots.ts";
import { RESET_LABELS, resetFault, resetSequence } from "../sequences/reset.ts";
import { INSTALL } from "../sequences/install.ts";
import { hasEtcdMember } from "../sequences/leave_cluster.ts";
import { repairSequence, stageUpgradeSequence, upgradeSequence } from "../sequences/upgrade.ts";
import { isTalos1Client, type MachineApi } from "./handlers.ts";
import {
  fetchInstaller,
  runUntilReboot,
  startUpgrade,
  UNDO_MS,
  type UpgradeDeps,
} from "../sequences/start_upgrade.ts";

/** Requests a reboot or a shutdown. The response is sent before the node stops. */
export function powerApi(
  { power }: { readonly power: PowerDeps["power"] & Partial<Pick<PowerRequests, "hurry">> },
): MachineApi<"reboot" | "shutdown"> {
  const stop = async (work: PowerAction, action: string, force: boolean) => {
    if (force && power.hurry?.(work, "API")) return { messages: [{}] };
    refuseDuringWork({ power }, action);
    const request = () => power.request(work, "API");
    const remedy = `use 'talosctl ${work} --force' to ignore PodDisruptionBudgets`;
    if (force) request();
    else await whenDrained({ power }, work, { action, remedy }, request);
    return { messages: [{}] };
  };
  return {
    reboot: ({ mode }) => stop("reboot", "reboot", mode === RebootRequest_Mode.FORCE),
    shutdown: ({ force }) => stop("shutdown", "shut down", force),
  };
}

/** The longest time for which a client that is gone can keep the node cordoned. */
const MAX_HOLD_MS = 5 * 60_000;

export interface LifecycleDeps extends UpgradeDeps {
  readonly config: Pick<ConfigStore, "rebootsUnlessConfirmed">;
  /**
   * Returns the path of the disk with this installation. Undefined if there is none, or without
   * UEFI.
   */
  readonly systemDisk: () => Promise<string | undefined>;
  /** Why the machine would not return from a release that fails. */
  readonly fallbackFault?: string | undefined;
  /** Returns why these partitions must not be erased, or undefined. */
  readonly resetFault: (labels: readonly string[]) => string | undefined;
  /** Throws if the cluster cannot lose this machine's etcd member. */
  readonly checkLeave: (signal: AbortSignal) => Promise<void>;
}

/** Upgrades, rolls back and resets the machine. The calls return when all checks have passed. */
export function lifecycleApi(
  deps: LifecycleDeps,
): MachineApi<"upgrade" | "rollback" | "reset" | "holdDrain"> {
  const { power } = deps;
  /**
   * Runs one call at a time. Reboots are refused until the call, or the sequence that it has
   * started, fails.
   */
  const exclusively = async <T>(name: string, work: () => Promise<T>): Promise<T> => {
    power.startWork(name);
    try {
      return await work();
    } catch (error) {
      power.endWork();
      throw error;
    }
  };
  const refuseWhileBusy = (what: string, sequence: string | undefined) => {
    const work = power.work ?? sequence ?? (power.requested ? "reboot or shutdown" : undefined);
    if (work === undefined) return;
    // Unavailable makes clients retry.
    throw new ConnectError(
      `Cannot ${what}: the node is busy with another operation (${work}); try again later`,
      Code.Unavailable,
    );
  };
  return {
    holdDrain({ duration }) {
      power.drainHold.renew(duration ? Math.min(durationMs(duration), MAX_HOLD_MS) : 0);
      const { refusal, refusedDrains } = power.drainHold;
      return { messages: [{ refusal, refusedDrains }] };
    },
    async upgrade({ image, preserve: isRequested, stage, force, skipWorkloadCheck }, context) {
      const { signal, timeoutMs } = context;
      // Talos 1.x always keeps /var, so its clients leave `preserve` unset.
      const preserve = isRequested ?? isTalos1Client(context);
      refuseWhileBusy("upgrade", deps.sequencer.running);
      return await exclusively("upgrade", async () => {
        refuseDuringConfigTrial(deps, "upgrade");
        const disk = force && !deps.releases.slots ? await deps.systemDisk() : undefined;
        if (disk !== undefined) {
          deps.log(
            `repair of ${disk} requested via the API: image "${image}", preserving all data`,
          );
          const installer = await fetchInstaller(deps, image, signal);
          runUntilReboot(deps, deps.sequences.repair({ disk, installer }), {});
          return { messages: [{ ack: "Upgrade accepted" }] };
        }
        const slots = slotsOf(deps, "upgrade", force ? "" : REPAIR_HINT);
        if (deps.fallbackFault) throw precondition(`Cannot upgrade: ${deps.fallbackFault}`);
        if (deps.releases.onTrial) {
          throw precondition(
            "Cannot upgrade: the running release is still on trial, and upgrading would " +
              "overwrite the last working release; reboot to roll back to that release",
          );
        }
        const fault = preserve ? undefined : deps.resetFault(["EPHEMERAL"]);
        if (fault !== undefined) throw precondition(fault);
        const effect = preserve ? "preserving" : "wiping";
        deps.log(`upgrade requested via the API: image "${image}", ${effect} EPHEMERAL`);
        const request = { slots, image, preserve, stage, force, skipWorkloadCheck };
        await startUpgrade(deps, { ...request, signal, timeoutMs });
        return { messages: [{ ack: "Upgrade accepted" }] };
      });
    },
    async rollback({ force }) {
      const { running } = deps.sequencer;
      // Allowed during a boot, which can hang on a broken release, unless a staged upgrade is
      // writing the other slot.
      refuseWhileBusy("roll back", running === INSTALL ? running : undefined);
      return await exclusively("rollback", async () => {
        const rollback = await selectOtherRelease(deps);
        deps.log(`rollback to ${rollback.version} requested via the API`);
        const reboot = () => power.request("reboot", "API (rollback)");
        if (force) {
          reboot();
          power.endWork();
        } else {
          const remedy = "use 'talosctl rollback --force' to ignore PodDisruptionBudgets";
          const undo = () => cancelRollback(deps, rollback);
          await whenDrained(deps, "reboot", { action: "roll back", remedy, undo }, reboot);
        }
        return { messages: [{}] };
      });
    },
    async reset({ graceful = false, reboot, systemPartitionsToWipe }, { signal }) {
      refuseDuringWork(deps, "reset");
      if (power.requested) {
        throw precondition("Cannot reset: the node is rebooting or shutting down");
      }
      const labels = systemPartitionsToWipe.filter(({ wipe }) => wipe).map(({ label }) => label);
      // An empty list means the whole disk, but a request with partitions must not erase all of it.
      if (labels.length === 0 && systemPartitionsToWipe.length > 0) {
        throw new ConnectError(
          "Cannot reset: `wipe` is false for every partition; to erase data from the node, first " +
            `${COPY_VAR}, then set \`wipe\` for at least one partition, or list no partitions to ` +
            "erase the whole disk",
          Code.InvalidArgument,
        );
      }
      const unknown = labels.find((label) => !RESET_LABELS.some((known) => known === label));
      if (unknown !== undefined) {
        throw new ConnectError(
          `Cannot reset: unknown partition "${unknown}"; use one of ${RESET_LABELS.join(", ")}`,
          Code.InvalidArgument,
        );
      }
      const fault = deps.resetFault(labels);
      if (fault !== undefined) throw precondition(fault);
      refuseDuringConfigTrial(deps, "reset");
      return await exclusively("reset", async () => {
        if (graceful) await refusing(() => deps.checkLeave(signal));
        else deps.log("reset is not graceful: skipping the etcd health check");
        deps.log(`reset requested via the API: wiping ${labels.join(", ") || "the whole disk"}`);
        const start = () =>
          runUntilReboot(deps, deps.sequences.reset({ graceful, reboot, labels }), {
            unlocked: true,
          });
        const remedy = `to reset the node anyway, ${COPY_VAR} and use --graceful=false`;
        if (graceful) await whenDrained(deps, "reset", { action: "reset", remedy }, start);
        else start();
        return { messages: [{}] };
      });
    },
  };
}

async function selectOtherRelease(deps: LifecycleDeps): Promise<Rollback> {
  const slots = slotsOf(deps, "roll back");
  const ended = new AbortController();
  try {
    // A call that hangs would block all reboots, including the one at the end of a trial.
    return await withTimeLimit(
      slots.rollback(ended.signal),
      deps.undoMs ?? UNDO_MS,
      "Cannot roll back: the disk did not respond within",
    );
  } catch (error) {
    // The disk may respond later. The next reboot must not start the other release then.
    ended.abort();
    throw error instanceof SlotError ? precondition(error.message) : error;
  }
}

/** Keeps a refused rollback from taking effect at some later reboot. */
async function cancelRollback(deps: LifecycleDeps, { version, cancel }: Rollback): Promise<void> {
  try {
    await withTimeLimit(cancel(), deps.undoMs ?? UNDO_MS, "the disk did not respond within");
    deps.log(`rollback to ${version} was canceled because the drain failed`);
  } catch (error) {
    const message = `the drain failed, but the next boot may still start ${version}: ` +
      messageOf(error);
    deps.log(message);
    throw new Error(message);
  }
}

/** Refuses work that the reboot at the end of a configuration's trial could interrupt. */
function refuseDuringConfigTrial({ config }: LifecycleDeps, what: string): void {
  if (!config.rebootsUnlessConfirmed) return;
  throw precondition(
    `Cannot ${what}: a configuration change is awaiting confirmation, and rolling it back ` +
      "would reboot the node; confirm the change with 'talosctl apply-config --confirm', " +
      "or wait for the rollback",
  );
}

const REPAIR_HINT =
  "; if the disk does not boot, run 'talosctl upgrade --force' to rewrite its boot partition " +
  "without losing any data";

function slotsOf({ releases }: LifecycleDeps, what: string, hint = ""): Slots {
  if (releases.slots) return releases.slots;
  throw precondition(
    `Cannot ${what}: this machine did not boot from an installed release; put its disk first in ` +
      `the firmware's boot order and reboot${hint}`,
  );
}

export function lifecycleDeps(machine: Machine): LifecycleDeps {
  const { config } = machine;
  return {
    ...machine,
    power: machine.host.power,
    version: machine.host.version,
    installer: nodeInstaller(machine),
    systemDisk: async () =>
      ownBootloader() ? systemDisk(await blockDevices(machine.log))?.path : undefined,
    fallbackFault: fallbackFault(),
    installImage: () => config.running.value?.config.machine.install?.image ?? IMAGES.installer,
    healthyParts: (signal) => releaseBaseline(machine, signal),
    acquireUpgradeLock: (options) => upgradeLockOf(machine, options),
    resetFault: (labels) => resetFault(labels, config.running.value?.config),
    checkLeave: (signal) => checkLeave(machine, signal),
    sequences: {
      upgrade: (order) => upgradeSequence(machine, order),
      repair: (order) => repairSequence(machine, order),
      stageUpgrade: (order) => stageUpgradeSequence(machine, order),
      reset: (order) => resetSequence(machine, order),
    },
  };
}

/** @throws {Error} if the cluster cannot lose this machine's etcd member, or does not respond */
async function checkLeave(machine: Machine, signal: AbortSignal): Promise<void> {
  const { config, sequencer, services } = machine;
  const running = config.running.value?.config;
  // The etcd service is loaded once the disks are mounted. Until then, the member's data appears to
  // be missing.
  const isStarting = sequencer.running !== undefined && services.find("etcd") === undefined;
  if (running && isControlPlane(running) && isStarting) {
    throw new Error(
      "Cannot reset: the node is still starting and does not yet know whether it is an etcd " +
        `member; try again later, or ${copyDevice("/dev/disk/by-partlabel/EPHEMERAL")} and use ` +
        "--graceful=false to reset the node without leaving etcd",
    );
  }
  if (!await hasEtcdMember(machine)) return;
  const { access } = machine.etcd;
  using client = await access.any(signal);
  const at = (endpoints: readonly string[]) => access.at(endpoints);
  try {
    // Unlike in an upgrade, one of two members may leave.
    const members = await checkQuorum(client, { at, preserve: true, what: "a reset" }, signal);
    if (members === 1) {
      throw new Error(
        "Cannot reset: this node is the only etcd member, so erasing it destroys the cluster " +
          'unless you have a snapshot from "talosctl etcd snapshot FILE"',
      );
    }
  } catch (cause) {
    throw new Error(
      `${messageOf(cause)}; to reset the node anyway, ${COPY_VAR} and use --graceful=false`,
      { cause },
    );
  }
}

async function upgradeLockOf(
  machine: Machine,
  { preserve, ...options }: Parameters<LifecycleDeps["acquireUpgradeLock"]>[0],
) {
  if (!await hasEtcdMember(machine)) return undefined;
  const { access } = machine.etcd;
  // This client holds the lock, usually until the machine reboots.
  const client = await access.any(options.signal);
  const at = (endpoints: readonly string[]) => access.at(endpoints);
  try {
    const lock = await acquireUpgradeLock(client, async (signal) => {
      reportQuorumLoss(await checkQuorum(client, { at, preserve }, signal), machine);
    }, options);
    lock.ended.then(() => client[Symbol.dispose]());
    return lock;
  } catch (error) {
    client[Symbol.dispose]();
    throw error;
  }
}
