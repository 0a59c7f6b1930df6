import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import type { NetworkStatus } from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { testVolume } from "../config/testing.ts";
import { StableName } from "./stable_name.ts";

/** Returns the name of a machine that starts with one card, and with or without STATE. */
function boot(hardwareAddr: string, directory?: string): Promise<string> {
  const links = {
    eth0: { kind: "", hardwareAddr },
    cni0: { kind: "bridge", hardwareAddr: `${Math.random()}` },
  };
  return new StableName({
    volume: testVolume(directory ?? "", () => directory !== undefined),
    uuid: undefined,
    network: new Latest({ links } as unknown as NetworkStatus),
  }).get();
}

const CARD = "52:54:00:00:00:01";
const OTHER = "52:54:00:00:00:02";

Deno.test("StableName follows the hardware without STATE", async () => {
  assert.match(await boot(CARD), /^talos-[a-z\d]{3}-[a-z\d]{3}$/);
  assert.equal(await boot(CARD), await boot(CARD));
  assert.notEqual(await boot(CARD), await boot(OTHER));
});

Deno.test("StableName keeps its name with another card", async () => {
  await using directory = await tempDir();
  await boot(CARD, directory.path);
  assert.equal(await boot(OTHER, directory.path), await boot(CARD));
});
