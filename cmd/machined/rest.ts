/** Decides which states of the node and of its network end the rest, in which polls are slow. */
import type { Polls } from "$lib/clock/mod.ts";
import { isPhysical } from "$lib/config/device_selector.ts";
import { type Controller, weak } from "$lib/cosi/mod.ts";
import {
  ConfigChange,
  currentProblems,
  type NetworkStatus,
  ProblemResource,
  UpgradeStatus,
} from "$lib/resources/mod.ts";
import type { Latest } from "$lib/service/mod.ts";
import { currentTrial } from "./config/change_status.ts";

/**
 * Returns the controller that keeps the node from resting during a trial, and while it has a
 * problem that is not minor. A change of the configuration or of the node's own network ends the
 * rest once.
 */
export function restController(
  polls: Pick<Polls, "endRest" | "times">,
  { config, network }: {
    readonly config: Latest<unknown>;
    readonly network: Latest<NetworkStatus>;
  },
): Controller {
  return {
    name: "runtime.RestController",
    inputs: [weak(ProblemResource), weak(ConfigChange), weak(UpgradeStatus)],
    outputs: [],
    async run(rt) {
      rt.wakeOn(config);
      rt.wakeOn(network);
      let last: { readonly config: unknown; readonly network: string } | undefined;
      for await (const pass of rt.passes()) {
        const now = { config: config.value, network: ownNetwork(network.value) };
        const hasChanged = now.config !== last?.config || now.network !== last?.network;
        last = now;
        const problems = await currentProblems(pass, { unconfirmed: true });
        const isFailing = problems.some(({ type }) => !type.isMinor);
        const isOnTrial = await currentTrial(pass) !== "";
        if (hasChanged || isFailing || isOnTrial) polls.endRest();
        if (isFailing || isOnTrial) pass.requeueAfter(polls.times.quietMs / 2);
      }
    },
  };
}

/** Returns as JSON the parts of the network that do not change when pods start and stop. */
function ownNetwork(status: NetworkStatus | undefined): string {
  if (!status) return "";
  const { links, routes, hostnames, nodeAddresses, resolvers } = status;
  const cards = Object.entries(links).filter(([name, { kind }]) => isPhysical({ name, kind }));
  const defaultRoutes = Object.values(routes).filter(({ destination }) =>
    destination.endsWith("/0")
  );
  return JSON.stringify([cards, defaultRoutes, hostnames, nodeAddresses, resolvers]);
}
