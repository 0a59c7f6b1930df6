/** Encrypted volumes: a partition with LUKS2, a dm-crypt device for it, and XFS on that device. */
import { CRYPT_OPTIONS, type Encryption } from "$lib/config/mod.ts";
import { type BlockDevice, type BlockFile, markWiping, openBlockFile } from "$lib/disk/mod.ts";
import {
  cryptParameters,
  dataBytes,
  formatLuks,
  type Key,
  markFormatted,
  needsFilesystem,
  openLuks,
  type OpenVolume,
  readHeader,
  syncKeys,
} from "$lib/luks/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { DmDevice } from "$ffi/device_mapper.ts";
import { isSyscallError } from "$ffi/libc.ts";
import type { StateVolume } from "../config/state_volume.ts";
import { existingKeys, hostKeys, keysOf, type KeySources } from "./keys.ts";
import { FORMAT_INTERRUPTED, type VolumeDeps } from "./partitions.ts";

export type { Encryption };

export interface EncryptionDeps extends Pick<VolumeDeps, "format" | "log">, KeySources {
  readonly openDevice: (device: BlockDevice) => Promise<BlockFile & AsyncDisposable>;
  /** Creates the dm-crypt device of a volume. Returns its name in /dev. */
  readonly map: (name: string, table: { sectors: bigint; parameters: string }) => string;
  /** Removes the dm-crypt device of the volume with this label. */
  readonly unmap?: (label: string) => void;
  /**
   * Iterations to derive a new key from its passphrase. Only tests set it. Default: that of
   * `lib/luks`.
   */
  readonly iterations?: number;
}

const SECTOR_BYTES = 512;

/** Returns the dependencies for the volumes of this machine. */
export function hostEncryption(
  { format, log, savedConfig }: Pick<VolumeDeps, "format" | "log"> & {
    readonly savedConfig: StateVolume;
  },
): EncryptionDeps {
  return {
    format,
    log,
    ...hostKeys(savedConfig),
    openDevice: ({ name, sizeBytes }) =>
      openBlockFile(`/dev/${name}`, { writable: true, sizeBytes }),
    map,
    unmap: (label) => closeEncrypted(label, log),
  };
}

/**
 * Opens the encrypted volume `label` and returns its dm-crypt device, which has a filesystem. With
 * `format` it creates the volume first. Changes the keys to those of the configuration, unless
 * `keepKeys` is set.
 *
 * @throws {Error} with the field and the device, but without keys
 */
export async function openEncrypted(
  device: BlockDevice,
  {
    label,
    format,
    encryption,
    keepKeys = false,
    field = `machine.systemDiskEncryption.${label.toLowerCase()}`,
  }: {
    readonly label: string;
    readonly format: boolean;
    readonly encryption: Encryption;
    readonly keepKeys?: boolean;
    /** The place of `encryption` in the configuration. */
    readonly field?: string;
  },
  deps: EncryptionDeps,
  signal: AbortSignal,
): Promise<BlockDevice> {
  const path = `/dev/${device.name}`;
  try {
    await using partition = await deps.openDevice(device);
    const volume = format
      ? await create(partition, label, encryption, deps)
      : await unlockAndSync(partition, { label, encryption, keepKeys }, deps);
    const flags = CRYPT_OPTIONS.filter((option) => encryption.options?.includes(option));
    return await mapVolume(device, { label, volume, flags }, partition, deps, signal);
  } catch (cause) {
    throw new Error(`Cannot open ${path} with ${field}: ${messageOf(cause)}`, { cause });
  }
}

async function create(
  partition: BlockFile,
  label: string,
  encryption: Encryption,
  deps: EncryptionDeps,
): Promise<OpenVolume> {
  const keys = await keysOf(encryption, label, deps);
  await markWiping(partition);
  return await formatLuks(partition, label, keys, deps.iterations);
}

/** Opens a volume, and also returns the keys that it has tried. */
async function unlock(
  partition: BlockFile,
  label: string,
  encryption: Encryption,
  deps: Pick<EncryptionDeps, keyof KeySources | "log">,
) {
  const header = await readHeader(partition);
  const { keys, fault } = await existingKeys(encryption, { label, header }, deps);
  const volume = await openLuks(partition, keys).catch((cause) => {
    throw fault === undefined ? cause : new Error(`${messageOf(cause)}: ${fault}`, { cause });
  });
  if (fault !== undefined) {
    deps.log(`${partition.name} was unlocked with a fallback key because ${fault}`);
  }
  const opens = (key: Key) => openLuks(partition, [key]).then(() => true, () => false);
  return { volume, existing: { keys, opens } };
}

async function unlockAndSync(
  partition: BlockFile,
  { label, encryption, keepKeys }: { label: string; encryption: Encryption; keepKeys: boolean },
  deps: EncryptionDeps,
): Promise<OpenVolume> {
  const { volume, existing } = await unlock(partition, label, encryption, deps).catch((error) => {
    // The volume can be older than lockToState in its configuration.
    if (!encryption.keys.some(({ lockToState }) => lockToState)) throw error;
    const keys = encryption.keys.map((key) => ({ ...key, lockToState: false }));
    return unlock(partition, label, { ...encryption, keys }, deps)
      .catch(() => Promise.reject(error));
  });
  if (keepKeys) return volume;
  // A broken TPM must not lock a volume that another key has opened.
  const wanted = await keysOf(encryption, label, deps, existing)
    .catch((error) =>
      deps.log(`the encryption keys of ${partition.name} were not updated: ${messageOf(error)}`)
    );
  if (!wanted) return volume;
  return { ...volume, header: await syncKeys(partition, volume, wanted, deps.iterations) };
}

/**
 * Changes the keys of an encrypted volume to `next`. The volume can be open or closed.
 *
 * @throws {Error} if none of the `current` keys opens it
 */
export async function changeKeys(
  device: BlockDevice,
  { label, current, next }: {
    readonly label: string;
    readonly current: readonly Encryption[];
    readonly next: Encryption;
  },
  deps: Omit<EncryptionDeps, "format">,
): Promise<void> {
  await using partition = await deps.openDevice(device);
  try {
    const { volume, existing } = await firstOf(
      current,
      (one) => unlock(partition, label, one, deps),
    );
    await syncKeys(partition, volume, await keysOf(next, label, deps, existing), deps.iterations);
  } catch (cause) {
    throw new Error(
      `Cannot change the encryption keys of /dev/${device.name}: ${messageOf(cause)}`,
      { cause },
    );
  }
}

/** Returns the first successful result for several sets of keys. @throws {Error} with all errors */
export async function firstOf<T>(
  encryptions: readonly Encryption[],
  open: (encryption: Encryption) => Promise<T>,
): Promise<T> {
  const faults: string[] = [];
  for (const encryption of encryptions) {
    try {
      return await open(encryption);
    } catch (error) {
      faults.push(messageOf(error));
    }
  }
  throw new Error(faults.join("; "));
}

/** Removes the dm-crypt device of a volume, if it exists. Returns whether it is gone. */
export function closeEncrypted(label: string, log: (line: string) => void): boolean {
  try {
    DmDevice.named(nameOf(label)).remove();
    return true;
  } catch (error) {
    const absent = isSyscallError(error, "ENXIO") || isSyscallError(error, "ENOENT");
    if (!absent) log(`Cannot close ${nameOf(label)}: ${messageOf(error)}`);
    return absent;
  }
}

/** Returns the path under which Talos shows the dm-crypt device of a volume. */
export function mapperPath(label: string): string {
  return `/dev/mapper/${nameOf(label)}`;
}

async function mapVolume(
  device: BlockDevice,
  { label, volume, flags }: { label: string; volume: OpenVolume; flags: readonly string[] },
  partition: BlockFile,
  deps: EncryptionDeps,
  signal: AbortSignal,
): Promise<BlockDevice> {
  const bytes = dataBytes(volume.header, device.sizeBytes);
  const sizeBytes = bytes - bytes % SECTOR_BYTES;
  const parameters = cryptParameters(partition.name, volume, flags);
  const name = deps.map(nameOf(label), { sectors: BigInt(sizeBytes / SECTOR_BYTES), parameters });
  const opened = { name, readOnly: false, sizeBytes, blank: false, xfsLabel: label };
  deps.log(`${partition.name} is encrypted (LUKS2); opened as /dev/${name}`);
  if (needsFilesystem(volume.header)) {
    if (!device.blank) deps.log(`${partition.name} ${FORMAT_INTERRUPTED}: creating its filesystem`);
    // Random data of a new volume can look like another filesystem, so format it in any case.
    try {
      await deps.format({ ...opened, unfinished: { work: "format", label } }, label, signal);
      await markFormatted(partition, volume.header);
    } catch (error) {
      // Otherwise the next attempt could not create the device.
      deps.unmap?.(label);
      throw error;
    }
  }
  return opened;
}

function nameOf(label: string): string {
  return `luks2-${label}`;
}

function map(
  name: string,
  { sectors, parameters }: { sectors: bigint; parameters: string },
): string {
  const device = DmDevice.create(name);
  try {
    device.load([{ start: 0n, length: sectors, type: "crypt", params: parameters }]);
    device.resume();
    return device.path().replace(/^\/dev\//, "");
  } catch (error) {
    device.remove();
    throw error;
  }
}
