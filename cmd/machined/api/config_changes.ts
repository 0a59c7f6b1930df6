/** Connects the changes of the configuration with the parts of a running node. */
import { systemClock, withTimeLimit } from "$lib/clock/mod.ts";
import { ipArguments } from "$lib/cmdline/mod.ts";
import { closedApiFault, interfaceFault, type MachineConfig } from "$lib/config/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { ConfigChanges } from "../trial/changes.ts";
import { namedLinks } from "../config/cluster_network.ts";
import { otherSource } from "../config/load.ts";
import { advanceInWorker } from "../config/worker.ts";
import { blockFacts } from "../disk/block_devices.ts";
import { resolveInstallDisk } from "../disk/disk_specs.ts";
import { nodeDisks } from "../disk/disks.ts";
import { ephemeralFault } from "../disk/ephemeral_place.ts";
import { hostKeys, keyFault } from "../disk/keys.ts";
import { prepareState } from "../disk/state.ts";
import { newDiskProblems, sameDiskFault } from "../disk/user_disks.ts";
import { disksWithLinks } from "../disk/volume_disks.ts";
import { hostNames } from "../identity/names.ts";
import { blockedByOwners, openAddonCluster } from "../kubernetes/manifests/host.ts";
import { ownKube } from "../kubernetes/node/node.ts";
import { kubeletWarnings, versionFault } from "../kubernetes/version_guard.ts";
import type { Machine } from "../machine.ts";
import { unknownExtensionFault } from "../release/extensions.ts";
import { configurationFault, hostInstallFaults } from "../release/installer.ts";
import { ConfigJudge } from "../trial/judge.ts";
import { podImpact } from "../trial/pod_needs.ts";
import { trialMs } from "../release/releases.ts";
import { endpointPortFault, memberFault, workerFault } from "./config_faults.ts";
import { installDiskWarnings, unnamedCardWarnings } from "./config_warnings.ts";
import { platformFault } from "./platform.ts";
import { clusterPredictions } from "../probes/predictions.ts";

/** Time to format and encrypt STATE, in milliseconds. */
const STATE_MS = 5 * 60_000;

/** Time limit for predictions, because a disk that does not respond must not prevent a change. */
const PREDICT_MS = 10_000;

/** Creates the `ConfigChanges` of a node. It continues a trial once the configuration is loaded. */
export function nodeConfigChanges(machine: Machine): ConfigChanges {
  const { host: { cmdline, platform, power }, config, releases, log } = machine;
  const openKube = () => ownKube(machine);
  const changes = new ConfigChanges({
    config,
    savedConfig: config.saved,
    releases,
    power,
    log,
    clock: systemClock,
    judge: new ConfigJudge(machine, trialMs(cmdline)),
    machineFault: (next, fresh) => machineFault(machine, next, fresh),
    extensionFault: (running, next) =>
      unknownExtensionFault(next, running, machine.host.extensions),
    versionFault: (running, next) => versionFault(running, next, openKube),
    // The change may be the repair for Kubernetes, so it doesn't wait for it.
    blockedByOwners: (running, next, terms) =>
      blockedByOwners(() => openAddonCluster(machine), { running, next }, terms).catch(() => []),
    machineWarnings: async (next, fresh) => [
      ...unnamedCardWarnings(next, namedLinks(machine.runtime.network.value)),
      ...fresh && platform.has.disks ? await installDiskWarnings(next.config) : [],
      ...await kubeletWarnings(config.running.value?.config, next.config, openKube),
    ],
    predict: (next) =>
      withTimeLimit(predict(machine, next), PREDICT_MS, "no result after").catch((error) => {
        log(`Cannot check the configuration in advance: ${messageOf(error)}`);
        return [];
      }),
    podImpact: (running, next) => podImpact(machine, running, next),
    hasSource: async () =>
      await otherSource({ cmdline, releases, userData: machine.metadata }) !== undefined,
    async prepareState(config) {
      if (!platform.has.disks) return;
      await prepareState(nodeDisks(machine), config, AbortSignal.timeout(STATE_MS));
    },
    advanceInWorker: (request) => advanceInWorker(request, Deno.mainModule),
  });
  config.beforeStop = (failure) => changes.stop(failure);
  void changes.resume();
  return changes;
}

async function predict(machine: Machine, next: MachineConfig) {
  const { config, host, settings, log } = machine;
  const disks = host.platform.has.disks && next.machine.disks || [];
  const known = config.running.value?.config.machine.disks ?? [];
  return [
    ...await settings.predict(next),
    ...await clusterPredictions(machine, next),
    ...await newDiskProblems(disks, known, () => blockFacts(log)),
  ];
}

/** Returns the first reason why this machine cannot use a valid configuration. */
async function machineFault(machine: Machine, next: MachineConfig, fresh: boolean) {
  const { host: { platform }, identity, log } = machine;
  const { disks = [], ca, token = "" } = next.machine;
  const running = machine.config.running.value?.config;
  const { addresses } = hostNames(running);
  const checks = [
    () => platformFault(platform, next),
    () => workerFault(next, machine, addresses),
    () => endpointPortFault(next, running, addresses),
    () => platform.has.disks ? storageFault(machine, next, fresh) : undefined,
    () => sameDiskFault(disks, () => blockFacts(log)),
    () => memberFault(next, machine),
    () => addressFault(machine, next),
    // The first configuration has no trial that could undo this.
    () =>
      running
        ? undefined
        : closedApiFault(next.machine)?.replace(/^/, "machine.network.firewall: "),
    () => ca?.key ? undefined : identity.tokenFault(token),
  ];
  for (const check of checks) {
    const fault = await check();
    if (fault !== undefined) return fault;
  }
  return undefined;
}

/** Returns why this machine cannot be installed or create its volumes as `next` says. */
async function storageFault({ config, log }: Machine, next: MachineConfig, fresh: boolean) {
  const running = config.running.value?.config.machine;
  const { install, volumes } = next.machine;
  const selected = fresh ? await resolveInstallDisk(install, () => blockFacts(log)) : { install };
  return selected.fault ?? await configurationFault(selected.install, fresh, hostInstallFaults) ??
    await keyFault(next.machine, running, hostKeys(config.saved)) ??
    await ephemeralFault(!running && volumes?.ephemeral || {}, () => disksWithLinks(log));
}

/** Returns why this machine would lose its address with `next`, or undefined. */
async function addressFault({ host, config, runtime }: Machine, next: MachineConfig) {
  const entries = await Array.fromAsync(Deno.readDir("/sys/class/net"));
  const hasStatic = ipArguments(host.cmdline).valid.some(({ client }) => client !== undefined);
  const links = namedLinks(runtime.network.value);
  const current = config.running.value?.config ?? hasStatic;
  return interfaceFault(current, next, entries.map(({ name }) => name), links);
}
