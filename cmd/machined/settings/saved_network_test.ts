import assert from "node:assert/strict";
import { eventually } from "$lib/clock/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import type { NetworkStatus } from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { testVolume } from "../config/testing.ts";
import { SavedNetworkValue } from "./saved_network.ts";

Deno.test("SavedNetworkValue saves each new entry, and returns the last one as `previous` after a restart", async () => {
  await using directory = await tempDir();
  await Deno.writeTextFile(`${directory.path}/host-entry`, "");
  const content = () => Deno.readTextFileSync(`${directory.path}/host-entry`);
  const network = new Latest<NetworkStatus>();
  const report = (hostEntry: string) => network.set({ hostEntry } as NetworkStatus);
  let isMounted = false;
  const deps = {
    field: "hostEntry",
    volume: testVolume(directory.path, () => isMounted),
    network,
    log: assert.fail,
  } as const;
  const ended = new AbortController();
  const first = new SavedNetworkValue(deps);
  assert.equal(first.previous, "");
  isMounted = true;
  const kept = first.keep(ended.signal);
  report("10.0.0.2 a");
  await eventually(() => content() === "10.0.0.2 a\n");
  assert.equal(first.previous, "");
  // networkd reports an empty entry while it waits for DHCP.
  report("");
  report("10.0.0.3 b");
  await eventually(() => content() === "10.0.0.3 b\n");
  ended.abort();
  await kept;
  assert.equal(new SavedNetworkValue(deps).previous, "10.0.0.3 b");
});
