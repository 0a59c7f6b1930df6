import assert from "node:assert/strict";
import { eventually } from "$lib/clock/testing.ts";
import type { NetworkStatus } from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { settle } from "$lib/service/testing.ts";
import type { NetworkInput } from "../process/daemons.ts";
import { networkSetting } from "./network.ts";
import { settingsWorld } from "./testing.ts";

Deno.test("networkSetting() waits for networkd after a change, but not at boot", async () => {
  const input = new Latest<NetworkInput>();
  const status = new Latest<NetworkStatus>();
  await using node = settingsWorld(
    networkSetting(input, status, { get: () => Promise.resolve("talos-a-b") }),
  );
  await node.apply({});
  const applied = node.apply({ network: { hostname: "a" }, features: { stableHostname: true } });
  await eventually(() => input.value?.revision === 2);
  status.set({ revision: 1 } as NetworkStatus);
  await settle();
  assert.deepEqual(node.settings.pending(), ["network"]);
  status.set({ revision: 2 } as NetworkStatus);
  await applied;
  assert.deepEqual(input.value, {
    network: { hostname: "a" },
    revision: 2,
    serviceSubnet: "10.96.0.0/12",
    stableName: "talos-a-b",
  });
});
