/** Restarts etcd when its flags change. Only one healthy member of a cluster restarts at a time. */
import { isDeepStrictEqual } from "node:util";
import { pollUntil, retry } from "$lib/clock/mod.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import { checkHealth, listMembers } from "$lib/etcd/mod.ts";
import type { ServiceManager } from "$lib/service/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import type { ConfigStore } from "../config/store.ts";
import type { Setting } from "../settings/setting.ts";
import type { EtcdAccess } from "./access.ts";
import { acquireUpgradeLock, checkQuorum } from "./quorum.ts";

export interface EtcdFlagsDeps {
  readonly config: Pick<ConfigStore, "running">;
  readonly services: Pick<ServiceManager, "restartIfRunning" | "status">;
  readonly access: Pick<EtcdAccess, "any" | "at" | "local">;
  readonly log: (line: string) => void;
}

/** How long to wait for the other members. Then the setting fails, and so does its trial. */
const TURN_MS = 120_000;
/** A member counts as unhealthy if it does not answer in this time. An election is shorter. */
const HEALTH_MS = 12_000;
/** How long the others have to wait for a member that does not come back. */
const START_MS = 60_000;
const RETRY_MS = 1_000;

function flagsOf(config: MachineConfig | undefined): Readonly<Record<string, string>> {
  return config?.cluster.etcd?.extraArgs ?? {};
}

/** Returns the setting for `cluster.etcd.extraArgs`. A member reads them whenever it starts. */
export function etcdFlagsSetting(deps: EtcdFlagsDeps): Setting<ReturnType<typeof flagsOf>> {
  const { config, services, access, log } = deps;
  return {
    name: "etcdFlags",
    plan: flagsOf,
    async apply(flags, previous, signal) {
      if (previous === undefined || isDeepStrictEqual(flags, previous)) return;
      if (services.status("etcd")?.state !== "Running") return;
      const isWanted = () => isDeepStrictEqual(flagsOf(config.running.value?.config), flags);
      const restart = async () => {
        log("restarting etcd because its flags have changed");
        await services.restartIfRunning("etcd");
        const isOver = () => services.status("etcd")?.up === true || !isWanted();
        await pollUntil(isOver, { pauseMs: RETRY_MS / 4, limitMs: START_MS, signal });
      };
      // The cluster loses nothing by the restart of a member that does not work.
      if (await countMembers(access, signal) <= 1) return await restart();
      const logWait = logChanges(log);
      await retry(() => inTurn(access, restart, signal), {
        isRetriable: isWanted,
        onRetry: (error) => logWait(`waiting to restart etcd: ${messageOf(error)}`),
        pauseMs: RETRY_MS,
        limitMs: TURN_MS,
        signal,
      });
    },
  };
}

/** Returns the size of the cluster, or 0 if this member does not work. */
function countMembers(access: EtcdFlagsDeps["access"], signal: AbortSignal): Promise<number> {
  return retry(async () => {
    using etcd = await access.local();
    await checkHealth(etcd, { signal, timeoutMs: HEALTH_MS / 4 });
    return (await listMembers(etcd, { signal })).length;
  }, { pauseMs: RETRY_MS, limitMs: HEALTH_MS, signal }).catch(() => 0);
}

/**
 * Runs `work` with the lock of upgrades.
 *
 * @throws {Error} if the lock is not free, or a member is not healthy
 */
async function inTurn(
  access: EtcdFlagsDeps["access"],
  work: () => Promise<void>,
  signal: AbortSignal,
): Promise<void> {
  using etcd = await access.any(signal);
  const at = (endpoints: readonly string[]) => access.at(endpoints);
  const check = async (held: AbortSignal) => {
    await checkQuorum(etcd, { at, preserve: true, what: "a restart" }, held);
  };
  const lock = await acquireUpgradeLock(etcd, check, { signal, waitMs: START_MS });
  try {
    await work();
  } finally {
    lock.release();
    await lock.ended;
  }
}
