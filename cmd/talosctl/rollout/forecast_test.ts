import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import type { MachineConfig } from "$lib/config/mod.ts";
import { PlacementEffectSchema } from "$proto/cluster/cluster_pb.ts";
import { testState } from "../testing/states.ts";
import { identityForecast, nodeEdit, placementForecast } from "./forecast.ts";

function config(machine: object = {}): MachineConfig {
  return { machine: { type: "worker", ...machine }, cluster: {} } as MachineConfig;
}

/** Returns the forecast for two workers, of which the first gets these settings. */
function identity(network: object, force = false) {
  const changed = { state: testState("w1"), before: config(), after: config({ network }) };
  return identityForecast([changed, { state: testState("w2") }], { force });
}

Deno.test("identityForecast() refuses the name and the address of another node without --force", () => {
  assert.match(identity({ hostname: "W2.corp" }).refusals.join(), /name w2 of w2; .*--force/);
  const interfaces = [{ interface: "eth0", cidr: "10.0.0.2/24" }];
  assert.match(identity({ interfaces }).refusals.join(), /address 10\.0\.0\.2 of w2/);
  assert.deepEqual(identity({ hostname: "w2" }, true).refusals, []);
});

Deno.test("identityForecast() says which machine has the address if two entries are swapped", () => {
  const named = (hostname: string) => config({ network: { hostname } });
  const entry = (name: string, machine: string) => (
    { state: { ...testState(machine), name }, before: named(machine), after: named(name) }
  );
  const { refusals, warnings } = identityForecast([entry("w1", "w2"), entry("w2", "w1")], {});
  assert.match(refusals[0] ?? "", /^w1: 10\.0\.0\.2 is the node w2, which has its own entry/);
  assert.deepEqual([refusals.length, warnings], [2, []]);
});

Deno.test("identityForecast() warns about a new name, but not about the present one", () => {
  assert.match(identity({ hostname: "new" }).warnings.join(), /kubectl delete node w1/);
  assert.deepEqual(identity({ hostname: "w1" }), { warnings: [], refusals: [] });
});

Deno.test("identityForecast() does not advise deleting a Node that a worker only claims", () => {
  const state = { ...testState("w1"), listed: testState("w2").listed };
  const renamed = { state, before: config(), after: config({ network: { hostname: "new" } }) };
  assert.match(identityForecast([renamed], {}).warnings.join(), /kubectl delete node NAME"$/);
});

Deno.test("nodeEdit() lists the labels and taints that a node gets and loses", () => {
  const before = config({ nodeLabels: { a: "1", b: "1" } });
  const after = config({ nodeLabels: { a: "2" }, nodeTaints: { gpu: "x:NoExecute" } });
  assert.deepEqual(nodeEdit({ state: testState("w1"), before, after }), [
    { node: "w1", labels: ["a=2", "b"], taints: ["gpu=x:NoExecute"] },
  ]);
});

Deno.test("placementForecast() refuses a workload without a node, unless the flag is given", () => {
  const fields = { workload: "Deployment shop/web", evictedFrom: ["w1", "w1"], stranded: true };
  const effects = [create(PlacementEffectSchema, fields)];
  const { warnings, refusals } = placementForecast(effects, [], {});
  assert.match(warnings.join(), /evicts 2 pods from w1/);
  assert.match(
    refusals.join(),
    /no node is left for pods of Deployment shop\/web.*--skip-workload-check/,
  );
  assert.deepEqual(placementForecast(effects, [], { skipWorkloadCheck: true }).refusals, []);
});

Deno.test("placementForecast() refuses if a namespace could not be checked, except with the flag", () => {
  const skipped = { object: "Namespace evil", reason: "too large", namespace: "evil" };
  const effects = [create(PlacementEffectSchema, { skipped })];
  assert.match(placementForecast(effects, [], {}).refusals.join(), /exempt the namespace evil /);
  const { warnings, refusals } = placementForecast(effects, [], { skipWorkloadCheck: true });
  assert.deepEqual([warnings.length, refusals], [1, []]);
});
