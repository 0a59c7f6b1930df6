import assert from "node:assert/strict";
import { type KubeClient, TYPES } from "$lib/kube/mod.ts";
import { Scan } from "./scan.ts";
import { eachWorkload } from "./workload.ts";

Deno.test("eachWorkload() leaves out the Deployment of a probe, but none of a tenant", async () => {
  const items = ["kube-node-lease", "shop"]
    .map((namespace) => ({ metadata: { namespace, name: "talos-probe-1" } }));
  const list = (type: unknown) =>
    Promise.resolve({
      items: type === TYPES.deployments ? items : [],
      metadata: { resourceVersion: "" },
    });
  const found = await Array.fromAsync(
    eachWorkload(new Scan({ list } as Pick<KubeClient, "list">, {})),
  );
  assert.deepEqual(found.map(({ metadata }) => metadata.namespace), ["shop"]);
});
