import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { testVolume } from "../config/testing.ts";
import { addressOrder, keepAddressOrder } from "./address_order.ts";

for (const [node, order] of [["a new", "origin"], ["an upgraded", "text"]]) {
  Deno.test(`addressOrder() is always by ${order} on ${node} node`, async () => {
    await using directory = await tempDir();
    const volume = testVolume(directory.path);
    const key = volume.file("kubelet-client.pem");
    if (order === "text") await key.write("key");
    assert.equal(addressOrder(volume), order);
    await keepAddressOrder(volume, assert.fail).run(new AbortController().signal);
    await key.write("key");
    assert.equal(addressOrder(volume), order);
    await key.remove();
    assert.equal(addressOrder(volume), order);
  });
}
