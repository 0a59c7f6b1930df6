import assert from "node:assert/strict";
import { MemoryState, until } from "$lib/cosi/mod.ts";
import {
  ACTIVE_CONFIG,
  CONFIG_ON_REBOOT,
  CONFIG_ROLLBACK,
  PendingConfig,
  specYaml,
} from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import {
  MachineConfigResource,
  type PendingConfigs,
  publishConfig,
  publishPending,
  type RunningConfig,
} from "./store.ts";
import { testConfig } from "../controllers_testing.ts";

Deno.test("publishConfig() publishes each running configuration with its original text", async () => {
  const state = new MemoryState();
  const running = new Latest<RunningConfig>();
  const over = new AbortController();
  const publishing = publishConfig(running, state, over.signal);
  const { config } = await testConfig();
  const timeout = AbortSignal.timeout(60_000);
  for (const text of ["# first\nversion: v1alpha1\n", "# second\nversion: v1alpha1\n"]) {
    running.set({ text, config });
    await until(
      state,
      MachineConfigResource,
      ACTIVE_CONFIG,
      timeout,
      (spec) => spec?.text === text,
    );
  }
  const resource = await state.resource(MachineConfigResource, ACTIVE_CONFIG);
  assert.equal(resource?.metadata.version, 2);
  assert.equal(specYaml(MachineConfigResource, resource?.spec), "# second\nversion: v1alpha1\n");
  over.abort();
  await publishing;
});

Deno.test("publishPending() publishes the configuration for the next boot until it is discarded", async () => {
  const state = new MemoryState();
  const pending = new Latest<PendingConfigs>({ onReboot: "# next\n", rollback: "# before\n" });
  const over = new AbortController();
  const publishing = publishPending(pending, state, over.signal);
  const timeout = AbortSignal.timeout(5_000);
  const published = (id: string, text: string | undefined) =>
    until(state, PendingConfig, id, timeout, (spec) => spec?.text === text);
  await published(CONFIG_ON_REBOOT, "# next\n");
  await published(CONFIG_ROLLBACK, "# before\n");
  pending.set({ rollback: "# before\n" });
  await published(CONFIG_ON_REBOOT, undefined);
  assert.deepEqual((await state.list(PendingConfig)).map(({ metadata }) => metadata.id), [
    CONFIG_ROLLBACK,
  ]);
  over.abort();
  await publishing;
});
