/** Decides whether an erasure destroys the data at a path. It has no side effects. */
import { configuredVolumes, encryptedVolumes, type MachineConfig } from "$lib/config/mod.ts";

/** What a command erases on a node. */
export interface Erasure {
  /** Whether it erases the entire system disk, and STATE and EPHEMERAL wherever they are. */
  readonly systemDisk?: boolean;
  /** The labels of system partitions, such as `EPHEMERAL`. */
  readonly labels?: readonly string[];
  /** Disks or partitions, such as `/dev/sdb`. */
  readonly devices?: readonly string[];
}

/** A disk or partition. The fields are named as in the DiscoveredVolume resource. */
export interface Device {
  readonly dev_path: string;
  readonly parent_dev_path?: string;
  readonly partition_label?: string;
}

export interface NodeStorage {
  readonly machine: MachineConfig["machine"];
  /** Such as `/dev/sda`. A container has none. */
  readonly systemDisk: string | undefined;
  readonly devices: readonly Device[];
}

/** The paths that name a configured volume, whose partition is labeled with its ID. */
const USER_VOLUME = /^\/var\/mnt\/([^/]+)/;
const LABELED_DEVICE = /^\/dev\/(?:disk\/by-partlabel\/|mapper\/luks2-)([^/]+)$/;

/**
 * @param path a directory or a device, or undefined if the data could be on any disk. Links to
 * devices must be resolved, unless they contain the partition's label.
 */
export function destroys(
  erasure: Erasure,
  path: string | undefined,
  storage: NodeStorage,
): boolean {
  const erasesVar = erasesLabel(erasure, "EPHEMERAL") || losesKey(erasure, "ephemeral", storage);
  if (path === undefined) return erasesVar;
  const id = volumeId(path);
  const device = storage.devices.find((one) =>
    id === undefined ? one.dev_path === path : one.partition_label === id
  );
  if (device && erasesDevice(erasure, device, storage)) return true;
  if (id !== undefined && losesKey(erasure, id, storage)) return true;
  if (path.startsWith("/dev/")) return false;
  if (!isSeparateFilesystem(path, storage)) return erasesVar;
  // A partition that the node didn't report may be on the system disk.
  return !device && !!erasure.systemDisk && isPartition(id, storage);
}

function volumeId(path: string): string | undefined {
  const name = USER_VOLUME.exec(path)?.[1];
  return name === undefined ? LABELED_DEVICE.exec(path)?.[1] : `u-${name}`;
}

function erasesLabel({ systemDisk = false, labels = [] }: Erasure, label: string): boolean {
  return systemDisk || labels.includes(label);
}

function erasesDevice(erasure: Erasure, device: Device, { systemDisk }: NodeStorage): boolean {
  const erased = [...erasure.devices ?? [], ...erasure.systemDisk ? [systemDisk] : []];
  const { dev_path, parent_dev_path } = device;
  return erased.includes(dev_path) || !!parent_dev_path && erased.includes(parent_dev_path);
}

/** Whether an encrypted volume becomes unreadable, because all of its keys depend on STATE. */
function losesKey(erasure: Erasure, name: string, { machine }: NodeStorage): boolean {
  const keys = encryptedVolumes(machine).find((one) => one.name === name)?.encryption.keys;
  return erasesLabel(erasure, "STATE") && !!keys?.every(({ lockToState }) => lockToState);
}

/** Whether the configuration mounts something other than EPHEMERAL at or above `path`. */
function isSeparateFilesystem(path: string, { machine }: NodeStorage): boolean {
  const mountPoints = [
    ...configuredVolumes(machine).filter(({ volumeType }) => volumeType !== "directory")
      .map(({ mountPoint }) => mountPoint),
    ...(machine.disks ?? []).flatMap(({ partitions = [] }) => partitions)
      .map(({ mountpoint }) => mountpoint?.replace(/\/+$/, "")),
  ];
  return mountPoints.some((mountPoint) => mountPoint && `${path}/`.startsWith(`${mountPoint}/`));
}

function isPartition(id: string | undefined, { machine }: NodeStorage): boolean {
  return configuredVolumes(machine).some((one) => one.id === id && one.volumeType !== "disk");
}
