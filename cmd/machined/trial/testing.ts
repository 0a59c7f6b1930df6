/**
 * A machine for tests that applies changes, with a real directory as STATE. The test decides the
 * verdict of each trial.
 */
import { join } from "node:path";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { until } from "$lib/grpc/testing.ts";
import { FakeClock } from "$lib/service/testing.ts";
import { type ConfigTaskDeps, loadConfig } from "../config/load.ts";
import type { ApplyMode } from "../config/state.ts";
import type { StateFileName } from "../config/state_volume.ts";
import { ConfigStore, SavedConfig } from "../config/store.ts";
import { preflightChecks } from "../preflight/checks.ts";
import { ConfigChanges } from "./changes.ts";

/** A volume on which all writes fail after the first `writesLeft`. */
class FailingVolume extends SavedConfig {
  writesLeft = Infinity;

  #count(): void {
    if (this.writesLeft-- <= 0) throw new Error("the disk failed");
  }

  override async save(text: string): Promise<void> {
    this.#count();
    await super.save(text);
  }

  override async saveFile(name: StateFileName, text: string): Promise<void> {
    this.#count();
    await super.saveFile(name, text);
  }

  override async removeFile(name: StateFileName): Promise<void> {
    this.#count();
    await super.removeFile(name);
  }
}

/**
 * Returns a machine whose STATE has the configuration `text`. The option `source` of its `boot()`
 * is the configuration that `talos.config` serves.
 */
// deno-lint-ignore explicit-module-boundary-types
export async function machineWith(text: string) {
  const directory = await Deno.makeTempDir({ prefix: "state-" });
  await Deno.writeTextFile(join(directory, "config.yaml"), text);
  return {
    directory,
    boot: (options = {}) => boot(directory, options),
    [Symbol.asyncDispose]: () => Deno.remove(directory, { recursive: true }),
  };
}

async function boot(directory: string, { image = "a", writesLeft = Infinity, source = "" }) {
  const savedConfig = Object.assign(new FailingVolume(directory), { writesLeft });
  await savedConfig.open("/dev/test");
  const config = new ConfigStore();
  config.history.image = image;
  const clock = new FakeClock();
  const reboots: string[] = [];
  const lines: string[] = [];
  const log = (line: string) => void lines.push(line);
  const api = Promise.withResolvers<void>();
  let open: ((cause?: string) => void) | undefined;
  const changes = new ConfigChanges({
    config,
    savedConfig,
    clock,
    log,
    checks: preflightChecks(),
    prepareState: () => Promise.resolve(),
    power: { request: (_, origin) => void reboots.push(origin) },
    judge: {
      baseline: () => Promise.resolve({ services: ["trustd"] }),
      verdict: () => new Promise((resolve) => open = (cause) => resolve({ cause })),
      untilApiIsUp: () => api.promise,
    },
  });
  const cmdline = KernelCmdline.parse(source && "talos.config=http://source");
  const fetchConfig = () => Promise.resolve(new TextEncoder().encode(source));
  const deps = { config, savedConfig, log, cmdline, fetchConfig, releases: {} };
  await loadConfig(deps as unknown as ConfigTaskDeps).run(new AbortController().signal);
  await changes.resume();
  const isOver = () => config.pending.value?.trial === undefined;
  return {
    config,
    savedConfig,
    changes,
    clock,
    reboots,
    lines,
    apiIsUp: () => api.resolve(),
    apply: (text: string, mode: ApplyMode | "auto" = "auto", options = {}) =>
      changes.apply(new TextEncoder().encode(text), mode, options),
    /** Ends the trial, if there is one. The trial fails if a cause is given. */
    async decide(cause?: string) {
      open?.(cause);
      await until("the trial is over", isOver);
    },
    /** Returns the running text, and the state of each change. */
    status: () => [
      config.running.value?.text,
      config.pending.value?.changes.map(({ state }) => state).join(" "),
    ],
  };
}
