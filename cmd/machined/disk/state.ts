/** The STATE volume: mounting it and encrypting it. */
import { isDeepStrictEqual } from "node:util";
import { MS } from "$ffi/mount.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import { type BlockDevice, chooseVolume } from "$lib/disk/mod.ts";
import { COPY_VAR, copyDevice, messageOf } from "$lib/text/mod.ts";
import { STATE_DIRECTORY } from "../config/state_volume.ts";
import { type ConfigStore, invalidValue, type SavedConfig } from "../config/store.ts";
import type { KernelModules } from "../init/modules.ts";
import type { Mounter } from "../init/rootfs.ts";
import { handleFailure, type Task } from "../init/sequencer.ts";
import { blockDevices } from "./block_devices.ts";
import {
  changeKeys,
  closeEncrypted,
  type Encryption,
  type EncryptionDeps,
  firstOf,
  hostEncryption,
  openEncrypted,
} from "./encryption.ts";
import type { Disks } from "./disks.ts";
import { checkNewKeys } from "./keys.ts";
import { metaOf, type MetaStore } from "./meta.ts";
import { systemDisk } from "./system_disk.ts";
import { FORMAT_INTERRUPTED, refuseUnusable, repairHint, type VolumeDeps } from "./partitions.ts";
import { unmountAll, type UnmountDeps } from "./unmount.ts";

/** Label of the volume. */
export const STATE = "STATE";

export interface StateDeps extends VolumeDeps {
  readonly mounter: Mounter;
  readonly modules: Pick<KernelModules, "load">;
  readonly savedConfig: Pick<SavedConfig, "open">;
  /**
   * Opens an encrypted volume and returns its dm-crypt device.
   *
   * @throws {Error} if no key opens it
   */
  readonly openState: (device: BlockDevice, signal: AbortSignal) => Promise<BlockDevice>;
}

/** Kernel modules for encryption. */
const CRYPTO_MODULES = ["dm_crypt", "aesni_intel", "xts", "ecb"] as const;

/**
 * Mounts the STATE volume, if there is one. Formats it if it is empty or if formatting was
 * interrupted. The boot fails if the volume is damaged: in maintenance mode, any client could
 * configure the machine.
 */
export function mountStatePartition(deps: StateDeps): Task {
  return {
    name: "mountStatePartition",
    async run(signal) {
      const { log, modules } = deps;
      const devices = await deps.blockDevices();
      const volume = chooseVolume(STATE, devices);
      if (!volume) {
        refuseUnusable(STATE, devices);
        log(
          "STATE: no volume found, keeping the configuration in memory; it will be lost on reboot",
        );
        return;
      }
      const path = `/dev/${volume.device.name}`;
      await modules.load(["xfs"], signal);
      if (volume.format) {
        const why = volume.device.blank ? "is blank" : FORMAT_INTERRUPTED;
        log(`${path} ${why}: creating the STATE volume`);
        await deps.format(volume.device, STATE, signal);
      }
      const encrypted = !volume.format && volume.device.luksLabel !== undefined;
      if (encrypted) await modules.load(CRYPTO_MODULES, signal);
      const device = encrypted ? await deps.openState(volume.device, signal) : volume.device;
      await mountState(deps, `/dev/${device.name}`);
    },
  };
}

/** Mounts the filesystem of the volume, so that the configuration can be read and saved there. */
export async function mountState(
  { mounter, savedConfig, log }: Pick<StateDeps, "mounter" | "savedConfig" | "log">,
  path: string,
): Promise<void> {
  await mount(mounter, path);
  await savedConfig.open(path);
  log(`${STATE_DIRECTORY} is on ${path}`);
}

/** Unmounts the volume. The configuration cannot be saved afterwards. */
export function unmountStatePartition(
  deps: UnmountDeps & { readonly savedConfig: Pick<SavedConfig, "close"> },
): Task {
  return {
    name: "unmountStatePartition",
    async run() {
      deps.savedConfig.close();
      await unmountAll(deps, (target) => target === STATE_DIRECTORY);
      closeEncrypted(STATE, deps.log);
    },
  };
}

async function mount(mounter: Mounter, path: string): Promise<void> {
  try {
    const flags = MS.NOSUID | MS.NODEV | MS.NOEXEC;
    await mounter.mount({ type: "xfs", source: path, target: STATE_DIRECTORY, flags });
  } catch (cause) {
    const reason = messageOf(cause);
    throw new Error(
      `Cannot mount the STATE volume ${path}: ${reason}; ${repairHint(STATE, path)}`,
      { cause },
    );
  }
}

/** The default encryption, which works without a key in META. */
const NODE_ID: Encryption = { provider: "luks2", keys: [{ slot: 0, nodeID: {} }] };

/** The change to the encryption of STATE before the configuration is saved there. */
export type StatePlan =
  | { readonly kind: "nothing" }
  /** Format the empty volume again with encryption. */
  | { readonly kind: "encrypt" }
  | { readonly kind: "changeKeys" }
  /** Remove the keys of an erased volume from META. */
  | { readonly kind: "forget" }
  /** Do not change the volume, although the configuration differs. */
  | { readonly kind: "leave"; readonly why: string };

export interface StateFacts {
  /** `machine.systemDiskEncryption.state` */
  readonly wanted: Encryption | undefined;
  readonly encrypted: boolean;
  /** The encryption settings in META, one of which opens the volume. */
  readonly stored: readonly Encryption[];
  readonly hasConfig: boolean;
}

/** Returns the change that makes STATE match the configuration. */
export function planState({ wanted, encrypted, stored, hasConfig }: StateFacts): StatePlan {
  const field = "machine.systemDiskEncryption.state";
  if (!wanted) {
    if (encrypted) return { kind: "leave", why: `STATE is encrypted, but ${field} has no key` };
    return { kind: stored.length > 0 ? "forget" : "nothing" };
  }
  if (encrypted) return { kind: isDeepStrictEqual(stored, [wanted]) ? "nothing" : "changeKeys" };
  if (!hasConfig) return { kind: "encrypt" };
  return {
    kind: "leave",
    why: `STATE is not encrypted, but ${field} requires encryption; to encrypt the node, ` +
      `${COPY_VAR} and then reset the node`,
  };
}

export function stateDeps(disks: Disks): StateDeps {
  return {
    ...disks,
    openState: (device, signal) => openState(disks, device, signal),
  };
}

/**
 * Opens an encrypted STATE volume and returns its dm-crypt device.
 *
 * @throws {Error} with the error of each attempt
 */
async function openState(
  disks: Disks,
  device: BlockDevice,
  signal: AbortSignal,
): Promise<BlockDevice> {
  const deps = hostEncryption(disks);
  const known = await storedEncryption(metaFor(disks, await blockDevices(disks.log)));
  try {
    return await firstOf(known.length > 0 ? known : [NODE_ID], (encryption) => {
      const volume = { label: STATE, format: false, encryption, keepKeys: true };
      return openEncrypted(device, volume, deps, signal);
    });
  } catch (cause) {
    const tried = known.length > 0 ? "the keys in META" : "the nodeID key (META holds no key)";
    throw new Error(
      `Cannot open the STATE volume with ${tried}: ${messageOf(cause)}. No data was changed. ` +
        "Restore this machine's original UUID, TPM and META partition, or " +
        `${copyDevice(`/dev/${device.name}`)} and reformat the device with ` +
        `"mkfs.xfs -f -L ${STATE} /dev/${device.name}", which erases the saved configuration`,
      { cause },
    );
  }
}

/** Encrypts STATE as configured, before the configuration is saved there. */
export function encryptState(disks: Disks): Task {
  return {
    name: "encryptState",
    async run(signal) {
      const running = disks.config.running.value;
      if (!running) return;
      const problem = invalidValue(running, "machine.systemDiskEncryption.state");
      if (problem !== undefined && !running.config.machine.systemDiskEncryption?.state) {
        throw new Error(`Cannot encrypt STATE: ${problem}`);
      }
      await prepareState(disks, running.config, signal);
    },
  };
}

/**
 * Wraps `encryptState`: reports an error as an invalid setting and continues the boot, because a
 * reboot would fail in the same way. The configuration contains secrets, so it is not saved on an
 * unencrypted volume.
 */
export function reportStateFault(
  task: Task,
  { config, savedConfig }: {
    readonly config: Pick<ConfigStore, "refuseDisk">;
    readonly savedConfig: Pick<SavedConfig, "read" | "fail" | "fault">;
  },
): Task {
  return handleFailure(task, async (error) => {
    const reason = messageOf(error);
    const isSaved = await savedConfig.read().catch(() => undefined) !== undefined;
    if (!isSaved) savedConfig.fail(savedConfig.fault ?? reason);
    const problem = isSaved ? reason : `${reason}; the configuration was not saved`;
    config.refuseDisk(["machine", "systemDiskEncryption", "state"], problem);
  });
}

/**
 * Encrypts STATE as configured. If a key cannot be used, the volume stays as it is.
 *
 * @throws {Error} if STATE cannot be encrypted, or its keys cannot be changed
 */
export async function prepareState(
  disks: Disks,
  { machine: { systemDiskEncryption } }: MachineConfig,
  signal: AbortSignal,
  encryption: EncryptionDeps = hostEncryption(disks),
): Promise<void> {
  const { savedConfig, log } = disks;
  if (!savedConfig.available) return;
  const devices = await disks.blockDevices();
  const device = chooseVolume(STATE, devices)?.device;
  if (!device) return;
  const meta = metaFor(disks, devices);
  const wanted = systemDiskEncryption?.state;
  const stored = await storedEncryption(meta);
  const encrypted = device.luksLabel !== undefined;
  const hasConfig = await savedConfig.read() !== undefined;
  const plan = planState({ wanted, encrypted, stored, hasConfig });
  if (plan.kind === "leave") return log(plan.why);
  if (plan.kind === "nothing") return;
  // Without configured keys, the only possible plan is to remove the keys from META.
  if (!wanted) return await meta?.write("stateEncryption", undefined);
  if (!meta && !wanted.keys.some(({ nodeID }) => nodeID)) {
    throw new Error(
      "Cannot encrypt STATE: this machine has no META partition to store the passphrase; use a " +
        "nodeID key in machine.systemDiskEncryption.state",
    );
  }
  const known = stored.length > 0 ? stored : [NODE_ID];
  const before = encrypted ? known.flatMap(({ keys }) => keys) : [];
  await checkNewKeys(wanted.keys, before, encryption).catch((cause) => {
    throw new Error(`Cannot encrypt STATE as configured: ${messageOf(cause)}`, { cause });
  });
  if (plan.kind === "encrypt") {
    await meta?.write("stateEncryption", [wanted]);
    await makeEncrypted(disks, { device, wanted, encryption }, signal);
    return;
  }
  // During the change META contains the old and the new keys, so a power failure cannot lock the
  // volume.
  const current = known.filter((settings) => !isDeepStrictEqual(settings, wanted));
  const both = [...current, wanted];
  await meta?.write("stateEncryption", both);
  await changeKeys(device, { label: STATE, current: both, next: wanted }, encryption);
  await meta?.write("stateEncryption", [wanted]);
  log(`the encryption keys for STATE on /dev/${device.name} now match the configuration`);
}

/** Removes the keys of an erased volume from META. */
export function forgetStateKeys(disks: Disks): Task {
  return {
    name: "forgetStateKeys",
    async run() {
      const meta = metaFor(disks, await blockDevices(disks.log));
      if ((await storedEncryption(meta)).length > 0) {
        await meta?.write("stateEncryption", undefined);
      }
    },
  };
}

async function makeEncrypted(
  disks: Disks,
  { device, wanted, encryption }: {
    readonly device: BlockDevice;
    readonly wanted: Encryption;
    readonly encryption: EncryptionDeps;
  },
  signal: AbortSignal,
): Promise<void> {
  const { savedConfig, modules } = disks;
  await modules.load(CRYPTO_MODULES, signal);
  savedConfig.close();
  try {
    await unmountAll(disks, (target) => target === STATE_DIRECTORY);
    const volume = { label: STATE, format: true, encryption: wanted };
    const opened = await openEncrypted(device, volume, encryption, signal);
    await mountState(disks, `/dev/${opened.name}`);
  } catch (cause) {
    const fault = `Cannot encrypt STATE: ${messageOf(cause)}; restart the machine to try again`;
    savedConfig.fail(fault);
    throw new Error(fault, { cause });
  }
}

function metaFor(
  { releases, log }: Disks,
  devices: readonly BlockDevice[],
): Pick<MetaStore, "read" | "write"> | undefined {
  // Use the same store everywhere, because each write rewrites all values.
  if (releases.slots) return releases.slots.deps.meta;
  const disk = systemDisk(devices);
  return disk && metaOf(disk, log);
}

async function storedEncryption(meta: Pick<MetaStore, "read"> | undefined): Promise<Encryption[]> {
  const value = await meta?.read("stateEncryption");
  return Array.isArray(value) ? value.filter(isEncryption) : [];
}

function isEncryption(value: unknown): value is Encryption {
  return Array.isArray((value as Partial<Encryption> | null)?.keys);
}
