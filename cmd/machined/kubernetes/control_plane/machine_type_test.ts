import { ControllerHarness } from "$lib/cosi/testing.ts";
import { ACTIVE_CONFIG, MACHINE_TYPE, MachineType } from "$lib/resources/mod.ts";
import { MachineConfigResource } from "../../config/store.ts";
import { testConfig } from "../../testing.ts";
import { MachineTypeController } from "./config.ts";

Deno.test("MachineTypeController reports unknown, then the type in the configuration", async () => {
  await using world = new ControllerHarness(new MachineTypeController());
  await world.until(MachineType, MACHINE_TYPE, (type) => type === "unknown");
  for (const kind of ["init", "controlplane", "join"] as const) {
    await world.put(MachineConfigResource, ACTIVE_CONFIG, await testConfig(kind));
    await world.until(MachineType, MACHINE_TYPE, (type) => type === kind);
  }
  await world.remove(MachineConfigResource, ACTIVE_CONFIG);
  await world.until(MachineType, MACHINE_TYPE, (type) => type === "unknown");
});
