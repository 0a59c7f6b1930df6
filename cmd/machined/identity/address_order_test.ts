import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { testVolume } from "../config/testing.ts";
import { keepAddressOrder } from "./address_order.ts";

Deno.test("keepAddressOrder() writes the value that v0.5.0 expects", async () => {
  await using directory = await tempDir();
  const volume = testVolume(directory.path);
  await keepAddressOrder(volume, assert.fail).run(new AbortController().signal);
  assert.equal(await volume.file("address-order").read(), "origin");
});
