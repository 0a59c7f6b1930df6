/** The EPHEMERAL volume: `/var` and the space reserved on it. */
import { dirname } from "node:path/posix";
import { type FilesystemSpace, filesystemSpace, MS } from "$ffi/mount.ts";
import type { Clock } from "$lib/clock/mod.ts";
import { type BlockDevice, chooseVolume, filesystemBytes, type Volume } from "$lib/disk/mod.ts";
import { ignoreAbsent } from "$lib/files/mod.ts";
import { parseMounts } from "$lib/procfs/mod.ts";
import { COPY_VAR, copyDevice, messageOf } from "$lib/text/mod.ts";
import type { Mounter } from "../init/rootfs.ts";
import type { Task } from "../init/sequencer.ts";
import type { Encryption } from "./encryption.ts";
import {
  type DiskGrower,
  FORMAT_INTERRUPTED,
  refuseUnusable,
  type VolumeDeps,
} from "./partitions.ts";

/** Label of the volume at /var. */
const EPHEMERAL = "EPHEMERAL";

export interface VarDeps extends VolumeDeps {
  readonly mounter: Mounter;
  readonly disks: Pick<DiskGrower, "growXfs">;
  /** Returns the encryption settings of EPHEMERAL. Undefined: not encrypted. */
  readonly encryption: () => Encryption | undefined;
  /** Returns why there are no settings although the user has configured some. */
  readonly encryptionFault?: () => string | undefined;
  /**
   * Opens the volume and returns its dm-crypt device. With `format` it creates the volume first.
   */
  readonly openEncrypted: (
    device: BlockDevice,
    volume: { readonly label: string; readonly format: boolean; readonly encryption: Encryption },
    signal: AbortSignal,
  ) => Promise<BlockDevice>;
}

/**
 * Mounts the EPHEMERAL volume at /var. Formats it if it is empty or if formatting was interrupted.
 * Without such a volume, /var remains the tmpfs of the initramfs.
 */
export function mountEphemeralPartition(deps: VarDeps): Task {
  return {
    name: "mountEphemeralPartition",
    async run(signal) {
      const { mounter, log } = deps;
      const devices = await deps.blockDevices();
      const volume = chooseVolume(EPHEMERAL, devices);
      if (!volume) {
        // A whole virtual disk can contain an interrupted installation, which does not need a
        // repair.
        refuseUnusable(EPHEMERAL, devices.filter(({ disk }) => disk !== undefined));
        log("/var: no disk found, using memory instead; the data will be lost on reboot");
        return;
      }
      const path = `/dev/${volume.device.name}`;
      if (volume.format) {
        const state = volume.device.blank ? "is blank" : FORMAT_INTERRUPTED;
        log(`${path} ${state}: creating the /var volume`);
      }
      const device = await prepareVolume(volume, deps, signal);
      const source = `/dev/${device.name}`;
      await mounter.mount({
        type: "xfs",
        source,
        target: "/var",
        flags: MS.NOATIME | MS.NOSUID | MS.NODEV,
      });
      log(`/var is on ${source}`);
      // The partition may have been extended. The boot continues if the filesystem cannot grow.
      try {
        const grew = deps.disks.growXfs("/var", filesystemBytes(device.sizeBytes));
        if (grew) log(`/var was extended to the new size of ${source}`);
      } catch (error) {
        log(`Cannot extend /var: ${messageOf(error)}`);
      }
    },
  };
}

/** Returns the device with the filesystem of a volume. Encrypts and formats it as configured. */
async function prepareVolume(
  { device, format }: Volume,
  deps: VarDeps,
  signal: AbortSignal,
): Promise<BlockDevice> {
  const encryption = deps.encryption();
  const reset = `apply the previous configuration, or ${
    copyDevice(`/dev/${device.name}`)
  } and then wipe the device`;
  if (encryption) {
    if (!format && device.luksLabel === undefined) {
      throw new Error(
        `Cannot use /dev/${device.name} for /var: it is not encrypted, but ` +
          `machine.systemDiskEncryption.ephemeral requires encryption; ${reset}`,
      );
    }
    return await deps.openEncrypted(device, { label: EPHEMERAL, format, encryption }, signal);
  }
  if (!format && device.luksLabel !== undefined) {
    throw new Error(
      `Cannot use /dev/${device.name} for /var: it is encrypted, but ` +
        `machine.systemDiskEncryption.ephemeral has no key; ${reset}`,
    );
  }
  if (!format) return device;
  const fault = deps.encryptionFault?.();
  if (fault !== undefined) {
    throw new Error(`Cannot create /var without the configured encryption: ${fault}`);
  }
  await deps.format(device, EPHEMERAL, signal);
  return device;
}

/**
 * Additional settings of containerd. They can make it run programs as root, so each boot deletes
 * them.
 */
const RUNTIME_CONFIG = "/var/cri/conf.d";

/** Directories to create, with their modes. */
const DIRECTORIES: readonly [path: string, mode: number][] = [
  ["/var/log/pods", 0o755],
  ["/var/log/containers", 0o755],
  ["/var/lib/kubelet", 0o700],
  ["/var/lib/containerd", 0o700],
  [RUNTIME_CONFIG, 0o755],
  ["/run/lock", 0o700],
];

/**
 * Creates the directories in /var that Kubernetes expects. /var/run is a link to /run. `root` is
 * prepended to all paths.
 */
export function setupVarDirectory(root = ""): Task {
  return {
    name: "setupVarDirectory",
    async run() {
      await clear(`${root}${RUNTIME_CONFIG}`);
      for (const [name, mode] of DIRECTORIES) {
        const path = `${root}${name}`;
        for (const place of [dirname(path), path]) await removeUnlessDirectory(place);
        await Deno.mkdir(path, { recursive: true });
        await Deno.chmod(path, mode);
      }
      const run = await Deno.lstat(`${root}/var/run`).catch(() => undefined);
      if (run === undefined) await Deno.symlink("/run", `${root}/var/run`);
    },
  };
}

/**
 * Removes the content of a directory, or anything else at its path. Keeps the directory, because a
 * full disk has no space to create it again.
 */
async function clear(path: string): Promise<void> {
  const isDirectory = await Deno.lstat(path).then((info) => info.isDirectory, () => false);
  const names = isDirectory
    ? await Array.fromAsync(Deno.readDir(path), ({ name }) => `${path}/${name}`)
    : [path];
  for (const name of names) await Deno.remove(name, { recursive: true }).catch(() => {});
}

/**
 * Removes a file or a broken link. A pod with a host path can leave one, which would fail every
 * boot.
 */
async function removeUnlessDirectory(path: string): Promise<void> {
  const isDirectory = await Deno.stat(path).then((info) => info.isDirectory, () => false);
  if (!isDirectory) await Deno.remove(path).catch(() => {});
}

interface ReserveDeps {
  readonly log: (line: string) => void;
  /** Path of the file that reserves the space. Default: `/var/system/reserve`. */
  readonly path?: string;
  readonly space?: (path: string) => Pick<FilesystemSpace, "type" | "availableBytes">;
}

const RESERVE_PATH = "/var/system/reserve";
const RESERVE_BYTES = 16 << 20;
/** Minimum free space for a reservation. With less, all of it is left to the pods. */
const ENOUGH_BYTES = 8 * RESERVE_BYTES;
const CHUNK = new Uint8Array(1 << 20);
/** Magic number of XFS in linux/magic.h. If /var is a tmpfs, no space is reserved. */
const XFS_SUPER_MAGIC = 0x58465342;

/** Releases the reserved space, so that a node with a full disk can boot. */
export function releaseReservedSpace(
  { path = RESERVE_PATH }: Pick<ReserveDeps, "path"> = {},
): Task {
  return { name: "releaseReservedSpace", run: () => Deno.remove(path).catch(ignoreAbsent) };
}

/** Reserves the space if there is enough. Errors do not stop the boot. */
export function reserveSpace(
  { log, path = RESERVE_PATH, space = filesystemSpace }: ReserveDeps,
): Task {
  return {
    name: "reserveSpace",
    async run() {
      const directory = dirname(path);
      try {
        await Deno.mkdir(directory, { recursive: true, mode: 0o755 });
        const { type, availableBytes } = space(directory);
        if (type !== XFS_SUPER_MAGIC) return;
        if (availableBytes >= ENOUGH_BYTES) return await fill(path);
        const left = Math.floor(availableBytes / 2 ** 20);
        log(
          `/var is nearly full (${left} MiB left); free some space, or ${COPY_VAR} and wipe /var ` +
            'with "talosctl reset --reboot --system-labels-to-wipe EPHEMERAL"',
        );
      } catch (error) {
        await Deno.remove(path).catch(() => {});
        log(`Cannot reserve space on /var: ${messageOf(error)}`);
      }
    },
  };
}

async function fill(path: string): Promise<void> {
  using file = await Deno.open(path, { write: true, createNew: true, mode: 0o600 });
  for (let bytes = 0; bytes < RESERVE_BYTES;) bytes += await file.write(CHUNK);
}

export interface VerifyDiskDeps {
  readonly isBusy: (path: string) => boolean;
  /** Devices that must not be in use. */
  readonly devices: readonly string[];
  /** Tries to unmount the remaining filesystems. */
  readonly unmount: (signal: AbortSignal) => Promise<void>;
  readonly mounts: () => Promise<string>;
  readonly clock: Clock;
  readonly log: (line: string) => void;
}

/** How long to wait until the devices are free. */
const FREE_MS = 3 * 60_000;
const RETRY_MS = 5_000;

/** Waits until the devices are not in use. @throws {Error} with those that remain in use */
export function verifyDisk(deps: VerifyDiskDeps): Task {
  const { isBusy, devices, clock, log } = deps;
  return {
    name: "verifyDiskAvailability",
    async run(signal) {
      const deadline = clock.monotonic() + FREE_MS;
      for (let isLogged = false;; isLogged = true) {
        const busy = devices.filter((path) => isBusy(path));
        if (busy.length === 0) return;
        if (!isLogged) {
          log(`waiting for ${busy.join(", ")} to be released: ${await mountsOf(deps, busy)}`);
        }
        if (clock.monotonic() >= deadline) {
          throw new Error(
            `Cannot release ${busy.join(", ")}: still in use after ${FREE_MS / 60_000} minutes`,
          );
        }
        await clock.sleep(RETRY_MS, signal);
        signal.throwIfAborted();
        await deps.unmount(signal);
      }
    },
  };
}

async function mountsOf({ mounts }: VerifyDiskDeps, busy: readonly string[]): Promise<string> {
  const inUse = parseMounts(await mounts()).filter(({ source, options }) =>
    busy.includes(source) || options.some((option) => option.startsWith("upperdir=/var/"))
  );
  return inUse.map(({ source, target }) => `${source} at ${target}`).join(", ") || "not mounted";
}
