/** Tests PID 1's memory use, `why` and a rollout when a tenant's objects have huge lists. */
// @size long
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { countersOf } from "../bench/_counters.ts";
import {
  createTenant,
  emptySourcesDeployments,
  emptySourcesPods,
  TENANT,
} from "../support/hostile_objects.ts";
import { say } from "../support/served_images.ts";
import { Shop, workload } from "./_shop.ts";
import { type ContainerCluster, containerTest, eventually } from "./containers.ts";

const CONTROL_PLANE = "test-master-1";
const MAX_MIB = 200;
const BROKEN = workload("broken", { script: "echo no database; exit 1", probe: "false" });

/** Samples the anonymous memory of the control plane's daemons until it is disposed of. */
function watchMemory(cluster: ContainerCluster) {
  const peakMib = new Map<string, number>();
  const over = new AbortController();
  const sampling = (async () => {
    while (!over.signal.aborted) {
      // A process can end while its counters are read.
      const counters = await countersOf(cluster, { node: CONTROL_PLANE, baseline: "none" })
        .catch(() => []);
      for (const [name, { anonymousKb }] of counters) {
        peakMib.set(name, Math.max(peakMib.get(name) ?? 0, Math.round(anonymousKb / 1024)));
      }
      await systemClock.sleep(250);
    }
  })();
  return {
    /** Prints the peaks so far, and asserts that PID 1 is within its limit. */
    check(step: string) {
      const machined = peakMib.get("machined") ?? NaN;
      say(`${step}: machined ${machined} MiB, workloads ${peakMib.get("workloads")} MiB`);
      assert.ok(machined < MAX_MIB, `machined had ${machined} MiB`);
    },
    async [Symbol.asyncDispose]() {
      over.abort();
      await sampling;
    },
  };
}

containerTest("a tenant's empty list entries neither fill PID 1 nor hide a failure", async () => {
  await using shop = await Shop.start({ blank: true, masters: 1, workers: 1 });
  const { cluster, operator } = shop;
  await shop.apply([BROKEN]);
  await using memory = watchMemory(cluster);
  await operator.run(["why"]);
  memory.check("before");

  using kube = await cluster.kubeClient();
  await createTenant(kube, [
    ...emptySourcesDeployments(120),
    ...emptySourcesPods(260, CONTROL_PLANE),
  ]);
  memory.check("created");

  await eventually(async () => {
    const { code, text } = await operator.run(["why", "--all"]);
    assert.equal(code, 2, text);
    assert.match(text, /shop\/broken has 0 of 1 pods ready/);
  }, 180_000);
  memory.check("why");

  const extraArgs = { "image-gc-high-threshold": "90" };
  operator.write("all/harmless.yaml", { machine: { kubelet: { extraArgs } } });
  const { end, text } = await shop.sync();
  memory.check("rollout");
  if (end !== "done") assert.match(text, new RegExp(`exempt the namespace ${TENANT} `));
}, { size: "long" });
