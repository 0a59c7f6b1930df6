import assert from "node:assert/strict";
import type { KubeClient } from "$lib/kube/mod.ts";
import { conditionFault, readConditions } from "./conditions.ts";

const VOLUME = { apiVersion: "example.com/v1", kind: "Volume" };
const ITEMS = [{ metadata: { name: "data" }, status: { state: "hunter2" } }];

function faultOf(more: object, items: readonly object[] = ITEMS): Promise<string | undefined> {
  const kube = {
    typeOf: (_: string, kind: string) => Promise.resolve(kind === "Volume" ? {} : undefined),
    list: () => Promise.resolve({ items, metadata: {} }),
  };
  const condition = { ...VOLUME, expression: "true", ...more };
  return conditionFault(kube as unknown as KubeClient, condition, {});
}

Deno.test("conditionFault() requires an expression of all objects, and a named one to exist", async () => {
  assert.equal(await faultOf({ expression: "object.status.state != ''" }), undefined);
  assert.equal(await faultOf({ expression: "false" }, []), undefined);
  assert.equal(await faultOf({ name: "data" }, []), "Volume data does not exist");
  assert.match(`${await faultOf({ kind: "Volum" })}`, /does not serve the kind Volum/);
  assert.match(`${await faultOf({ kind: "Secret" })}`, /Secrets cannot be used/);
});

for (
  const expression of [
    "object.status.state == 'healthy'",
    "object.status.state",
    "int(object.status.state) > 0",
    "object.status[object.status.state] == 1",
    "timestamp(object.status.state) > timestamp(0)",
  ]
) {
  Deno.test(`conditionFault() quotes no value for ${expression}`, async () => {
    const fault = `${await faultOf({ expression })}`;
    assert.match(fault, /Volume data/);
    assert.doesNotMatch(fault, /hunter2/);
  });
}

Deno.test("readConditions() names the entry and the field that is wrong", () => {
  const cases: [object, RegExp][] = [
    [{ expresion: "true" }, /unknown key waitFor\[0\]\.expresion/],
    [{ expression: "object.(" }, /waitFor\[0\]\.expression: /],
    [{ expression: "true", apiVersion: "v1/secrets?" }, /waitFor\[0\]\.apiVersion/],
  ];
  for (const [more, error] of cases) {
    assert.throws(() => readConditions([{ ...VOLUME, ...more }]), error);
  }
});
