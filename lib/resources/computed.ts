/** Kinds of Talos 1.x. A node computes their resources when a client asks for them. */
import { define, type Definition, type DefinitionInit, printColumns } from "./definition.ts";

/** Defines a kind whose columns are given as headings and paths. */
function kind<Spec>(
  init: Pick<DefinitionInit<Spec>, "type" | "namespace" | "aliases" | "sensitive">,
  columns: Readonly<Record<string, string>>,
): Definition<Spec> {
  return define({ ...init, printColumns: printColumns(columns), initials: false });
}

/** What a machine is doing. */
export type MachineStage =
  | "booting"
  | "installing"
  | "maintenance"
  | "running"
  | "rebooting"
  | "shutting down"
  | "resetting"
  | "upgrading";

/** The phase of the reset sequence whose events tell clients that the erase has succeeded. */
export const ERASED_PHASE = "erased";

/** The stage of a machine, and what it still waits for. */
export interface MachineStatusSpec {
  readonly stage: MachineStage;
  /** Set while the node is being drained: the pods that it waits for, or an empty string. */
  readonly drain?: string;
  readonly status: {
    readonly ready: boolean;
    readonly unmetConditions: readonly { readonly name: string; readonly reason: string }[];
  };
}

/** ID of the only resource of this kind. */
export const MACHINE_STATUS = "machine";

export const MachineStatus = kind<MachineStatusSpec>(
  { type: "MachineStatuses.runtime.talos.dev", namespace: "runtime" },
  { Stage: "stage", Ready: "status.ready" },
);

/** A whole disk. The field names are those of Talos 1.x. */
export interface DiskSpec {
  readonly dev_path: string;
  /** In bytes. */
  readonly size: number;
  readonly pretty_size: string;
  readonly readonly: boolean;
  readonly cdrom: boolean;
  readonly model: string;
  readonly serial: string;
  readonly wwid: string;
  readonly bus_path: string;
  /** Such as `nvme`, `virtio`, `sata` or `usb`. Empty if unknown. */
  readonly transport: string;
  readonly rotational: boolean;
}

/** The disks that the system can be installed to, by their names in /dev. */
export const Disk = kind<DiskSpec>({ type: "Disks.block.talos.dev", namespace: "runtime" }, {
  "Size": "pretty_size",
  "Read Only": "readonly",
  "Transport": "transport",
  "Rotational": "rotational",
  "WWID": "wwid",
  "Model": "model",
  "Serial": "serial",
});

/** The disk that the node is installed on, with the ID `system-disk`. */
export const SystemDisk = kind<{ readonly diskID: string; readonly devPath: string }>(
  { type: "SystemDisks.block.talos.dev", namespace: "runtime" },
  { Disk: "diskID" },
);

/**
 * A volume of the node. `located`: its device exists, and it is not mounted. `waiting`: it
 * has no disk.
 */
export interface VolumeStatusSpec {
  readonly phase: "waiting" | "failed" | "located" | "ready";
  readonly location: string;
  /** In bytes. */
  readonly size: number;
  readonly prettySize: string;
  readonly errorMessage?: string;
}

/** The volumes of the node by their labels. */
export const VolumeStatus = kind<VolumeStatusSpec>(
  { type: "VolumeStatuses.block.talos.dev", namespace: "runtime" },
  { Phase: "phase", Location: "location", Size: "prettySize" },
);

export interface MemberSpec {
  readonly hostname: string;
  readonly machineType: "controlplane" | "worker";
  readonly operatingSystem: string;
  readonly addresses: readonly string[];
}

/** The Nodes of Kubernetes by name. A machine that cannot list them shows only itself. */
export const Member = kind<MemberSpec>(
  { type: "Members.cluster.talos.dev", namespace: "cluster" },
  {
    "Hostname": "hostname",
    "Machine Type": "machineType",
    "OS": "operatingSystem",
    "Addresses": "addresses",
  },
);

/** The name of the cluster, with the ID `current`. */
export const ClusterInfo = kind<{ readonly clusterName: string }>(
  { type: "Infos.cluster.talos.dev", namespace: "cluster" },
  { "Cluster Name": "clusterName" },
);

/** The name of this machine in Kubernetes, with the ID `nodename`. */
export const Nodename = kind<{ readonly nodename: string }>(
  { type: "Nodenames.kubernetes.talos.dev", namespace: "k8s" },
  { Nodename: "nodename" },
);

/** The configured image of the kubelet, with the ID `kubelet`. */
export const KubeletSpec = kind<{ readonly image: string }>(
  { type: "KubeletSpecs.kubernetes.talos.dev", namespace: "k8s" },
  { Image: "image" },
);

type ExtensionMetadata = Readonly<Record<"name" | "version" | "description", string>>;

export interface ExtensionStatusSpec {
  readonly metadata: ExtensionMetadata;
  /** Set if `machine.install.extensions` has added it. All others are built into the image. */
  readonly added?: true;
}

/** The extensions that the node runs, numbered from 0 as in Talos 1.x. */
export const ExtensionStatus = kind<ExtensionStatusSpec>(
  { type: "ExtensionStatuses.runtime.talos.dev", namespace: "runtime", aliases: ["extensions"] },
  { Name: "metadata.name", Version: "metadata.version" },
);

/**
 * The extensions that an upgrade to the running release can add, by name. A container and a node
 * without a disk have none.
 */
export const AvailableExtension = kind<Omit<ExtensionMetadata, "name">>(
  { type: "AvailableExtensions.runtime.talos.dev", namespace: "runtime" },
  { Description: "description" },
);

/** The kernel arguments that a node has booted with. */
export interface KernelArgumentStatusSpec {
  /** The defaults, and arguments from boot media or of unknown origin. Upgrades keep them. */
  readonly inherited: readonly string[];
  /** The arguments that a configuration added. */
  readonly added: readonly string[];
  /** Why the configuration can't change the arguments. Absent if an upgrade applies it. */
  readonly fixedBy?: "container" | "bootMedia" | "secureBoot";
  /** Set if the kernel has cut off the command line because it is too long. */
  readonly truncated?: boolean;
}

/** ID of the only resource of this kind. */
export const KERNEL_ARGUMENTS = "kernel";

export const KernelArgumentStatus = kind<KernelArgumentStatusSpec>(
  // The arguments can contain the URL of the configuration.
  { type: "KernelArgumentStatuses.runtime.talos.dev", namespace: "runtime", sensitive: true },
  { Added: "added" },
);

export const COMPUTED_DEFINITIONS: readonly Definition[] = [
  MachineStatus,
  Disk,
  SystemDisk,
  VolumeStatus,
  Member,
  ClusterInfo,
  Nodename,
  KubeletSpec,
  // Always empty. Health checks list it.
  kind({ type: "Diagnostics.runtime.talos.dev", namespace: "runtime" }, { Message: "message" }),
  ExtensionStatus,
  AvailableExtension,
  KernelArgumentStatus,
];
