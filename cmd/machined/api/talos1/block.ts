/** The types of Talos 1.x for disks, volumes and mounts. */
import { readdir } from "node:fs/promises";
import { configuredVolumes } from "$lib/config/mod.ts";
import { parseMounts } from "$lib/procfs/mod.ts";
import { Disk, SystemDisk, VolumeStatus } from "$lib/resources/mod.ts";
import { prettySize, selectableDisks } from "../../disk/disk_specs.ts";
import { CONTENT_NAMES } from "../../disk/existing_volumes.ts";
import { MOUNT_POINTS } from "../sources.ts";
import { enumeration, numbered } from "./fields.ts";
import {
  activeConfig,
  ifMissing,
  readFact,
  type Specs,
  stored,
  type Talos1Type,
  type TypeSources,
} from "./type.ts";

const CLASS = "/sys/class/block";
const SECTOR_BYTES = 512;
const FILESYSTEMS = "none xfs vfat ext4";

async function device(node: TypeSources, name: string) {
  const uevent = await readFact(node, `${CLASS}/${name}/uevent`);
  const value = (key: string) => new RegExp(`^${key}=(.*)`, "m").exec(uevent)?.[1];
  const devicePath = (await Deno.realPath(`${node.root}${CLASS}/${name}`)).slice(node.root.length);
  return {
    type: value("DEVTYPE"),
    major: Number(value("MAJOR") ?? 0),
    minor: Number(value("MINOR") ?? 0),
    partitionName: value("PARTNAME"),
    partitionNumber: Number(value("PARTN")) || undefined,
    devicePath,
    parent: value("PARTN") && devicePath.split("/").at(-2),
    secondaries: await readdir(`${node.root}${devicePath}/slaves`).catch(ifMissing(undefined)),
  };
}

async function devices(node: TypeSources): Promise<Specs> {
  const names = node.host.platform.has.disks ? await readdir(node.root + CLASS) : [];
  const specs: Record<string, object | undefined> = {};
  for (const name of names) specs[name] = await device(node, name).catch(ifMissing(undefined));
  return specs;
}

async function discoveredVolumes(node: TypeSources): Promise<Specs> {
  const specs: Record<string, object> = {};
  for (const facts of node.host.platform.has.disks ? await node.blockFacts() : []) {
    const { name, content, filesystem } = facts;
    const bytes = async (file: string) =>
      Number(await readFact(node, `${CLASS}/${name}/${file}`)) * SECTOR_BYTES;
    const known = await device(node, name);
    const size = await bytes("size");
    // An empty name would tell that the device is free.
    const found = content ? content.ID_FS_TYPE ?? content.ID_PART_TABLE_TYPE ?? "" : "unreadable";
    specs[name] = {
      ...filesystem,
      ...known,
      name: CONTENT_NAMES[found] ?? found,
      size,
      pretty_size: prettySize(size),
      offset: await bytes("start"),
      dev_path: `/dev/${name}`,
      device_path: known.devicePath,
      parent_dev_path: known.parent && `/dev/${known.parent}`,
      partition_uuid: facts.partitionId,
      partition_label: facts.partitionName,
      partition_index: facts.partition,
    };
  }
  return specs;
}

/** Returns the keys of both `VolumeStatuses` and `MountStatuses`. */
async function volumes(node: TypeSources) {
  const config = await activeConfig(node);
  const configured = config ? configuredVolumes(config.machine) : [];
  const mounts = parseMounts(await readFact(node, "/proc/self/mounts"));
  return (await stored(node, VolumeStatus)).map(([id, status]) => {
    const volume = configured.find((one) => one.id === id);
    const path = MOUNT_POINTS[id] ?? volume?.mountPoint;
    const mount = mounts.findLast(({ target }) => target === path);
    const encrypted = mount?.source.startsWith("/dev/mapper/") ?? !!volume?.encryption;
    return [id, {
      ...status,
      ...mount,
      type: volume?.volumeType ?? "partition",
      mountLocation: mount?.source,
      filesystem: FILESYSTEMS.split(" ").find((name) => name === mount?.type),
      filesystemType: mount?.type,
      encrypted,
      encryptionProvider: encrypted ? "luks2" : undefined,
    }] as const;
  });
}

export const BLOCK_TYPES: readonly Talos1Type[] = [
  { type: SystemDisk.type, fields: { diskID: 1, devPath: 2 } },
  {
    type: Disk.type,
    fields: {
      ...numbered(1, "size io_size sector_size readonly model serial modalias wwid bus_path"),
      ...numbered(10, "sub_system transport rotational cdrom dev_path pretty_size"),
      uuid: 17,
    },
    async specs(node) {
      const disks = await stored(node, Disk);
      const details = disks.length > 0 ? await selectableDisks(`${node.root}/sys/block`) : [];
      return Object.fromEntries([...disks, ...details.map((disk) => [disk.id, disk])]);
    },
  },
  {
    type: VolumeStatus.type,
    fields: {
      phase: [1, enumeration({ waiting: 0, failed: 1, located: 3, ready: 6 })],
      ...numbered(2, "location errorMessage"),
      size: 9,
      filesystem: [10, enumeration(FILESYSTEMS)],
      mountLocation: 11,
      encryptionProvider: [12, enumeration("none luks2")],
      prettySize: 13,
      type: [16, enumeration("partition disk tmpfs directory")],
    },
    specs: async (node) => Object.fromEntries(await volumes(node)),
  },
  {
    type: "MountStatuses.runtime.talos.dev",
    aliases: ["mounts"],
    columns: { "Source": "source", "Target": "target", "Filesystem Type": "filesystemType" },
    fields: numbered(1, "source target filesystemType options encrypted"),
    specs: async (node) =>
      Object.fromEntries((await volumes(node)).filter(([, one]) => one.target)),
  },
  {
    type: "BlockDevices.block.talos.dev",
    columns: { Type: "type", PartitionName: "partitionName" },
    fields: {
      ...numbered(1, "type major minor partitionName partitionNumber"),
      ...numbered(7, "devicePath parent secondaries"),
    },
    specs: devices,
  },
  {
    type: "DiscoveredVolumes.block.talos.dev",
    columns: {
      Type: "type",
      Size: "pretty_size",
      Discovered: "name",
      Label: "label",
      PartitionLabel: "partition_label",
    },
    fields: {
      size: 1,
      name: 4,
      uuid: 5,
      label: 6,
      partition_uuid: 10,
      ...numbered(12, "partition_label partition_index type device_path parent dev_path"),
      ...numbered(18, "parent_dev_path pretty_size offset"),
    },
    specs: discoveredVolumes,
  },
];
