import assert from "node:assert/strict";
import type { NetworkStatus } from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { StableName } from "./stable_name.ts";

/** Returns the name of a machine that starts with one card, and with or without STATE. */
function boot(hardwareAddr: string, directory?: string, isUsed = true): Promise<string> {
  const links = {
    eth0: { kind: "", hardwareAddr },
    cni0: { kind: "bridge", hardwareAddr: `${Math.random()}` },
  };
  return new StableName({
    directory: directory ?? "",
    available: () => directory !== undefined,
    uuid: undefined,
    network: new Latest({ links } as unknown as NetworkStatus),
  }).get(isUsed);
}

const [CARD, OTHER] = ["52:54:00:00:00:01", "52:54:00:00:00:02"];

Deno.test("StableName follows the hardware without STATE", async () => {
  assert.match(await boot(CARD), /^talos-[a-z\d]{3}-[a-z\d]{3}$/);
  assert.equal(await boot(CARD), await boot(CARD));
  assert.notEqual(await boot(CARD), await boot(OTHER));
});

for (const isUsed of [true, false]) {
  const title = isUsed
    ? "keeps the name from a release that ignored the setting"
    : "keeps a new name";
  Deno.test(`StableName ${title}, also with another card`, async () => {
    const directory = await Deno.makeTempDir();
    try {
      await Deno.writeTextFile(`${directory}/host-entry`, "10.0.0.5 talos-10-0-0-5\n");
      await boot(CARD, directory, isUsed);
      assert.equal(await boot(OTHER, directory), isUsed ? "talos-10-0-0-5" : await boot(CARD));
    } finally {
      await Deno.remove(directory, { recursive: true });
    }
  });
}
