/**
 * Disks: partition tables, META, and detection of their contents.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { isBlank, xfsLabel } from "$lib/disk/mod.ts";
 *
 * const disk = new Uint8Array(4096);
 * assert(isBlank(disk) && xfsLabel(disk) === undefined);
 * ```
 *
 * @module
 */
export {
  type DeviceFacts,
  deviceLinks,
  encodeName,
  FILESYSTEM_HEAD_BYTES,
  type FilesystemId,
  filesystemId,
  idName,
  VOLUME_HEAD_BYTES,
  type VolumeLabel,
  volumeLabel,
} from "./device_links.ts";
export { type Gpt, type GptPartition, PARTITION_TYPE, type PartitionPlan, planGpt } from "./gpt.ts";
export { diskIdentity } from "./disk_ids.ts";
export { diskPaths } from "./disk_paths.ts";
export type { Sysfs } from "./sysfs.ts";
export {
  contentProperties,
  gptFacts,
  mbrFacts,
  type TableFacts,
  udevEntry,
} from "./udev_properties.ts";
export { GptError, type GptReading, partitionFile, readGpt, writeGpt } from "./gpt_disk.ts";
export {
  assignVolumes,
  finishInstallation,
  type FirmwareFacts,
  ignoreInterruptedInstallations,
  isInstallationInterrupted,
  isNodeGpt,
  isUserGpt,
  markInstallation,
  NODE_PARTITIONS,
  nodeGpt,
  type NodePartition,
  nodePartitions,
  partitionDevice,
  smallDiskWarning,
  type SystemDiskRecord,
  userGpt,
  type UserPartitionStep,
  userPartitionStep,
  waitForPartitions,
} from "./node_disks.ts";
export {
  type DiskInspection,
  type DiskUse,
  inspectDisk,
  targetFault,
  withEvidence,
} from "./overwrite.ts";
export { findSignature } from "./signatures.ts";
export { findTalos, findTalosOnDisk } from "./talos_disks.ts";
export { type LogicalVolume, type PhysicalVolume, planLvm, readPhysicalVolume } from "./lvm.ts";
export {
  META,
  type MetaName,
  type MetaReading,
  type MetaValues,
  readMeta,
  writeMeta,
} from "./meta.ts";
export {
  type BlockFile,
  type BlockFileOptions,
  openBlockFile,
  openWholeDisk,
} from "./block_file.ts";
export {
  type BlockDevice,
  chooseVolume,
  clearEnds,
  clearEndsWithMarker,
  contentEnd,
  filesystemBytes,
  formatWithMarker,
  isBlank,
  markMoved,
  markWiping,
  MIN_XFS_BYTES,
  type Probe,
  probe,
  PROBE_BYTES,
  type UnfinishedWork,
  type Volume,
  wipeWithMarker,
  xfsLabel,
} from "./volume.ts";
export { freeRange, isVolumeName, newPartition, resized, withPartition } from "./volume_table.ts";
