import assert from "node:assert/strict";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { PLATFORM_METADATA, PlatformMetadata } from "$lib/resources/mod.ts";
import { platformNameController } from "./without_cloud.ts";

Deno.test("platformNameController() publishes the name of the platform", async () => {
  await using world = new ControllerHarness(platformNameController("container"));
  assert.equal((await world.until(PlatformMetadata, PLATFORM_METADATA))?.platform, "container");
});
