/** Connects `machine.volumes` with the boot, the changes and the shutdown of a node. */
import { isDeepStrictEqual } from "node:util";
import { filesystemSpace } from "$ffi/mount.ts";
import { type Clock, withTimeLimit } from "$lib/clock/mod.ts";
import {
  configuredVolumes,
  isUnder,
  type MachineConfig,
  type Provisioning,
} from "$lib/config/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { Setting } from "../settings/setting.ts";
import type { ConfigStore } from "../config/store.ts";
import type { Host } from "../init/host.ts";
import type { Task } from "../init/sequencer.ts";
import { runProgram } from "../process/program.ts";
import { blockFacts } from "./block_devices.ts";
import type { Disks } from "./disks.ts";
import { hostEncryption } from "./encryption.ts";
import { ephemeralDifference } from "./ephemeral_place.ts";
import { discoverVolumes } from "./existing_volumes.ts";
import { MKFS_MS } from "./partitions.ts";
import { readVolumeDisks } from "./volume_disks.ts";
import type { Volumes, VolumesDeps, WantedVolume } from "./volumes.ts";

/** Returns the dependencies of the volumes of this machine. */
export function volumesDeps(
  disks: Disks,
  { programs, platform }: Pick<Host, "programs" | "platform">,
): VolumesDeps {
  return {
    log: disks.log,
    mounter: disks.mounter,
    disks: async () =>
      platform.has.disks
        ? readVolumeDisks(await disks.diskSpecs(true), await disks.blockDevices())
        : [],
    discover: async () =>
      platform.has.disks
        ? discoverVolumes(
          await disks.diskSpecs(true),
          await disks.blockDevices(),
          await blockFacts(disks.log),
        )
        : [],
    run: (path, args, signal) =>
      runProgram(programs, { path, args }, AbortSignal.any([signal, AbortSignal.timeout(MKFS_MS)])),
    encryption: hostEncryption(disks),
    record: disks.savedConfig.file("volumes.json"),
  };
}

/** Returns the volumes. One that lost an invalid value could get a wrong disk, or no encryption. */
export function wantedVolumes(
  { machine }: MachineConfig,
  { running }: Pick<ConfigStore, "running">,
): WantedVolume[] {
  return configuredVolumes(machine).map((volume) => {
    const fault = running.value?.invalid?.find(({ path }) => isUnder(path, volume.path))?.message;
    return fault === undefined ? volume : { ...volume, fault };
  });
}

/** Keeps the volumes as configured, and reports if /var is not. */
export function volumesSetting(
  volumes: Volumes,
  disks: Disks,
  { has }: Host["platform"],
): Setting<{ readonly wanted: readonly WantedVolume[]; readonly ephemeral: Provisioning }> {
  let ephemeralProblems: Problem[] = [];
  return {
    name: "volumes",
    needsBoot: true,
    plan: (config) => ({
      wanted: wantedVolumes(config, disks.config),
      ephemeral: config.machine.volumes?.ephemeral ?? {},
    }),
    async apply({ wanted, ephemeral }, previous, signal) {
      const problems = await volumes.apply(wanted, signal);
      if (has.disks && !isDeepStrictEqual(ephemeral, previous?.ephemeral ?? {})) {
        ephemeralProblems = await compareEphemeral(ephemeral, disks);
      }
      return [...problems, ...ephemeralProblems];
    },
  };
}

async function compareEphemeral(wanted: Provisioning, disks: Disks): Promise<Problem[]> {
  const devices = await disks.blockDevices();
  const own = devices.find(({ volumeName }) => volumeName === "EPHEMERAL");
  const specs = await disks.diskSpecs(wanted.diskSelector !== undefined);
  const [disk] = await readVolumeDisks(
    specs.filter(({ id }) => id === (own?.disk ?? own?.name)),
    devices,
  );
  const detail = disk && ephemeralDifference(wanted, { disk, ...filesystemSpace("/var") });
  return detail ? [{ code: "volume.notAsConfigured", subject: "EPHEMERAL", detail }] : [];
}

/** How long the boot waits for disks on slow buses. Later ones are used within a minute. */
const APPEAR = { times: 5, ms: 2_000 } as const;

/** Mounts the volumes before anything can write to their directories. */
export function mountVolumes(
  volumes: Volumes,
  { config, log }: Pick<Disks, "config" | "log">,
  clock: Pick<Clock, "sleep">,
): Task {
  return {
    name: "mountVolumes",
    async run(signal) {
      const running = config.running.value?.config;
      const wanted = running ? wantedVolumes(running, config) : [];
      for (let attempt = 0; wanted.length > 0 && attempt < APPEAR.times; attempt++) {
        if (attempt > 0) await clock.sleep(APPEAR.ms, signal);
        // The setting reports errors, and tries again.
        const problems = await volumes.apply(wanted, signal).catch((error) =>
          log(messageOf(error))
        );
        if (!problems?.length) return;
      }
    },
  };
}

/** Time limit for closing the volumes. A disk that does not respond must not prevent a reboot. */
const CLOSE_MS = 60_000;

/** Closes the volumes, after the mounts of pods are gone. */
export function closeVolumes(
  machine: { readonly volumes: Volumes; readonly log: (line: string) => void },
): Task {
  return {
    name: "closeVolumes",
    run: () =>
      withTimeLimit(machine.volumes.stop(), CLOSE_MS, "closing the volumes timed out after")
        .catch((error) => machine.log(messageOf(error))),
  };
}
