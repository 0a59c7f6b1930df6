import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import type { KubeClient } from "$lib/kube/mod.ts";
import { FailingPodSchema } from "$proto/cluster/cluster_pb.ts";
import { Dependencies } from "./dependencies.ts";
import { Scan } from "./scan.ts";
import type { ServiceState } from "./services.ts";
import { NOW_MS, testPod } from "./testing.ts";

/** Links a failure of `shop/web`. The Service `queue` has `endpoints`, but none is ready. */
async function linked(endpoints: number, fields: { reason: string; excerpt?: string[] }) {
  const queue: ServiceState = {
    metadata: { namespace: "shop", name: "queue" },
    spec: { selector: { app: "queue" } },
    endpoints,
    targets: [],
  };
  const objects = { services: [queue], labeled: [], suspects: [] };
  const dependencies = await Dependencies.find(new Scan({} as KubeClient, {}), objects, NOW_MS);
  const failure = create(FailingPodSchema, { ...fields, container: "web" });
  const traits = { namespace: "shop", labels: {}, references: [] };
  return await dependencies.link(traits, failure, testPod());
}

Deno.test("link() follows only the last error in a log to a Service", async () => {
  const reason = "container web exits with code 1";
  const errors = ["ERROR: cannot reach queue:5672", "ERROR: the password was rejected"];
  assert.equal((await linked(0, { reason, excerpt: errors })).dependsOn, "");
  const { dependsOn } = await linked(0, { reason, excerpt: errors.toReversed() });
  assert.equal(dependsOn, "Service shop/queue");
});

Deno.test("link() names a Service without ready endpoints, but not as the cause", async () => {
  const { notes, dependsOn } = await linked(1, { reason: "Readiness probe failed: 503" });
  assert.match(notes, /with no ready endpoints: queue$/);
  assert.equal(dependsOn, "");
});
