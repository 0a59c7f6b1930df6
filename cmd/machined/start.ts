/** Starts the controllers and the other background work of a node. */
import { messageOf } from "$lib/text/mod.ts";
import { nodeControllers } from "./controllers.ts";
import type { Assembly } from "./assembly.ts";
import { hostNames } from "./identity/names.ts";
import { knownTalosDisks } from "./disk/block_devices.ts";
import { ConsolePage, outputLog, writeConsole } from "./init/console.ts";
import { hostPodImages, pullAhead } from "./kubernetes/control_plane/pull_ahead.ts";
import type { Machine, Parts } from "./machine.ts";
import { nodeServices } from "./services.ts";
import { nodeSettings } from "./settings.ts";

const PAGE_PERIOD_MS = 5_000;
const FOREVER = new AbortController().signal;

/** Returns the page on the console. Sequences and services do not run yet. */
export async function startMachine({ machine, parts }: Assembly): Promise<ConsolePage> {
  const { containers, log, runtime } = machine;
  for (const controller of nodeControllers(machine, parts)) {
    runtime.controllers.register(controller);
  }
  machine.services.load(...nodeServices(machine));
  machine.settings.add(...nodeSettings(machine, parts));
  machine.identity.keep(FOREVER);
  await machine.releases.readLastFailure();
  await runtime.start(FOREVER);
  pullAhead({ state: runtime.state, images: hostPodImages(containers), log }, FOREVER)
    .catch((error) => log(`Cannot pre-pull images: ${messageOf(error)}`));
  return showConsolePage(machine, parts);
}

function showConsolePage(machine: Machine, { stage, rootCauses }: Parts): ConsolePage {
  const page = new ConsolePage({
    summary: () => ({
      ...hostNames(machine.config.running.value?.config),
      stage: stage.name,
      version: machine.host.version,
      fingerprint: machine.identity.fingerprint,
      lastError: machine.lastFailure,
      talosDisks: knownTalosDisks(),
      // The page has its own text for maintenance mode.
      problems: rootCauses.value?.filter(({ code }) => code !== "config.missing") ?? [],
      maintenance: machine.identity.inMaintenance && machine.config.saved.fault === undefined,
    }),
    write: machine.host.platform.has.kernel ? writeConsole : outputLog,
  });
  page.keep(PAGE_PERIOD_MS, FOREVER);
  return page;
}
