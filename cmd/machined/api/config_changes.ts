/** Connects the changes of the configuration with the parts of a running node. */
import { systemClock } from "$lib/clock/mod.ts";
import { otherSource } from "../config/load.ts";
import { advanceInWorker } from "../config/worker.ts";
import { nodeDisks } from "../disk/disks.ts";
import { prepareState } from "../disk/state.ts";
import { followEvictions } from "../kubernetes/kubelet/eviction_log.ts";
import type { Machine } from "../machine.ts";
import { preflightChecks } from "../preflight/checks.ts";
import { trialMs } from "../release/releases.ts";
import { ConfigChanges } from "../trial/changes.ts";
import { ConfigJudge } from "../trial/judge.ts";

/** Time to format and encrypt STATE, in milliseconds. */
const STATE_MS = 5 * 60_000;

/** Creates the `ConfigChanges` of a node. It continues a trial once the configuration is loaded. */
export function nodeConfigChanges(machine: Machine): ConfigChanges {
  const { host: { cmdline, platform, power }, config, releases, log } = machine;
  const changes = new ConfigChanges({
    config,
    savedConfig: config.saved,
    releases,
    power,
    log,
    clock: systemClock,
    judge: new ConfigJudge(machine, trialMs(cmdline)),
    checks: preflightChecks(machine),
    hasSource: async () =>
      await otherSource({ cmdline, releases, userData: machine.metadata }) !== undefined,
    async prepareState(config) {
      if (!platform.has.disks) return;
      await prepareState(nodeDisks(machine), config, AbortSignal.timeout(STATE_MS));
    },
    advanceInWorker: (request) => advanceInWorker(request, Deno.mainModule),
  });
  config.beforeStop = (failure) => changes.stop(failure);
  followEvictions(machine.logs, (pod) => void changes.recordEviction(pod));
  void changes.resume();
  return changes;
}
