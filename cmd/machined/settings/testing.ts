/** Runs settings in tests. */
import type { MachineConfig, MachineSection } from "$lib/config/mod.ts";
import { ControllerEngine, MemoryState } from "$lib/cosi/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { type Setting, Settings } from "./setting.ts";
import { publishConfig, type RunningConfig } from "../config/store.ts";

const BASE: MachineConfig = {
  version: "v1alpha1",
  debug: false,
  persist: true,
  machine: { type: "controlplane", token: "", certSANs: [] },
  cluster: { controlPlane: { endpoint: "https://10.0.0.1:6443" }, aescbcEncryptionSecret: "" },
};

type Cluster = Partial<MachineConfig["cluster"]>;

interface SettingsWorld extends AsyncDisposable {
  readonly state: MemoryState;
  readonly settings: Settings;
  /** Replaces the configuration by one with these values under `machine` and `cluster`. */
  set(machine: Partial<MachineSection>, cluster?: Cluster): void;
  /** Like `set`, and waits until the settings have applied it. */
  apply(machine: Partial<MachineSection>, cluster?: Cluster): Promise<void>;
  /** Returns the details of the problems that the settings expect with these values. */
  predict(machine: Partial<MachineSection>): Promise<string[]>;
}

/** Returns a node that has only these settings, and no configuration yet. */
export function settingsWorld(...list: Setting[]): SettingsWorld {
  const state = new MemoryState();
  const engine = new ControllerEngine({ state });
  const running = new Latest<RunningConfig>();
  const settings = new Settings({ running }, engine);
  const over = new AbortController();
  settings.add(...list);
  const ended = Promise.all([engine.run(over.signal), publishConfig(running, state, over.signal)]);
  const configOf = (machine: Partial<MachineSection>, cluster?: Cluster) => (
    { ...BASE, machine: { ...BASE.machine, ...machine }, cluster: { ...BASE.cluster, ...cluster } }
  );
  const set = (machine: Partial<MachineSection>, cluster?: Cluster) => {
    const config = configOf(machine, cluster);
    running.set({ text: JSON.stringify(config), config });
  };
  return {
    state,
    settings,
    set,
    predict: async (machine) =>
      (await settings.predict(configOf(machine))).map(({ detail }) => detail),
    async apply(machine, cluster) {
      set(machine, cluster);
      await settings.untilApplied(AbortSignal.timeout(30_000));
    },
    async [Symbol.asyncDispose]() {
      over.abort();
      await ended;
    },
  };
}
