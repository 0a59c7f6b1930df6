/** The sequence that installs the first release on a disk. */
import { type Clock, retry, systemClock } from "$lib/clock/mod.ts";
import { effectiveInstaller, hasDiskSelector, IMAGES, isUnder } from "$lib/config/mod.ts";
import { installerOfRelease } from "$lib/config/image_names.ts";
import { extensionChanges, type ExtensionSelection, namedExtensions } from "$lib/image/mod.ts";
import { problemIn } from "$lib/problems/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import { saveConfig } from "../config/load.ts";
import { invalidValue, type SavedConfig } from "../config/store.ts";
import { blockFacts } from "../disk/block_devices.ts";
import { resolveInstallDisk } from "../disk/disk_specs.ts";
import { nodeDisks } from "../disk/disks.ts";
import { hostKeys, keyFault } from "../disk/keys.ts";
import { encryptState, mountStatePartition, reportStateFault, stateDeps } from "../disk/state.ts";
import { recordSystemDisk, refuseInstalled } from "../disk/system_disk.ts";
import { nodeExtensions } from "../init/extensions.ts";
import type { PowerRequests } from "../init/power.ts";
import { handleFailure, type Phase, type Sequence, type Task } from "../init/sequencer.ts";
import { writeUserCertificates } from "../settings/user_files.ts";
import type { Machine } from "../machine.ts";
import { metadataPhases } from "../platform/metadata.ts";
import {
  hostInstallFaults,
  installArguments,
  installationFault,
  refuseUnsignedArguments,
} from "../release/installer.ts";
import type { Slots, StagedUpgrade } from "../release/slots.ts";
import { resetSystemDiskSpec } from "./reset.ts";
import { requestPower } from "./shutdown.ts";
import { type UpgradeDeps, upgradeDeps, upgradeStaged } from "./upgrade.ts";

/** Name of the sequences that write a release to the disk during a boot. */
export const INSTALL = "install";

const DISK_SELECTOR = ["machine", "install", "diskSelector"];

/**
 * Returns the sequence that installs the machine, runs a staged upgrade, or adds the extensions of
 * a first configuration. Undefined if there is nothing to install: the machine already has a STATE
 * volume, or the configuration contains no disk. Also undefined if the machine cannot be installed
 * as configured, for example because the settings for the encryption are invalid.
 */
export async function installSequence(machine: Machine): Promise<Sequence | undefined> {
  const { host, config, log, releases } = machine;
  // An upgrade that cannot be removed from META would run at each boot, so boot the current
  // release.
  const staged = await releases.slots?.takeStaged().catch((error: unknown) => {
    log(`Cannot start the staged upgrade: ${messageOf(error)}`);
  });
  if (staged) return stagedSequence(machine, staged);
  const running = config.running.value;
  const wanted = running?.config.machine.install;
  if (!running || !wanted) return undefined;
  if (config.saved.available) return await extensionSequence(machine, wanted);
  if (!wanted.disk && !hasDiskSelector(wanted)) return undefined;
  const skip = (fault: string) => void log(`${fault}; the machine will keep running from memory`);
  const problem = invalidValue(running, "machine.systemDiskEncryption") ??
    await keyFault(running.config.machine, undefined, hostKeys(config.saved));
  if (problem) return skip(`Cannot install without the configured encryption: ${problem}`);
  // Without a part of the selector, another disk could be erased.
  const invalid = running.invalid?.find(({ path }) => isUnder(path, DISK_SELECTOR));
  if (invalid) return skip(`Cannot install: ${invalid.message}`);
  const selected = await resolveInstallDisk(wanted, () => blockFacts(log));
  if (selected.fault) return skip(selected.fault);
  const disk = selected.install?.disk ?? "";
  const fault = await installationFault({ ...wanted, disk }, hostInstallFaults);
  const disks = nodeDisks(machine);
  if (fault !== undefined) {
    // A configuration from a URL or from user data has no client that could see the refusal.
    const devices = host.platform.has.disks ? await disks.blockDevices() : [];
    const holdsTalos = devices.some(({ name, talos }) => talos && `/dev/${name}` === disk);
    if (holdsTalos) config.refuseDisk(["machine", "install", "disk"], fault);
    return skip(fault);
  }
  refuseInstalled(await disks.blockDevices());
  return {
    name: INSTALL,
    phases: [
      { name: "certificates", tasks: [writeUserCertificates(disks)] },
      { name: "containerd", tasks: [startContainerd(machine)] },
      { name: "install", tasks: [install(upgradeDeps(machine), disk)] },
      { name: "recordSystemDisk", tasks: [recordSystemDisk(disks, disk)] },
      {
        name: "mountState",
        tasks: [mountStatePartition(stateDeps(disks))],
      },
      { name: "encryptState", tasks: [encryptState(disks)] },
      { name: "saveConfig", tasks: [saveConfig(disks)] },
      ...metadataPhases(machine.metadata, "finish"),
      // The reboot sequence stops the services and unmounts STATE.
      { name: "reboot", tasks: [requestPower("reboot", host, "installation")] },
    ],
  };
}

/**
 * Returns the upgrade that adds the extensions of the first configuration, on a machine that no
 * installer has prepared for it: one from a disk image, or after a reset. The configuration is
 * saved first. So if the upgrade fails, the next boot continues without the extensions.
 */
async function extensionSequence(
  machine: Machine,
  wanted: ExtensionSelection & { readonly image?: string },
): Promise<Sequence | undefined> {
  const { host, config, releases, log } = machine;
  const named = namedExtensions(wanted);
  if (named.length === 0 || !releases.slots || releases.onTrial) return undefined;
  const { add } = extensionChanges(named, nodeExtensions(host.extensions, true));
  if (add.length === 0 || !await isFirstAttempt(config.saved, releases.slots)) return undefined;
  const image = installerOfRelease(effectiveInstaller(wanted.image), host.version);
  log(`upgrading to ${image} to add the extensions ${add.join(", ")}`);
  const disks = nodeDisks(machine);
  return stagedSequence(machine, { image, preserve: true, healthyParts: { services: [] } }, [
    { name: "encryptState", tasks: [reportStateFault(encryptState(disks), disks)] },
    { name: "saveConfig", tasks: [saveConfig(disks)] },
    ...metadataPhases(machine.metadata, "finish"),
  ]);
}

/** Returns whether the running configuration is the first, and no upgrade has failed with it. */
async function isFirstAttempt(saved: SavedConfig, slots: Slots): Promise<boolean> {
  // Maintenance mode has saved the configuration that it received.
  if (saved.written) return true;
  if (await saved.read() !== undefined) return false;
  // A configuration that cannot be saved is the first one at each boot.
  return await slots.record().then((record) => record?.state !== "failed", () => false);
}

/**
 * Returns the sequence of a staged upgrade. /var is not mounted yet, so there is nothing to stop.
 */
function stagedSequence(
  machine: Machine,
  staged: StagedUpgrade,
  firstPhases: readonly Phase[] = [],
): Sequence {
  return {
    name: INSTALL,
    phases: withoutInterruption("staged upgrade", machine.host.power, [
      ...firstPhases,
      { name: "certificates", tasks: [writeUserCertificates(nodeDisks(machine))] },
      { name: "containerd", tasks: [startContainerd(machine)] },
      { name: "install", tasks: [upgradeStaged(upgradeDeps(machine), staged)] },
      ...(staged.preserve
        ? []
        : [{ name: "resetSpec", tasks: [resetSystemDiskSpec(machine, ["EPHEMERAL"])] }]),
      { name: "reboot", tasks: [requestPower("reboot", machine.host, "staged upgrade")] },
    ]),
  };
}

/**
 * Makes the API refuse reboots, resets and configuration changes that need a reboot, until a task
 * fails. An interrupted staged upgrade would not be retried.
 */
function withoutInterruption(
  name: string,
  power: Pick<PowerRequests, "startWork" | "endWork">,
  phases: readonly Phase[],
): Phase[] {
  power.startWork(name);
  const guard = (task: Task) =>
    task.handsOver ? task : handleFailure(task, (error) => {
      power.endWork();
      throw error;
    });
  return phases.map((phase) => ({ ...phase, tasks: phase.tasks.map(guard) }));
}

/** How long to wait for the system containerd. */
const CONTAINERD_MS = 5 * 60_000;

/** Starts the system containerd once it knows the registries, and waits until it is healthy. */
export function startContainerd(
  { services, settings }: Pick<Machine, "services" | "settings">,
): Task {
  return {
    name: "startContainerd",
    async run(signal) {
      await settings.untilApplied(signal, ["environment", "registries"]);
      services.start("containerd");
      await services.waitUp(["containerd"], { timeoutMs: CONTAINERD_MS, signal });
    },
  };
}

/**
 * How long to retry an unreachable registry. DHCP and bonds may take a minute, and a reboot would
 * only restart that wait.
 */
const OFFLINE_MS = 3 * 60_000;
const OFFLINE_RETRY_MS = 5_000;
/** Errors of containerd and of its resolver before there is a network. */
const OFFLINE = /dial (tcp|udp)|i\/o timeout|unreachable|no such host|deadline exceeded/i;

/** Whether the network or containerd is down. A crashed containerd restarts by itself. */
function isOffline(error: unknown): boolean {
  return OFFLINE.test(messageOf(error)) || problemIn(error)?.code === "image.noRuntime";
}

/** Repeats `attempt` while it fails because the network or containerd is not up yet. */
export async function retryUntilOnline<T>(
  attempt: () => Promise<T>,
  { clock, log }: { readonly clock: Clock; readonly log: (line: string) => void },
  signal: AbortSignal,
): Promise<T> {
  const logFault = logChanges(log);
  const prefix = `cannot pull the installer yet, retrying for up to ${OFFLINE_MS / 60_000} minutes`;
  return await retry(attempt, {
    isRetriable: isOffline,
    onRetry: (error) => logFault(`${prefix}: ${messageOf(error)}`),
    pauseMs: OFFLINE_RETRY_MS,
    limitMs: OFFLINE_MS,
    signal,
    clock,
  });
}

/**
 * Installs the release in `machine.install.image`.
 *
 * @param disk the device of `machine.install.disk`, which can be a link
 */
export function install(
  { config, cmdline, installer, log }: Pick<
    UpgradeDeps,
    "config" | "cmdline" | "installer" | "log"
  >,
  disk: string,
): Task {
  return {
    name: "install",
    async run(signal) {
      const wanted = config.running.value?.config.machine.install;
      if (!wanted) {
        throw new Error("Cannot install: machine.install is missing from the configuration");
      }
      await refuseUnsignedArguments(wanted);
      const image = wanted.image ?? IMAGES.installer;
      const verified = await retryUntilOnline(
        () => installer.fetch(image, signal),
        { clock: systemClock, log },
        signal,
      );
      try {
        await installer.run(verified, installArguments(cmdline, { ...wanted, disk }), signal);
      } finally {
        await installer.forget();
      }
    },
  };
}
