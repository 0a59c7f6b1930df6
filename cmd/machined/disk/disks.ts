/** Creates the dependencies of all tasks for disks. */
import { growXfs } from "$ffi/mount.ts";
import type { BlockDevice } from "$lib/disk/mod.ts";
import { type ConfigStore, invalidValue, type SavedConfig } from "../config/store.ts";
import type { Host } from "../init/host.ts";
import type { KernelModules } from "../init/modules.ts";
import { blockDevices } from "./block_devices.ts";
import { selectableDisks } from "./disk_specs.ts";
import { hostEncryption, openEncrypted } from "./encryption.ts";
import type { VarDeps } from "./ephemeral.ts";
import type { EphemeralPlaceDeps } from "./ephemeral_place.ts";
import type { MetaStore } from "./meta.ts";
import { type DiskGrower, formatXfs } from "./partitions.ts";
import { userDiskNames } from "./user_disks.ts";
import { disksWithLinks, sizeLimit } from "./volume_disks.ts";

/**
 * Returns the devices without the user disks and their partitions. The system disk always stays,
 * because the kernel can give it the name that a user disk had at the last boot.
 */
export function withoutUserDisks(
  devices: readonly BlockDevice[],
  userDisks: ReadonlySet<string>,
): BlockDevice[] {
  const system = devices.find(({ isSystemDisk }) => isSystemDisk)?.name;
  return devices.filter(({ name, disk = name }) => disk === system || !userDisks.has(disk));
}

/** The parts of a machine that its disks need. */
interface DiskParts {
  readonly config: ConfigStore;
  /** Has the store of META if the machine was started from its disk. */
  readonly releases: {
    readonly slots:
      | { readonly deps: { readonly meta: Pick<MetaStore, "read" | "write"> } }
      | undefined;
  };
  readonly log: (line: string) => void;
}

export interface Disks extends DiskParts, VarDeps, EphemeralPlaceDeps {
  readonly mounter: Host["mounter"];
  readonly modules: Pick<KernelModules, "load">;
  readonly savedConfig: SavedConfig;
  readonly disks: DiskGrower;
}

/**
 * Returns the dependencies for a real machine. `blockDevices` omits the disks in `machine.disks`.
 */
export function nodeDisks(
  { host, config, releases, log }: DiskParts & {
    readonly host: Pick<Host, "mounter" | "modules" | "programs">;
  },
): Disks {
  const { mounter, modules } = host;
  const provisioning = () => config.running.value?.config.machine.volumes?.ephemeral ?? {};
  // A virtual disk has no partition that could be smaller, so the filesystem has the limit, too.
  const varBytes = (bytes: number) =>
    provisioning().maxSize?.match(/[-%]/) ? bytes : sizeLimit(provisioning())(bytes);
  const format = formatXfs(
    host.programs,
    (label, bytes) => label === "EPHEMERAL" ? varBytes(bytes) : bytes,
  );
  return {
    mounter,
    modules,
    config,
    savedConfig: config.saved,
    releases,
    log,
    format,
    async blockDevices() {
      const users = await userDiskNames(config.running.value?.config.machine.disks ?? [], {
        volume: config.saved,
      });
      return withoutUserDisks(await blockDevices(log), users);
    },
    diskSpecs: (withLinks) => withLinks ? disksWithLinks(log) : selectableDisks(),
    provisioning,
    provisioningFault: () => invalidValue(config.running.value, "machine.volumes.ephemeral"),
    disks: { growXfs: (target, bytes) => growXfs(target, varBytes(bytes)) },
    encryption: () => config.running.value?.config.machine.systemDiskEncryption?.ephemeral,
    encryptionFault: () =>
      invalidValue(config.running.value, "machine.systemDiskEncryption.ephemeral"),
    openEncrypted: (device, volume, signal) =>
      openEncrypted(
        device,
        volume,
        hostEncryption({ format, log, savedConfig: config.saved }),
        signal,
      ),
  };
}
