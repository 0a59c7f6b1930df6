import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import type { KubeObject } from "$lib/kube/mod.ts";
import {
  BootstrapStatus,
  CONTROL_PLANE,
  K8S_CERTS,
  KubernetesSecrets,
  Manifest,
  MANIFESTS_APPLIED,
  ManifestStatus,
  StaticPod,
} from "$lib/resources/mod.ts";
import { FakeClock } from "$lib/service/testing.ts";
import { putControlPlane, testSecrets } from "../../testing.ts";
import { ManifestApplyController, UserManifest } from "./apply.ts";
import { POLICIES_MANIFEST } from "./network_policies.ts";

function object(kind: string, name: string): KubeObject {
  return { apiVersion: "v1", kind, metadata: { name } };
}

Deno.test("ManifestApplyController waits for the API server and applies each change once, in order", async () => {
  const clock = new FakeClock();
  let ready = false;
  let asked = 0;
  const applied: string[][] = [];
  const controller = new ManifestApplyController({
    checkReady() {
      asked++;
      return ready ? Promise.resolve() : Promise.reject(new Error("starting"));
    },
    apply: (objects) => {
      applied.push(objects.map(({ metadata }) => metadata.name));
      return Promise.resolve([]);
    },
  });
  await using world = new ControllerHarness(controller, { clock });
  await world.put(Manifest, "11-b", [object("ConfigMap", "b")]);
  await world.put(UserManifest, "05-https://me:pw@a.test", [
    object("ConfigMap", "a"),
    object("Namespace", "n"),
  ]);
  await putControlPlane(world);
  await world.settled();
  assert.equal(asked, 0);
  await world.put(StaticPod, "kube-scheduler", { kind: "Pod" });
  await world.settled();
  assert.deepEqual([asked, applied], [1, []]);
  ready = true;
  await clock.advance(2_500);
  await world.until(ManifestStatus, MANIFESTS_APPLIED);
  assert.deepEqual(applied, [["n", "a", "b"]]);
  assert.deepEqual(await world.find(ManifestStatus, MANIFESTS_APPLIED), {
    manifestsApplied: ["05-https://a.test", "11-b"],
  });
  // New certificates must not apply the manifests again.
  await world.put(KubernetesSecrets, K8S_CERTS, (await testSecrets()).certificates);
  await world.settled();
  assert.equal(applied.length, 1);
  await world.put(Manifest, "11-b", [object("ConfigMap", "c")]);
  await world.settled();
  assert.deepEqual(applied[1], ["n", "a", "c"]);
});

Deno.test("ManifestApplyController does nothing for a self-hosted control plane", async () => {
  const controller = new ManifestApplyController({
    checkReady: () => Promise.resolve(),
    apply: () => Promise.reject(new Error("applied")),
  });
  await using world = new ControllerHarness(controller);
  await world.put(BootstrapStatus, CONTROL_PLANE, { selfHostedControlPlane: true });
  await world.put(Manifest, "11-b", [object("ConfigMap", "b")]);
  await putControlPlane(world);
  await world.put(StaticPod, "kube-scheduler", { kind: "Pod" });
  await world.settled();
  assert.deepEqual(world.lines, []);
});

Deno.test("ManifestApplyController applies all again when the pods restart for another cluster", async () => {
  const applied: string[][] = [];
  const controller = new ManifestApplyController({
    checkReady: () => Promise.resolve(),
    finishRestore: async () => applied.length > 0 ? [object("ConfigMap", "notice")] : [],
    async apply(objects) {
      applied.push(objects.map(({ metadata }) => metadata.name));
      return [];
    },
  });
  await using world = new ControllerHarness(controller);
  await world.put(Manifest, "00-token", [object("Secret", "token")]);
  await putControlPlane(world);
  await world.put(StaticPod, "kube-scheduler", { kind: "Pod" });
  await world.settled();
  await world.remove(StaticPod, "kube-scheduler");
  await systemClock.sleep(5);
  await world.put(StaticPod, "kube-scheduler", { kind: "Pod" });
  await world.settled();
  assert.deepEqual(applied, [["token"], ["token", "notice"]]);
});

Deno.test("ManifestApplyController removes kube-network-policies only when it is switched off", async () => {
  let removals = 0;
  const controller = new ManifestApplyController({
    checkReady: () => Promise.resolve(),
    apply: () => Promise.resolve([]),
    removePolicies: async () => void removals++,
  });
  await using world = new ControllerHarness(controller);
  await world.put(Manifest, "00-token", [object("Secret", "token")]);
  await putControlPlane(world);
  await world.put(StaticPod, "kube-scheduler", { kind: "Pod" });
  await world.settled();
  await world.put(Manifest, POLICIES_MANIFEST, [object("DaemonSet", "policies")]);
  await world.settled();
  assert.equal(removals, 0);
  await world.remove(Manifest, POLICIES_MANIFEST);
  await world.settled();
  await world.put(Manifest, "11-other", [object("ConfigMap", "other")]);
  await world.settled();
  assert.equal(removals, 1);
});
