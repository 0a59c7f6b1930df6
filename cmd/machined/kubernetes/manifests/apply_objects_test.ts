import assert from "node:assert/strict";
import { KubeError, type KubeObject } from "$lib/kube/mod.ts";
import { problemIn } from "$lib/problems/mod.ts";
import { UserManifest } from "./apply.ts";
import { applyObjects } from "./apply_objects.ts";

function object(kind: string, name: string): KubeObject {
  return { apiVersion: "v1", kind, metadata: { name } };
}

/** Applies objects to a cluster that has none of them. tests/spec covers existing objects. */
function applyNew(
  { apply }: { apply: (object: KubeObject) => Promise<KubeObject> },
  objects: readonly KubeObject[],
): Promise<string[]> {
  const missing = () => Promise.resolve(undefined);
  const records = { read: missing, write: missing, digest: () => "digest" };
  const { signal } = new AbortController();
  return applyObjects({ apply, typeOf: missing, find: missing }, objects, signal, records);
}

Deno.test("applyObjects() continues after an error, and reports it", async () => {
  const tried: string[] = [];
  const api = {
    apply(it: KubeObject) {
      tried.push(it.metadata.name);
      if (it.metadata.name === "b") throw new KubeError(422, "Invalid", "b is not valid");
      return Promise.resolve(it);
    },
  };
  const objects = ["a", "b", "c"].map((name) => object("ConfigMap", name));
  const error = await applyNew(api, objects).catch((error: unknown) => error);
  assert.match(`${error}`, /^ProblemError: b is not valid; fix the manifest/);
  assert.deepEqual(tried, ["a", "b", "c"]);
  assert.equal(problemIn(error)?.code, "manifest.applyFailed");
  assert.ok(`${error}`.includes(`"talosctl get manifests --namespace ${UserManifest.namespace}"`));
});

Deno.test("applyObjects() keeps the name kube-dns-v6 of the DNS service in IPv6 clusters of Talos 0.9", async () => {
  const services = new Map([["fd00::a", "kube-dns-v6"], ["10.96.0.10", "other"]]);
  const api = {
    apply(it: KubeObject) {
      const { clusterIP } = it.spec as { clusterIP: string };
      if (services.get(clusterIP) === it.metadata.name) return Promise.resolve(it);
      const reason = `failed to allocate IP ${clusterIP}: provided IP is already allocated`;
      throw new KubeError(422, "Invalid", `Cannot apply ${it.metadata.name}: ${reason}`);
    },
  };
  const apply = (clusterIP: string) =>
    applyNew(api, [{ ...object("Service", "kube-dns"), spec: { clusterIP } }]);
  assert.deepEqual(await apply("fd00::a"), []);
  await assert.rejects(apply("10.96.0.10"), /kube-dns: failed to allocate/);
});

Deno.test("applyObjects() uses the current versions of kinds, and leaves out removed ones", async () => {
  const applied: string[] = [];
  const api = {
    apply(it: KubeObject) {
      applied.push(`${it.apiVersion} ${it.kind}`);
      return Promise.resolve(it);
    },
  };
  const objects = [
    ["policy/v1beta1", "PodSecurityPolicy"],
    ["policy/v1beta1", "PodDisruptionBudget"],
    ["rbac.authorization.k8s.io/v1beta1", "ClusterRole"],
    ["node.k8s.io/v1", "RuntimeClass"],
    ["example.org/v1beta1", "Role"],
  ].map(([apiVersion = "", kind = ""]) => ({ apiVersion, kind, metadata: { name: "x" } }));
  const [line = "", ...others] = await applyNew(api, objects);
  assert.match(line, /^PodSecurityPolicy x was skipped: .* policy\/v1beta1 PodSecurityPolicy; use/);
  assert.deepEqual(others, []);
  assert.deepEqual(applied, [
    "policy/v1 PodDisruptionBudget",
    "rbac.authorization.k8s.io/v1 ClusterRole",
    "node.k8s.io/v1 RuntimeClass",
    "example.org/v1beta1 Role",
  ]);
});
