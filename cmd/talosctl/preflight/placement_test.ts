import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { PlacementEffectSchema } from "$proto/cluster/cluster_pb.ts";
import { RpcError } from "../client/errors.ts";
import { testState } from "$lib/rollout/testing.ts";
import { nodeEdit } from "../rollout/node_edit.ts";
import { checkPlacement } from "./placement.ts";
import { runCheck, workerConfig } from "./testing.ts";

const before = workerConfig({ nodeLabels: { a: "1", b: "1" } });
const after = workerConfig({ nodeLabels: { a: "2" }, nodeTaints: { gpu: "x:NoExecute" } });

/** Runs the check against a control plane that responds with this effect or error. */
function check(answer: MessageInitShape<typeof PlacementEffectSchema> | Error, skip = false) {
  const placement = () =>
    answer instanceof Error
      ? Promise.reject(answer)
      : Promise.resolve([create(PlacementEffectSchema, answer)]);
  const nodes = [{ state: testState("w1"), before, after }];
  return runCheck(checkPlacement, nodes, { calls: { placement }, skipWorkloadCheck: skip });
}

Deno.test("nodeEdit() lists the labels and taints that a node gets and loses", () => {
  assert.deepEqual(nodeEdit({ before, after }), {
    labels: ["a=2", "b"],
    taints: ["gpu=x:NoExecute"],
  });
});

Deno.test("checkPlacement() refuses a workload without a node, unless the flag is given", async () => {
  const effect = { workload: "Deployment shop/web", evictedFrom: ["w1", "w1"], stranded: true };
  const { warnings, refusals } = await check(effect);
  assert.match(warnings.join(), /will evict 2 pods from w1/);
  assert.match(
    refusals.join(),
    /no node could run the pods for Deployment shop\/web.*--skip-workload/,
  );
  assert.deepEqual((await check(effect, true)).refusals, []);
});

Deno.test("checkPlacement() says so when only some pods would have no node", async () => {
  const { refusals } = await check({ workload: "StatefulSet a/db", stranded: true, partly: true });
  assert.match(refusals.join(), /no node could run some of the pods for StatefulSet a\/db;/);
});

Deno.test("checkPlacement() only warns about a namespace that could not be checked", async () => {
  const skipped = { object: "Namespace evil", reason: "too large", namespace: "evil" };
  const { warnings, refusals } = await check({ skipped });
  assert.match(warnings.join(), /^cannot check how .*Namespace evil/);
  assert.deepEqual(refusals, []);
});

Deno.test("checkPlacement() leaves an error to the caller, which turns it into a warning", async () => {
  await assert.rejects(check(new RpcError("Aborted", "too slow")), /too slow/);
});
