import assert from "node:assert/strict";
import { HttpError } from "$lib/http/mod.ts";
import { KubeError, type KubeObject } from "$lib/kube/mod.ts";
import { problemIn } from "$lib/problems/mod.ts";
import { UserManifest } from "./apply.ts";
import { applyObjects } from "./apply_objects.ts";

function object(kind: string, name: string): KubeObject {
  return { apiVersion: "v1", kind, metadata: { name } };
}

Deno.test("applyObjects() keeps changes of users, continues after an error, and reports both", async () => {
  const tried: string[] = [];
  const api = {
    apply(it: KubeObject) {
      tried.push(it.metadata.name);
      if (it.metadata.name === "a") throw new KubeError(409, "Conflict", "kubectl owns .data");
      if (it.metadata.name === "b") throw new KubeError(422, "Invalid", "b is not valid");
      return Promise.resolve(it);
    },
  };
  const objects = ["a", "b", "c"].map((name) => object("ConfigMap", name));
  const signal = new AbortController().signal;
  await assert.rejects(
    applyObjects(api, objects, signal),
    /^ProblemError: b is not valid; correct it/,
  );
  assert.deepEqual(tried, ["a", "b", "c"]);
  const error = await applyObjects(api, objects, signal).catch((error: unknown) => error);
  assert.equal(problemIn(error)?.code, "manifest.applyFailed");
  assert.ok(`${error}`.includes(`"talosctl get manifests --namespace ${UserManifest.namespace}"`));
  const [first] = objects;
  assert.deepEqual(await applyObjects(api, first ? [first] : [], signal), [
    "ConfigMap a stays as it is: kubectl owns .data",
  ]);
});

Deno.test("applyObjects() updates the other fields of an object that a user has changed", async () => {
  const body = JSON.stringify({
    reason: "Conflict",
    details: { causes: [{ reason: "FieldManagerConflict", field: ".data.a.conf" }] },
  });
  const tried: unknown[] = [];
  const api = {
    apply(it: KubeObject) {
      tried.push(it.data);
      if (tried.length > 1) return Promise.resolve(it);
      throw new KubeError(409, "Conflict", "conflict", { cause: new HttpError(409, body, "") });
    },
  };
  const map = { ...object("ConfigMap", "m"), data: { "a.conf": "1", "b.conf": "2" } };
  assert.deepEqual(await applyObjects(api, [map], new AbortController().signal), [
    "ConfigMap m: kept the changes of other clients to .data.a.conf",
  ]);
  assert.deepEqual(tried, [map.data, { "b.conf": "2" }]);
});

Deno.test("applyObjects() keeps an object as it is if its other fields do not fit the changes of a user", async () => {
  const body = JSON.stringify({
    reason: "Conflict",
    details: { causes: [{ reason: "FieldManagerConflict", field: ".spec.strategy.type" }] },
  });
  const api = {
    async apply(it: KubeObject) {
      const { strategy } = it.spec as { strategy: { type?: string } };
      if (strategy.type === undefined) {
        throw new KubeError(422, "Invalid", "rollingUpdate is forbidden with the type Recreate");
      }
      throw new KubeError(409, "Conflict", "kubectl owns .spec.strategy.type", {
        cause: new HttpError(409, body, ""),
      });
    },
  };
  const strategy = { type: "RollingUpdate", rollingUpdate: { maxUnavailable: 1 } };
  const dns = { ...object("Deployment", "coredns"), spec: { strategy } };
  assert.deepEqual(await applyObjects(api, [dns], new AbortController().signal), [
    "Deployment coredns stays as it is: kubectl owns .spec.strategy.type",
  ]);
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
  const { signal } = new AbortController();
  const apply = (clusterIP: string) =>
    applyObjects(api, [{ ...object("Service", "kube-dns"), spec: { clusterIP } }], signal);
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
  const [line = "", ...others] = await applyObjects(api, objects, new AbortController().signal);
  assert.match(line, /^PodSecurityPolicy x is skipped: .* policy\/v1beta1 PodSecurityPolicy; use/);
  assert.deepEqual(others, []);
  assert.deepEqual(applied, [
    "policy/v1 PodDisruptionBudget",
    "rbac.authorization.k8s.io/v1 ClusterRole",
    "node.k8s.io/v1 RuntimeClass",
    "example.org/v1beta1 Role",
  ]);
});
