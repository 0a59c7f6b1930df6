import assert from "node:assert/strict";
import { aborted } from "$lib/clock/mod.ts";
import { eventually } from "$lib/clock/testing.ts";
import { put } from "$lib/cosi/mod.ts";
import { DEFAULT_ADDRESS, NodeAddress } from "$lib/resources/mod.ts";
import { type Service, ServiceManager } from "$lib/service/mod.ts";
import { restartsSetting } from "./restarts.ts";
import { settingsWorld } from "./testing.ts";

/** A node with three services, of which those in `outdated` need a restart. */
async function runningNode() {
  const outdated = new Set<string>();
  const done: string[] = [];
  const services = new ServiceManager();
  services.load(...["apid", "cri", "kubelet"].map((id): Service => ({
    id,
    isOutdated: () => outdated.has(id),
    async run(signal, report) {
      outdated.delete(id);
      done.push(`start ${id}`);
      report.running("");
      await aborted(signal);
    },
  })));
  const world = settingsWorld({
    name: "slow",
    plan: ({ machine }) => machine.env,
    async apply() {
      await new Promise((resolve) => setTimeout(resolve, 20));
      done.push("slow setting");
    },
  });
  world.settings.add(restartsSetting(services, world.settings));
  services.start();
  await world.apply({});
  done.length = 0;
  return Object.assign(world, { outdated, done, services });
}

Deno.test("restartsSetting() restarts only outdated services, after the other settings, containerd first", async () => {
  await using node = await runningNode();
  node.outdated.add("apid").add("cri");
  await node.apply({ env: { A: "b" } });
  await node.services.waitUp(["apid"]);
  assert.deepEqual(node.done, ["slow setting", "start cri", "start apid"]);
});

Deno.test("restartsSetting() follows a new address, but starts no service that was stopped", async () => {
  await using node = await runningNode();
  await node.services.stop("cri");
  node.outdated.add("cri").add("kubelet");
  await put(node.state, NodeAddress, DEFAULT_ADDRESS, { addresses: ["10.0.0.2/24"] });
  await eventually(() => node.done.length > 0);
  assert.deepEqual(node.done, ["start kubelet"]);
});

Deno.test("restartsSetting() tries a failed service again after a change", async () => {
  await using node = await runningNode();
  let starts = 0;
  node.services.load({ id: "etcd", run: () => Promise.reject(new Error(`failure ${++starts}`)) });
  node.services.start("etcd");
  await eventually(() => node.services.status("etcd")?.state === "Waiting");
  await node.apply({ env: { A: "b" } });
  await new Promise((resolve) => setTimeout(resolve, 0));
  assert.equal(starts, 2);
  await node.services.stop();
});
