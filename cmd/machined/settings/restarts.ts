/** Restarts the services that read their settings only when they start. */
import { weak } from "$lib/cosi/mod.ts";
import { HostnameStatus, NodeAddress } from "$lib/resources/mod.ts";
import type { ServiceManager } from "$lib/service/mod.ts";
import type { Setting, Settings } from "./setting.ts";

/**
 * The runtimes in the order of their restart. The containers of a later one need the earlier ones
 * to stop and start.
 */
const RUNTIMES = ["containerd", "cri"];
/** How long to wait until a restarted containerd responds. */
const RUNTIME_MS = 60_000;

/**
 * Restarts each service whose `isOutdated()` says so, once the other settings are applied. So a
 * service restarts only once for a change. Failed services are tried again, too.
 */
export function restartsSetting(
  services: Pick<ServiceManager, "list" | "restartIfOutdated" | "retryFailed" | "waitUp">,
  settings: Pick<Settings, "untilOthersApplied">,
): Setting {
  const setting: Setting = {
    name: "restarts",
    inputs: [weak(HostnameStatus), weak(NodeAddress)],
    async plan(config, pass) {
      const network = [...await pass.list(HostnameStatus), ...await pass.list(NodeAddress)];
      return [config, network.map(({ spec }) => spec)];
    },
    async apply(_spec, _previous, signal) {
      const ids = services.list().map(({ id }) => id);
      for (const id of new Set([...RUNTIMES.filter((id) => ids.includes(id)), ...ids])) {
        await settings.untilOthersApplied(setting, signal);
        if (!await services.restartIfOutdated(id) || !RUNTIMES.includes(id)) continue;
        // The service reports why it does not start.
        await services.waitUp([id], { timeoutMs: RUNTIME_MS, signal }).catch(() => {});
      }
      services.retryFailed();
    },
  };
  return setting;
}
