import assert from "node:assert/strict";
import type { MachineConfig, PlannedChange } from "$lib/config/mod.ts";
import type { Lease } from "$lib/kube/mod.ts";
import { changedComponents, settingsHashes, standbyWarnings } from "./leaders.ts";

function lease(holderIdentity: string, ageMs = 0): Lease {
  const renewTime = new Date(Date.now() - ageMs).toISOString();
  const spec = { holderIdentity, renewTime, leaseDurationSeconds: 15 };
  return { metadata: { name: "a", resourceVersion: "1" }, spec };
}

Deno.test("changedComponents() returns only the components whose section has changed", () => {
  const changed = (...fields: string[]) =>
    changedComponents(
      fields.map((field) => ({ path: field.split(".") }) as object as PlannedChange),
    );
  assert.deepEqual(changed("cluster.apiServer.image", "machine.sysctls"), []);
  assert.deepEqual(changed("cluster.scheduler.config.profiles"), ["kube-scheduler"]);
  assert.deepEqual(changed("cluster.controllerManager"), ["kube-controller-manager"]);
});

Deno.test("standbyWarnings() warns about each component whose lease another node holds", async () => {
  const leases = { "kube-scheduler": lease("cp1_a"), "kube-controller-manager": lease("cp10_b") };
  assert.deepEqual(
    await standbyWarnings(Object.keys(leases), "cp1", (name) => Promise.resolve(leases[name])),
    [
      "the new kube-controller-manager settings are untested until this node takes over the " +
      "leader lease from cp10",
    ],
  );
});

Deno.test("standbyWarnings() returns nothing when leader election is off", async () => {
  for (const found of [undefined, lease(""), lease("cp2_a", 60_000)]) {
    assert.deepEqual(
      await standbyWarnings(["kube-scheduler"], "cp1", () => Promise.resolve(found)),
      [],
    );
  }
});

Deno.test("standbyWarnings() doesn't vouch for settings when the lease is unreadable", async () => {
  const [warning = ""] = await standbyWarnings(["kube-scheduler"], "cp1", () => Promise.reject());
  assert.match(warning, /kube-scheduler settings are untested unless/);
});

Deno.test("settingsHashes() changes with a component's settings and with the token", () => {
  const hashes = (token: string, cluster: object) =>
    settingsHashes({ machine: { token }, cluster } as MachineConfig);
  const plain = hashes("a", {});
  const changed = hashes("a", { scheduler: { extraArgs: { v: "2" } } });
  assert.equal(changed["cluster.controllerManager"], plain["cluster.controllerManager"]);
  assert.notEqual(changed["cluster.scheduler"], plain["cluster.scheduler"]);
  assert.notEqual(hashes("b", {})["cluster.scheduler"], plain["cluster.scheduler"]);
});
