import assert from "node:assert/strict";
import { createSecrets, generateConfig } from "$lib/config/mod.ts";
import { replacedKey } from "./config_history.ts";

Deno.test("replacedKey() finds the previous CA in each step of a rotation", async () => {
  const now = new Date();
  const [secrets, { ca: next }] = [await createSecrets({ now }), await createSecrets({ now })];
  const input = { clusterName: "test", endpoint: "https://10.5.0.1:6443", secrets };
  const first = generateConfig("controlplane", input);
  const step = (ca: typeof next, ...accepted: (typeof next)[]) => ({
    ...first,
    machine: { ...first.machine, ca, acceptedCAs: accepted.map(({ crt }) => ({ crt })) },
  });
  for (const earlier of [first, step(secrets.ca, next), step(next, secrets.ca)]) {
    assert.equal(replacedKey(step(next), earlier), "machine.ca");
  }
  assert.equal(replacedKey(step(next), step(next)), undefined);
});
