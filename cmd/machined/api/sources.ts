/** How a node computes the resources of Talos 1.x. */
import { configuredImages, type MachineConfig } from "$lib/config/mod.ts";
import { find } from "$lib/cosi/mod.ts";
import { type BlockDevice, isVolumeName } from "$lib/disk/mod.ts";
import { isExtensionService } from "$lib/image/mod.ts";
import { parseMounts } from "$lib/procfs/mod.ts";
import {
  AvailableExtension,
  ClusterInfo,
  Disk,
  ExtensionStatus,
  type ExtensionStatusSpec,
  KERNEL_ARGUMENTS,
  KernelArgumentStatus,
  KubeletSpec,
  MACHINE_STATUS,
  type MachineStage,
  MachineStatus,
  type MachineStatusSpec,
  Member,
  NODE_UPGRADE,
  Nodename,
  StaticPod,
  StaticPodStatus,
  SystemDisk,
  UpgradeStatus,
  VolumeStatus,
  type VolumeStatusSpec,
} from "$lib/resources/mod.ts";
import { STATE_DIRECTORY } from "../config/state_volume.ts";
import { prettySize } from "../disk/disk_specs.ts";
import { ownNodeName } from "../identity/names.ts";
import { type HostExtensions, nodeExtensions } from "../init/extensions.ts";
import { isReady } from "../kubernetes/kubelet/pods.ts";
import type { Machine } from "../machine.ts";
import { argumentStatus } from "../release/argument_status.ts";
import type { Source } from "./computed.ts";
import { members } from "./members.ts";
import type { Storage } from "./storage.ts";

/** The stages by the name of a sequence, or of the work that has started it. */
const STAGES: Readonly<Record<string, MachineStage>> = {
  initialize: "booting",
  boot: "booting",
  install: "installing",
  reboot: "rebooting",
  rollback: "rebooting",
  shutdown: "shutting down",
  reset: "resetting",
  upgrade: "upgrading",
};

export interface StatusFacts {
  readonly inMaintenance: boolean;
  /** The current activities, such as `upgrade` and `drain`. The first known name counts. */
  readonly activities: readonly (string | undefined)[];
  /** The services and the static pods that are not healthy. */
  readonly services: readonly string[];
  readonly pods: readonly string[];
  /** Whether a release is on trial. */
  readonly isOnTrial: boolean;
  /** The failing check in the trial of a configuration, if any. */
  readonly symptom?: string | undefined;
  readonly drain?: string | undefined;
}

/**
 * Returns the stage and the readiness of the machine. Clients end a reboot or an upgrade when the
 * machine is `running` and ready.
 */
export function machineStatus(facts: StatusFacts): MachineStatusSpec {
  const { services, pods, drain } = facts;
  const stage = facts.activities.map((name) => STAGES[name ?? ""]).find(Boolean) ?? "running";
  if (facts.inMaintenance) {
    return { stage: "maintenance", status: { ready: true, unmetConditions: [] } };
  }
  const unmetConditions = Object.entries({
    services: services.length > 0 && `not healthy: ${services.join(", ")}`,
    staticPods: pods.length > 0 && `not ready: ${pods.join(", ")}`,
    release: facts.isOnTrial && "the new release is on trial",
    configuration: facts.symptom && `the new configuration is on trial: ${facts.symptom}`,
  }).flatMap(([name, reason]) => reason ? [{ name, reason }] : []);
  const status = { ready: unmetConditions.length === 0, unmetConditions };
  return { stage, status, ...drain !== undefined && { drain } };
}

async function statusFacts(machine: Machine): Promise<StatusFacts> {
  const { host: { power }, runtime: { state } } = machine;
  const ready = (await state.list(StaticPodStatus)).filter(({ spec }) => isReady(spec));
  const pods = (await state.list(StaticPod)).map(({ metadata }) => metadata.id)
    .filter((id) => !ready.some(({ metadata }) => metadata.id.startsWith(`kube-system/${id}`)));
  return {
    inMaintenance: machine.identity.inMaintenance,
    activities: [power.work, machine.sequencer.running, power.requested ? "reboot" : undefined],
    services: machine.services.list().filter(({ id, up }) => !up && !isExtensionService(id))
      .map(({ id }) => id),
    pods,
    isOnTrial: (await find(state, UpgradeStatus, NODE_UPGRADE))?.state === "trial",
    symptom: machine.config.pending.value?.symptom,
    drain: power.drainHold.progress,
  };
}

function extensionStatuses(extensions: HostExtensions): Record<string, ExtensionStatusSpec> {
  const { added } = nodeExtensions(extensions, true);
  const specs = extensions.running.map(({ name, version, description }): ExtensionStatusSpec => ({
    metadata: { name, version, description },
    ...added.includes(name) && { added: true },
  }));
  return Object.fromEntries(specs.entries());
}

/** Where the volumes of the system are mounted. */
export const MOUNT_POINTS: Readonly<Record<string, string>> = {
  STATE: STATE_DIRECTORY,
  EPHEMERAL: "/var",
};

/** Returns the volumes of the node. `mounted` are the mount points of the machine. */
export function volumeStatuses(
  devices: readonly Pick<BlockDevice, "name" | "sizeBytes" | "volumeName">[],
  mounted: readonly string[],
): Record<string, VolumeStatusSpec> {
  return Object.fromEntries(devices.flatMap(({ name, sizeBytes: size, volumeName }) => {
    if (volumeName === undefined || isVolumeName(volumeName)) return [];
    const path = MOUNT_POINTS[volumeName];
    const phase = path === undefined || mounted.includes(path) ? "ready" : "located";
    return [[volumeName, { phase, location: `/dev/${name}`, size, prettySize: prettySize(size) }]];
  }));
}

/** Intervals during a watch: for what is in memory, and for what reads disks or Kubernetes. */
const PERIOD_MS = { memory: 1_000, slow: 15_000 } as const;

function source<Spec>(
  kind: Source<Spec>["kind"],
  cost: keyof typeof PERIOD_MS,
  specs: Source<Spec>["specs"],
): Source {
  return { kind, periodMs: PERIOD_MS[cost], specs };
}

/** Returns the sources of all computed kinds. */
export function nodeSources(machine: Machine, storage: Storage): Source[] {
  const configured = <T>(specs: (config: MachineConfig) => T) => () => {
    const config = machine.config.running.value?.config;
    return config ? specs(config) : {};
  };
  return [
    source(MachineStatus, "memory", async () => ({
      [MACHINE_STATUS]: machineStatus(await statusFacts(machine)),
    })),
    source(Disk, "slow", storage.disks),
    source(SystemDisk, "slow", async () => {
      const name = (await storage.devices()).find(({ isSystemDisk }) => isSystemDisk)?.name;
      return name ? { "system-disk": { diskID: name, devPath: `/dev/${name}` } } : {};
    }),
    source(VolumeStatus, "slow", async () => {
      const mounts = parseMounts(await Deno.readTextFile("/proc/self/mounts"));
      const system = volumeStatuses(await storage.devices(), mounts.map(({ target }) => target));
      return { ...system, ...machine.volumes.statuses };
    }),
    source(ExtensionStatus, "slow", () => extensionStatuses(machine.host.extensions)),
    source(AvailableExtension, "slow", () => {
      const addable = machine.releases.slots ? machine.host.extensions.addable : [];
      return Object.fromEntries(
        addable.map(({ name, version, description }) => [name, { version, description }]),
      );
    }),
    source(KernelArgumentStatus, "slow", () => ({
      [KERNEL_ARGUMENTS]: argumentStatus(machine.host, machine.releases.entry),
    })),
    source(Member, "slow", configured((config) => members(machine, config))),
    source(
      ClusterInfo,
      "memory",
      configured(({ cluster: { clusterName = "" } }) => ({ current: { clusterName } })),
    ),
    source(
      Nodename,
      "memory",
      configured((config) => ({ nodename: { nodename: ownNodeName(config) } })),
    ),
    source(
      KubeletSpec,
      "memory",
      configured((config) => ({ kubelet: { image: configuredImages(config).kubelet } })),
    ),
  ];
}
