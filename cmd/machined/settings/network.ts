/** The setting `machine.network`, which networkd carries out. */
import { isDeepStrictEqual } from "node:util";
import { systemClock } from "$lib/clock/mod.ts";
import type { NetworkSection } from "$lib/daemon/mod.ts";
import type { NetworkStatus } from "$lib/resources/mod.ts";
import type { Latest } from "$lib/service/mod.ts";
import { clusterNetwork } from "../config/cluster_network.ts";
import type { NetworkInput } from "../process/daemons.ts";
import type { Setting } from "./setting.ts";
import type { StableName } from "./stable_name.ts";

/** Time for the response to the client's request, which may need the present address. */
const RESPONSE_MS = 500;
/** How long to wait until networkd has made the changes. It may be restarting. */
const NETWORKD_MS = 30_000;

/** Passes the section to networkd. After a change, waits until networkd reports the result. */
export function networkSetting(
  input: Latest<NetworkInput>,
  status: Latest<NetworkStatus>,
  stable: Pick<StableName, "get">,
): Setting<
  Pick<Required<NetworkInput>, "network" | "serviceSubnet"> & { readonly isStable: boolean }
> {
  return {
    name: "network",
    plan: (config) => ({
      network: config.machine.network ?? {},
      serviceSubnet: clusterNetwork(config).serviceSubnets[0]!,
      isStable: config.machine.features?.stableHostname ?? false,
    }),
    async apply({ network, serviceSubnet, isStable }, previous, signal) {
      const links = (one: NetworkSection) => [one.interfaces, one.linkAliases];
      if (previous && !isDeepStrictEqual(links(network), links(previous.network))) {
        await systemClock.sleep(RESPONSE_MS, signal);
      }
      const revision = (input.value?.revision ?? 0) + 1;
      const stableName = await stable.get();
      input.set({ network, serviceSubnet, revision, ...isStable ? { stableName } : {} });
      // The boot waits for the services that need the network.
      if (revision === 1) return;
      const limit = AbortSignal.any([signal, AbortSignal.timeout(NETWORKD_MS)]);
      for await (const reported of status.watch(limit)) if (reported.revision === revision) return;
      throw new Error(
        'Cannot change the network: networkd is not responding; see "talosctl logs networkd"',
      );
    },
  };
}
