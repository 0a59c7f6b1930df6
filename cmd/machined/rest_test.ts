import assert from "node:assert/strict";
import { REST_TIMES } from "$lib/clock/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import type { ProblemCode } from "$lib/problems/mod.ts";
import {
  ConfigChange,
  type NetworkStatus,
  NODE_UPGRADE,
  ProblemResource,
  UpgradeStatus,
} from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { FakeClock, settle } from "$lib/service/testing.ts";
import { restController } from "./rest.ts";

const LINK = {
  index: 2,
  type: "ether",
  kind: "",
  hardwareAddr: "52:54:00:12:34:56",
  mtu: 1500,
  operationalState: "up",
  linkState: true,
  master: "",
};

function networkWith(links: NetworkStatus["links"]): NetworkStatus {
  const empty = { addresses: {}, routes: {}, resolvers: {}, hostnames: {}, nodeAddresses: {} };
  return { ...empty, hostEntry: "", links: { eth0: LINK, ...links } };
}

/** Returns a node that has come to rest. */
async function restingNode() {
  const clock = new FakeClock();
  let restFromMs = Infinity;
  const endRest = () => restFromMs = clock.monotonic() + REST_TIMES.quietMs;
  const config = new Latest({});
  const network = new Latest(networkWith({}));
  const controller = restController({ times: REST_TIMES, endRest }, { config, network });
  const world = new ControllerHarness(controller, { clock });
  /** Returns whether the node rests after each of these steps of ten seconds. */
  const restsDuring = async (steps: number) => {
    const answers = new Set<boolean>();
    for (let step = 0; step < steps; step++) {
      await settle();
      await clock.advance(10_000);
      answers.add(clock.monotonic() >= restFromMs);
    }
    return [...answers];
  };
  assert.deepEqual(await restsDuring(9), [false, true]);
  const dispose = () => world[Symbol.asyncDispose]();
  return { world, config, network, restsDuring, [Symbol.asyncDispose]: dispose };
}

function problem(code: ProblemCode) {
  return { code, subject: "etcd", detail: "", startedMs: performance.now() };
}

Deno.test("restController() lets a node rest with pods and with a minor problem", async () => {
  await using node = await restingNode();
  const pods = { cni0: { ...LINK, kind: "bridge" }, veth1: { ...LINK, kind: "veth" } };
  node.network.set(networkWith(pods));
  await node.world.put(ProblemResource, "a", problem("service.restarted"));
  assert.deepEqual(await node.restsDuring(3), [true]);
});

Deno.test("restController() ends the rest once for a lost carrier or a configuration", async () => {
  await using node = await restingNode();
  node.network.set(networkWith({ eth0: { ...LINK, linkState: false } }));
  assert.deepEqual(await node.restsDuring(9), [false, true]);
  node.config.set({});
  assert.deepEqual(await node.restsDuring(9), [false, true]);
});

Deno.test("restController() prevents the rest until a failure is over", async () => {
  await using node = await restingNode();
  await node.world.put(ProblemResource, "a", problem("service.down"));
  assert.deepEqual(await node.restsDuring(15), [false]);
  await node.world.put(ProblemResource, "a", problem("service.restarted"));
  assert.deepEqual(await node.restsDuring(9), [false, true]);
});

Deno.test("restController() prevents the rest during the trial of a release", async () => {
  await using node = await restingNode();
  await node.world.put(UpgradeStatus, NODE_UPGRADE, { state: "trial" } as never);
  assert.deepEqual(await node.restsDuring(15), [false]);
});

Deno.test("restController() prevents the rest during the trial of a configuration", async () => {
  await using node = await restingNode();
  await node.world.put(ConfigChange, "2", { state: "trial" } as never);
  assert.deepEqual(await node.restsDuring(15), [false]);
});
