import assert from "node:assert/strict";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { ACTIVE_CONFIG, NODE_TIME, Service, TimeStatus } from "$lib/resources/mod.ts";
import { MachineConfigResource } from "./config/store.ts";
import { testConfig } from "./testing.ts";
import { timeStatus, TimeStatusController } from "./runtime.ts";

const isClockRight = () => true;

Deno.test("TimeStatusController updates the status when timed has synchronized the clock", async () => {
  const controller = new TimeStatusController({ isClockRight });
  await using harness = new ControllerHarness(controller);
  await harness.until(TimeStatus, NODE_TIME, (spec) => spec?.synced === false);
  await harness.put(Service, "timed", { running: true, healthy: true });
  await harness.until(TimeStatus, NODE_TIME, (spec) => spec?.synced === true);
  await harness.put(Service, "timed", { running: true, healthy: false });
  await harness.until(TimeStatus, NODE_TIME, (spec) => spec?.synced === false);
});

Deno.test("TimeStatusController reports the clock as synchronized with time.disabled", async () => {
  await using harness = new ControllerHarness(
    new TimeStatusController({ isClockRight }),
  );
  const { text, config } = await testConfig();
  const machine = { ...config.machine, time: { disabled: true } };
  await harness.put(MachineConfigResource, ACTIVE_CONFIG, { text, config: { ...config, machine } });
  await harness.until(TimeStatus, NODE_TIME, (spec) => spec?.synced === true);
});

Deno.test("timeStatus() is synced only if the clock is right, even when timed is healthy", () => {
  const timed = { running: true, healthy: true };
  const status = (isClockRight: boolean) => timeStatus({ config: undefined, timed, isClockRight });
  assert.deepEqual([status(false), status(true)], [{ synced: false }, { synced: true }]);
});
